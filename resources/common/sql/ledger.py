"""The transaction rules that the SQLite and PostgreSQL ledgers share. No I/O."""

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from ....base.errors import (
    ConfigurationError,
    FenceError,
    Outcome,
    ResourceUnavailable,
    StorageFormatUnknown,
    WrongCluster,
)
from ....base.logs import get_logger
from ....base.token import FencingToken
from ....outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ..errors import misconfigured
from ..ledger.decisions import Decisions
from ..ledger.records import StoredFence, log_refusal
from ..outcomes import BEHIND, unknown, waits

_log = get_logger(__name__)

RETIRE = """UPDATE fencepost_operations SET operation_id = operation_id || '\t' || accepted
    WHERE operation_id = ? AND resource = ? AND incarnation >= ? AND (incarnation, log_index) < (?, ?)"""
"""Frees an id from the record of its earlier use. The last parameters are an attempt's ``Reuse``.

No id can have a tab. The record stays until it is pruned, because a ledger without its newest record looks restored.
"""


class RetryWithSavepoints(Exception):
    """Roll back and execute the batch again, with savepoints."""

    def __init__(self, *, contended: bool = False) -> None:
        super().__init__()
        self.contended = contended
        """True if an attempt had to wait for another writer's lock, and would wait again each time it is sent."""


class Lookups:
    """Decides whether a batch is looked up in the ledger before it is executed.

    First attempts are nearly always new, and the unique key on operation ids rejects one that is not. So the lookup is
    skipped until a transaction fails or leaves an attempt unapplied, or the token changes.
    """

    def __init__(self) -> None:
        self._all_new_under: FencingToken | None = None

    def needed(self, token: FencingToken, attempts: Sequence[Attempt]) -> bool:
        """Whether the batch's operation ids must be looked up in the ledger before the batch is executed.

        After False, the caller assumes that all attempts are new. If any attempt is then not applied and recorded, the
        caller must raise :class:`RetryWithSavepoints`, and the repeated transaction does the lookup.
        """
        previous, self._all_new_under = self._all_new_under, None
        return previous != token or {attempt.number for attempt in attempts} != {1}

    def committed(self, token: FencingToken, batch: Decisions) -> None:
        self._all_new_under = token if batch.all_applied else None


class BatchRefused(Exception):
    """The batch was rolled back by an error that names no attempt, such as a deferred constraint."""

    def __init__(self, outcome: AttemptOutcome) -> None:
        super().__init__(outcome.error)
        self.outcome = outcome
        """The outcome to give an attempt if a batch with only that attempt raises this error."""


class OneByOne:
    """Finds the attempt that caused :class:`BatchRefused` by executing the attempts one at a time.

    Iterate over it, and execute each attempt inside :meth:`deciding`.
    """

    def __init__(self, attempts: Sequence[Attempt]) -> None:
        self._attempts = attempts
        self.outcomes: list[AttemptOutcome] = []

    def __iter__(self) -> Iterator[Attempt]:
        blocked: set[str] = set()
        while len(self.outcomes) < len(self._attempts):
            attempt = self._attempts[len(self.outcomes)]
            if attempt.lane in blocked:
                self.outcomes.append(BEHIND)
                continue
            yield attempt
            if attempt.lane and self.outcomes[-1].status is not AttemptStatus.SUCCEEDED:
                blocked.add(attempt.lane)

    @contextlib.contextmanager
    def deciding(self) -> Iterator[None]:
        try:
            yield
        except BatchRefused as error:
            self.outcomes.append(error.outcome)
        except (FenceError, ResourceUnavailable) as error:
            if not self.outcomes:
                raise
            # Do not raise, because earlier attempts are committed and their outcomes must be reported. If the problem
            # persists, the next batch raises the error.
            if error.outcome is Outcome.UNKNOWN:
                self.outcomes.append(unknown(error.message))
            self.outcomes += [waits(error.message)] * (len(self._attempts) - len(self.outcomes))


@contextlib.contextmanager
def refusable(resource: str, token: FencingToken, operations: int) -> Iterator[list[FenceError]]:
    """Wrap a transaction in which the fence may refuse the batch.

    The transaction puts its refusal into the list instead of raising it, so that it can still commit a record of the
    refusal. The error is raised afterwards, even if that commit fails.
    """
    refusal: list[FenceError] = []
    try:
        yield refusal
    except (ResourceUnavailable, BatchRefused) as error:
        if not refusal:
            raise
        _log.warning("refusal_not_recorded", resource=resource, error=error)
    if refusal:
        log_refusal(resource, refusal[0].code, token, operations)
        raise refusal[0]


def fence_in(resource: str, row: Any) -> tuple[StoredFence | None, int]:
    """Extract the fence, and the sequence number of the ledger's newest record, from the first columns of ``row``."""
    return (None, 0) if row is None else (StoredFence(resource, row[0], FencingToken(row[1], row[2]), row[3]), row[4])


def operation_rows(batch: Decisions, binary: Callable[[bytes], object] = bytes) -> list[tuple[Any, ...]]:
    """One partial ledger row for each applied command. Columns that are equal for the whole batch are left out.

    ``binary`` converts the digest and the result for the driver.
    """
    return [
        (each.operation_id, binary(each.digest), each.effect, each.lane, each.index, each.number, binary(result))
        for each, result in batch.applied
    ]


def refusal_row(
    stored: StoredFence | None, token: FencingToken, holder: str, attempts: Sequence[Attempt], error: FenceError
) -> tuple[Any, ...]:
    """The values to insert for a refusal, except the resource and time. Empty if another cluster owns the ledger."""
    if stored is None or isinstance(error, WrongCluster):
        return ()
    operations = json.dumps([attempt.operation_id for attempt in attempts])
    return *token, holder, *stored.token, stored.holder, operations, error.code


def check_format(resource: str, place: object, found: int | None, known: int) -> None:
    if found is not None and found > known:
        raise StorageFormatUnknown(
            f"resource {resource!r}: {place} has tables of format {found}; this version knows {known}",
            next_step="install the version that wrote it",
        )


def schema_error(resource: str, error: Exception, *, by_guard: bool) -> ConfigurationError:
    where = f"schema under [resources.{resource}]"
    if by_guard:
        why = "its schema writes rows without a token, and its fence is enforced"
        return misconfigured(resource, why, f"remove the statements that write rows from {where}")
    fix = f"correct {where}; it runs at every connection, so it must be repeatable (CREATE TABLE IF NOT EXISTS)"
    return misconfigured(resource, f"its schema fails: {error}", fix)
