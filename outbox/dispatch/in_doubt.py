"""Resolves commands in doubt by querying their resource."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from ...base.errors import FenceError
from ...base.logs import get_logger
from ..capabilities import capabilities
from ..resource import QUERY_FAILED, QueryableResource, QueryResult, QueryStatus, is_queryable
from ..state.causes import Cause
from ..state.codec import Resolve
from ..state.command_state import CommandState
from ..state.record import CommandRecord
from ..state.reuse import reuse_of
from ..state.transitions import Ruling
from ..state.uncertainty import incarnation_start, predates_guarantee
from .authority import Authority
from .calls.batch import attempt_of, checked_answer
from .calls.timeouts import ANSWER_TIMEOUT_S, bounded
from .context import EffectsContext, ManagedResource
from .ledger_check import LedgerCheck
from .proposing import propose

_LOG = get_logger("fencepost.effects")
_IN_DOUBT = CommandState.IN_DOUBT

ASK_AGAIN_S = 5.0
"""The pause before a failed query is repeated."""
REPEATS_PER_S = 2
"""With many commands in doubt, the pause is longer, so that a failing target gets no more queries than this."""


@dataclass
class InDoubtResolver:
    """Asks the resource whether commands in doubt were applied, one command at a time.

    It asks only after the fence is claimed, because until then an earlier leader's attempt could still arrive. While
    the resource is paused, it asks only about the commands that an operator wants to cancel.
    """

    _context: EffectsContext
    _managed: ManagedResource
    _authority: Authority
    _is_active: Callable[[], bool]
    _on_trouble: Callable[[BaseException], None]
    """Called when the resource refuses the token."""
    _ledger: LedgerCheck

    def __post_init__(self) -> None:
        resource = self._managed.resource
        self._resource: QueryableResource | None = resource if is_queryable(resource) else None
        self._to_ask: dict[int, CommandRecord] = {}
        self._after_pause: dict[int, CommandRecord] = {}
        self._repeats: dict[int, asyncio.TimerHandle] = {}
        """The timers of failed queries. A command has at most one, although each new claim asks about it too."""
        self._asked: CommandRecord | None = None
        """The command being queried."""

    @property
    def can_ask(self) -> bool:
        return self._resource is not None and not self._authority.revoked and self._is_active()

    @property
    def idle(self) -> bool:
        """Whether no query is running or waiting."""
        return self._asked is None and not self._to_ask

    def consider(self, commands: Iterable[CommandRecord]) -> None:
        """Queue a query for each command that is in doubt. Also call this when a pause has ended."""
        if self._resource is not None:
            if not self._paused():
                self._to_ask |= self._after_pause
                self._after_pause = {}
            doubtful = (each for each in commands if each.state is _IN_DOUBT and each is not self._asked)
            self._to_ask.update((each.index, each) for each in doubtful)
            self._next()

    def ask(
        self, command: CommandRecord, heard: Callable[[QueryResult | None], None], within_s: float = ANSWER_TIMEOUT_S
    ) -> None:
        """Ask the resource whether one command was applied, and pass the result to ``heard``. Requires ``can_ask``.

        The result is None after an error or a timeout. The answer "not applied" is changed to UNKNOWN if an attempt
        could still arrive at the resource.
        """
        resource, machine = self._resource, self._context.machine
        assert resource is not None
        token, holder = self._authority.token, self._authority.holder
        start = incarnation_start(machine, *token, self._context.node_loop.cluster_time_ns())
        reuse = reuse_of(machine, command, start) if capabilities(resource)._has_ledger else None
        attempt = attempt_of(command, command.attempt, server=self._ledger.checked_server, reuse=reuse)
        unanswered, ruled_out = command.index in self._context.unanswered, False

        def answered(answer: QueryResult | None, error: BaseException | None) -> None:
            if error is not None or answer is QUERY_FAILED:
                self._ledger.query_failed()
            elif answer and answer.found is QueryStatus.UNKNOWN and self._is_unusable(command.effect):
                # The effect may be unusable because its query is broken. Treat this as a failed query, so that the
                # resource is asked again after a repair.
                answer = QUERY_FAILED
            if error is not None:
                _LOG.warning("query_failed", resource=resource.name, operation=attempt.operation_id, error=error)
            tells = self._absence_tells(resource, command, attempt.number if ruled_out else 0)
            if answer is not None and answer.found is QueryStatus.NOT_APPLIED and not tells:
                answer = QueryResult(QueryStatus.UNKNOWN)
            heard(None if error is not None or answer is QUERY_FAILED or self._authority.revoked else answer)
            if isinstance(error, FenceError):
                self._on_trouble(error)

        async def query() -> QueryResult:
            nonlocal ruled_out
            # Queries run one at a time, so a hung query would block all the others.
            async with bounded(within_s, f"resource {resource.name!r} to a query"):
                # The fence does not stop this leader's own lost calls, so they are stopped before the query.
                ruled_out = unanswered and await capabilities(resource)._rule_out(token, holder, attempt)
                return checked_answer(resource.name, await resource.query(attempt))

        self._context.runtime.run(query, answered)

    def _absence_tells(self, resource: QueryableResource, command: CommandRecord, ruled_out_up_to: int) -> bool:
        """Whether finding no record of the command proves that no attempt was applied, and that none still can be."""
        may_arrive = self._context.unanswered.get(command.index, 0) > ruled_out_up_to
        if may_arrive or predates_guarantee(self._context.machine, command):
            return False
        return resource.absence_is_final

    def _is_unusable(self, effect: str) -> bool:
        return (
            effect in self._managed.definition.left_out
            or effect in capabilities(self._managed.resource).unusable_effects
        )

    def _paused(self) -> bool:
        return self._managed.resource.name in self._context.pauses()

    def _next(self) -> None:
        while self._to_ask and self._asked is None and self.can_ask:
            command = self._to_ask.pop(next(iter(self._to_ask)))
            if self._paused() and not command.cancel_ns:
                self._after_pause[command.index] = command
            elif command.state is _IN_DOUBT:
                self._asked = command
                self.ask(command, partial(self._heard, command, command.attempt))

    def _heard(self, command: CommandRecord, attempt: int, answer: QueryResult | None) -> None:
        self._asked = None
        if timer := self._repeats.pop(command.index, None):
            timer.cancel()
        finding = None if answer is None or command.state is not _IN_DOUBT else self._finding(command, answer)
        if answer is not None and finding is not None:
            # A dead letter's error must say why it was given up, for example because it may be crashing its leaders.
            note = command.error if finding is Ruling.NOT_DONE else "asked by its leader"
            entry = Resolve(command.operation_id, finding, attempt, self._authority.token, answer.result, note)
            propose(self._context.node_loop, entry)
        elif answer is None:
            in_doubt = self._context.machine.counts[command.resource][_IN_DOUBT]
            pause_s = ASK_AGAIN_S if command.cancel_ns else max(ASK_AGAIN_S, in_doubt / REPEATS_PER_S)
            repeat = self._context.node_loop.guarded(self._repeat)
            self._repeats[command.index] = self._context.loop.call_later(pause_s, repeat, command)
        self._next()

    def _repeat(self, command: CommandRecord) -> None:
        self._repeats.pop(command.index, None)
        self.consider((command,))

    def _finding(self, command: CommandRecord, answer: QueryResult) -> Ruling | None:
        if answer.found is not QueryStatus.NOT_APPLIED:
            return Ruling.DONE if answer.found is QueryStatus.APPLIED else None
        definition, now_ns = self._managed.definition, self._context.node_loop.cluster_time_ns()
        policy = definition.retry.of(command.effect)
        if policy.crashes_leaders(command):
            return Ruling.NOT_DONE
        # Lost calls have used up its attempts, perhaps because it crashes its workers.
        exhausted = command.index in self._context.unanswered and policy.exhausted(
            command, now_ns, definition.horizon_ns
        )
        is_given_up = exhausted or Cause.PASSED in command.causes
        return Ruling.NOT_DONE if is_given_up and not command.cancel_ns else Ruling.ABSENT
