"""Executes one batch of attempts, inside a PostgreSQL transaction whose token has already been checked."""

from collections.abc import Mapping
from typing import Any

from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ..common.ledger.decisions import Decisions
from ..common.outcomes import (
    failed,
    succeeded,
    unknown_effect,
    waits,
)
from ..common.sql.ledger import RetryWithSavepoints
from ..common.templates.template import NotBindable
from .connection import Session
from .effect import Statement
from .errors import Cause, cause_of, outcome_of
from .run import RUN_BYTES_MAX, size_of

FAILURES_SHARE = 16
"""If more than one attempt in this many fails, attempts are sent singly instead of bisecting to find failures."""


class Batch:
    """Executes attempts in order. Consecutive attempts of one effect form a run, which is sent in one round trip.

    Nearly every batch succeeds, so the first try uses no savepoints, and any failure raises
    :class:`RetryWithSavepoints`. The batch is then repeated with ``careful``: each run gets a savepoint, and a failing
    run is bisected to find the attempt at fault. With ``alone``, every run has just one attempt.
    """

    def __init__(self, session: Session, decisions: Decisions, *, careful: bool, alone: bool) -> None:
        self._session = session
        self._decisions = decisions
        self._careful = careful
        self._alone = alone
        self._run: _Run | None = None
        self._failures = 0
        self._plain = False
        """True if all attempts are new and no savepoints are used. Any failure then raises for the whole batch."""

    async def run(self, statements: Mapping[str, Statement]) -> None:
        """Execute the attempts and set their outcomes.

        Raises :class:`RetryWithSavepoints`, or the driver's error if the server rather than an attempt is at fault.
        """
        decisions = self._decisions
        self._plain = plain = (
            not self._careful
            and statements.keys() >= {attempt.effect for attempt in decisions.attempts}
            and decisions.are_all_due()
        )
        for position, attempt in enumerate(decisions.attempts):
            if not plain and self._run and self._run.must_precede(attempt, decisions):
                await self._send()
            if plain or decisions.is_due(position):
                statement = statements.get(attempt.effect)
                outcome = await self._queue(statement, position, attempt) if statement else unknown_effect(attempt)
                if outcome is not None:
                    # Send the queued attempts first: one in the same lane may fail and block this attempt.
                    await self._send()
                    decisions.decide(position, outcome)
        await self._send()

    async def _queue(self, statement: Statement, position: int, attempt: Attempt) -> AttemptOutcome | None:
        """Queue the attempt for the next round trip. If it cannot be sent, return its outcome instead."""
        if not statement.is_prepared and (outcome := await self._prepare(statement)):
            return outcome
        try:
            values = statement.bind(attempt)
        except NotBindable as error:
            if not self._careful:
                raise RetryWithSavepoints from error
            return failed(error)
        size = size_of(values)
        if self._run is None or self._alone or not self._run.takes(statement, size):
            await self._send()
            self._run = _Run(statement)
        self._run.add(position, attempt, values, size)
        return None

    async def _prepare(self, statement: Statement) -> AttemptOutcome | None:
        """Prepare the statement. Returns None on success, and otherwise the outcome for the attempt that needs it."""
        if not self._careful:
            raise RetryWithSavepoints
        await self._send()
        error = await statement.describe(self._session)
        if error is None:
            return None
        message = statement.explain(error)
        # Preparing sends none of the command's values, so the command is not at fault and must not fail.
        return waits(message) if cause_of(error) is Cause.ATTEMPT else outcome_of(error, message)

    async def _send(self) -> None:
        run, self._run = self._run, None
        if run is None:
            return
        try:
            await (self._settle if self._careful else self._exchange)(run, list(run.values))
        except Exception as error:
            if self._careful or cause_of(error) is Cause.SERVER:
                raise
            raise RetryWithSavepoints(contended=cause_of(error) is Cause.CONTENTION) from error

    async def _exchange(self, run: _Run, positions: list[int]) -> None:
        results = await run.statement.run(self._session, [run.values[position] for position in positions])
        if self._plain:
            self._decisions.succeed(positions[0], results)
            return
        for position, result in zip(positions, results, strict=True):
            self._decisions.decide(position, succeeded(result))

    async def _settle(self, run: _Run, positions: list[int]) -> None:
        """Execute the attempts in one round trip. If that fails, split them until each failing attempt is isolated."""
        attempts = self._decisions.attempts
        positions = [position for position in positions if attempts[position].lane not in self._decisions.blocked]
        if not positions or (error := await self._session.in_savepoint(self._exchange, run, positions)) is None:
            return
        outcome = outcome_of(error, run.statement.explain(error))
        if len(positions) == 1:
            self._failures += 1
            self._decisions.decide(positions[0], outcome)
            return
        # Splitting the attempts in halves does not help with a lock conflict: each half that has the blocked attempt
        # would wait for the lock again.
        many = self._failures * FAILURES_SHARE > len(attempts)
        singly = many or outcome.status is AttemptStatus.RETRY or run.statement.runs.length_max == 1
        half = len(positions) // 2
        for part in [[position] for position in positions] if singly else [positions[:half], positions[half:]]:
            await self._settle(run, part)


class _Run:
    """Attempts that are queued and not yet sent."""

    def __init__(self, statement: Statement) -> None:
        self.statement = statement
        self.values: dict[int, list[Any]] = {}
        """Parameters by position in the batch."""
        self._operation_ids: set[str] = set()
        self._lanes: dict[str, int] = {}
        self._bytes = 0

    def takes(self, statement: Statement, size: int) -> bool:
        has_room = len(self.values) < statement.runs.length_max and self._bytes + size <= RUN_BYTES_MAX
        return statement is self.statement and has_room

    def add(self, position: int, attempt: Attempt, values: list[Any], size: int) -> None:
        self.values[position] = values
        self._operation_ids.add(attempt.operation_id)
        if attempt.lane:
            self._lanes[attempt.lane] = attempt.index
        self._bytes += size

    def must_precede(self, attempt: Attempt, decisions: Decisions) -> bool:
        """Whether the queued attempts must be sent first, because one shares its id or its lane with ``attempt``."""
        index = self._lanes.get(attempt.lane)
        if index is not None and (attempt.index <= index or attempt.operation_id in decisions.known):
            return True
        return attempt.operation_id in self._operation_ids
