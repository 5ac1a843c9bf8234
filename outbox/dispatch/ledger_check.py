"""Finds the effects that a resource has lost, by looking the log's recent successes up in its ledger.

A database that goes back in time loses its latest transactions. So a check goes from the newest success backwards, and
ends at a page that the ledger has whole. It runs after each claim and whenever a source has lost its connection. No
command starts meanwhile, because new records would hide the gap.

A check first asks which server answers, and goes on only if the sources of that database were compared there. From then
on, attempts and look-ups name that server, and fail on any other.

A database can also go back on the same server, or have none, and then no call need fail. While commands succeed, a
sample is therefore looked up once a second: the successes since the previous sample, up to a page, and one of that
sample. If any is missing, a check runs that goes back at least to the previous sample. It also runs if the ledger was
late with an answer, and more than a page has succeeded since.
"""

from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from ...base.logs import get_logger
from ...base.units import SECOND
from ..capabilities import Occupied, Success, capabilities
from ..resource import QueryStatus, Resource
from ..state.codec import TIME_NS_MAX, Losses
from ..state.command_state import CommandState
from ..state.corrections import is_resolved_by_operator
from ..state.listing import latest_finished
from ..state.loss_table import LossStatus, Lost
from ..state.losses import NAMED_AT_ONCE
from ..state.record import CommandRecord
from ..status import Cause
from .authority import Authority
from .calls.timeouts import ANSWER_TIMEOUT_S, bounded
from .context import EffectsContext
from .proposing import propose

_LOG = get_logger("fencepost.effects")

PAGE = 256
SAMPLE_NS = SECOND
IDLE_SAMPLE_NS = 60 * SECOND
SOURCE_POLL_NS = 2_000_000

type _Steps[T] = Generator[Callable[[Callable[..., None]], object], Any, T]
"""Yields functions that start some work. Each is given a callback, which continues the generator with the result."""


class LedgerCheck:
    """Checks one resource during one term."""

    def __init__(
        self,
        context: EffectsContext,
        resource: Resource,
        authority: Authority,
        on_trouble: Callable[[BaseException], None],
    ) -> None:
        self._context = context
        self._resource = resource
        self._authority = authority
        self._on_trouble = on_trouble
        self._steps: _Steps[None] | None = None
        self._required = False
        """Whether a check has yet to come to its end."""
        self._blocking = False
        self._answered_ns = 0
        """When the ledger answered the latest check. Reset to 0 once all sources have been read after that time."""
        self._error: BaseException | None = None
        """Why the latest check failed. It stays while the next one waits, which begins at once after a timeout."""
        self._is_reported = False
        self._next_ns = 0
        self._sample: list[CommandRecord] = []
        """The newest successes that the ledger had when it was last asked."""
        self._samples_due = 0
        self._is_late = False
        """Whether the latest sample had no answer when the next one was due."""
        self.server = ""
        """The server that has answered last. Commands start only after a check on it."""
        self._earlier_server = ""
        self.held: Cause | None = None
        """Why the check cannot go on, and no command starts, on ``server``."""
        self.held_since_ns = 0
        self._checked_ns = 0
        """When the latest check began that has come to its end."""
        self._sampled_ns = 0
        """The start time of the latest sample in which no effect was missing."""
        self._failed_ns = 0
        """When the ledger last failed to answer."""

    @property
    def is_possible(self) -> bool:
        return self._context.gate.checks_ledgers and capabilities(self._resource)._has_ledger

    @property
    def checked_server(self) -> str:
        return self.server if self.server and self.is_possible else ""

    def is_current(self, since_ns: int, first_asked_ns: int) -> bool:
        """Whether the ledger has been checked for lost effects since ``since_ns``. If not, this requests a check.

        If the caller has asked before and timed out, ``first_asked_ns`` is the time of that first request. A full check
        since then still counts, and only a new sample is needed.
        """
        if not self.is_possible or self._required:
            return not self.is_due
        if self._checked_ns < first_asked_ns:
            self.require()
        elif max(self._checked_ns, self._sampled_ns) >= since_ns:
            return True
        elif self._steps is None:
            self._samples_due, self._is_late = max(self._samples_due, 1), True
        self._context.node_loop.wake()
        return False

    def is_hindered(self, since_ns: int) -> bool:
        """Whether the check is held, or the ledger has failed since this time."""
        return self.held is not None or self._failed_ns >= since_ns

    def why_apart(self) -> Cause | None:
        """The reason for the hold, if it is that the address of the ledger's sources leads to another server."""
        return self.held if self._has_lost_address() else None

    @property
    def is_due(self) -> bool:
        return self._required and self.is_possible

    @property
    def is_failing(self) -> bool:
        """Whether a failure was reported, and the ledger has not answered since. Claims may succeed meanwhile."""
        return self._is_reported and self.is_due

    def require(self) -> None:
        """Begin a new check. The answers to an earlier one may be from before the database went back."""
        self._required = self._blocking = True
        self._steps, self._error, self._next_ns = None, None, 0

    def succeeded(self) -> None:
        self._samples_due = 2  # The next sample may be taken before this success is applied.

    def query_failed(self) -> None:
        """Another server may have answered, which the next sample finds out."""
        if self.checked_server:
            self._samples_due, self._is_late = max(self._samples_due, 1), True

    @property
    def is_clear(self) -> bool:
        return not (self._blocking or self._answered_ns) or not self.is_possible

    def may_start(self) -> bool:
        """Asked when a command is ready. A failed check is reported as an outage only if it holds up a command."""
        if self.is_clear:
            return True
        if error := self._error:
            self._error, self._is_reported = None, True
            self._on_trouble(error)
        return False

    def pump(self, now_ns: int) -> int:
        """Call while the resource is active. Returns the cluster time at which to call again, or 0."""
        wanted = self._required or self._samples_due or (self._sample and now_ns >= self._next_ns + IDLE_SAMPLE_NS)
        if wanted and now_ns >= self._next_ns and self._steps is None and self.is_possible:
            self._next_ns = now_ns + SAMPLE_NS
            self._steps = self._check() if self._required else self._take_sample()
            self._continue(self._steps)
        # A source in the same database may have lost the row of a command that is about to start here.
        if self._answered_ns and not self._context.gate.were_read_since(self._answered_ns):
            return now_ns + SOURCE_POLL_NS + (now_ns - self._answered_ns) // 4
        self._answered_ns = 0
        return 0

    def _continue(self, steps: _Steps[None], result: Any = None, error: BaseException | None = None) -> None:
        if steps is not self._steps or self._authority.revoked:
            return
        self._context.node_loop.wake()
        if error is not None and not isinstance(error, Occupied):
            self._failed_ns = self._context.node_loop.cluster_time_ns()
        if error is None:
            with suppress(StopIteration):
                steps.send(result)(partial(self._continue, steps))
                return
        elif self._required:
            self._error = None if isinstance(error, Occupied) else error
        else:
            self._samples_due += 1  # The handlers may be using every connection of their pool, which is no outage.
        self._steps = None

    def _take_sample(self) -> _Steps[None]:
        self._samples_due = max(self._samples_due - 1, 0)
        began_ns = self._context.node_loop.cluster_time_ns()
        # The previous look-up may have failed because another server has answered.
        if self._is_late and self.server and (yield from self._find_server(self._earlier_server)) != self.server:
            self.require()
            return
        newest: list[CommandRecord] = []
        since_ns = min((each.finished_ns for each in self._sample), default=0)
        for page in self._successes():
            newest += page
            if len(newest) >= PAGE or (newest and newest[-1].finished_ns <= since_ns):
                break
            yield self._next_turn
        asked = [*newest[:PAGE], *self._sample]
        has_gap = self._is_late and len(newest) >= PAGE and newest[PAGE - 1].finished_ns > since_ns
        self._is_late = True  # A look-up that fails does not come back here.
        answers = yield from self._look_up(asked)
        self._is_late = self._context.node_loop.cluster_time_ns() > self._next_ns
        if has_gap or self._proven_lost(asked, answers, []):
            self.require()
        else:
            self._sample, self._sampled_ns = newest[:1] or self._sample, began_ns

    def _check(self) -> _Steps[None]:
        back_to_ns = min((each.finished_ns for each in self._sample), default=TIME_NS_MAX)
        began_ns = self._context.node_loop.cluster_time_ns()
        if not (yield from self._may_use_server()):
            return
        yield from self._end_returned()
        sample, unproven = list[CommandRecord](), list[CommandRecord]()
        whole, is_first, has_lost = 0, True, False
        for page in _filled(self._successes()):
            answers = yield from self._look_up(page, probe=is_first)
            lost = self._proven_lost(page, answers, unproven)
            sample = (
                sample or [each for each, found in zip(page, answers, strict=True) if found is QueryStatus.APPLIED][:1]
            )
            whole, has_lost = 0 if QueryStatus.NOT_APPLIED in answers else whole + len(page), has_lost or bool(lost)
            if is_first:
                self._answered_ns, is_first = self._context.node_loop.cluster_time_ns(), False
                self._error, self._is_reported = None, False
            # The successes of a quiet resource may lie deep in the archive. Its commands do not wait for that search.
            self._blocking = has_lost
            yield from self._record(LossStatus.OPEN, lost)
            if whole >= PAGE and page and page[-1].finished_ns < back_to_ns:
                break
        self._sample, self._checked_ns = sample, began_ns
        self._required = self._blocking = self._is_late = False

    def _may_use_server(self) -> _Steps[bool]:
        gate, name, now_ns = self._context.gate, self._resource.name, self._context.node_loop.cluster_time_ns()
        left = self.server if self._has_lost_address() else self._earlier_server
        server = yield from self._find_server(left)
        if server != self.server:
            self._earlier_server = self.server if server else ""  # A worker need not name its server.
            self.held, self.held_since_ns, self._blocking = None, now_ns, True
        was_held, self.server = self.held, server
        self.held = gate.ledger_answered(name, server, self.held_since_ns) if server else None
        if self.held:
            self._blocking, self._error, self._is_reported = True, None, False
        if self.held and not was_held:
            self.held_since_ns = now_ns
        if self.held and self.held != was_held:
            _LOG.warning("commands_held", resource=name, reason=self.held.message, next_step=self.held.remedy)
        if not self.held and self._earlier_server not in ("", left):
            # Make the pool drop its other connections to the earlier server. Each of them would make a handler hang
            # until its timeout.
            yield from self._find_server(self._earlier_server)
        return not self.held

    def _has_lost_address(self) -> bool:
        gate = self._context.gate
        return bool(self.server) and gate.has_lost_address(self._resource.name, self.server, self.held_since_ns)

    def _find_server(self, left: str) -> _Steps[str]:
        server: str = yield self._asking(partial(capabilities(self._resource)._find_server, left))
        return server

    def _end_returned(self) -> _Steps[None]:
        """End the losses whose effects are back, because the right database is."""
        machine, wanted = self._context.machine, (Lost.EFFECT, self._resource.name, LossStatus.OPEN)
        for losses, _ in machine.losses.pages(PAGE) if machine.losses.open else ():
            page = [
                machine.commands[each.operation_id] for each in losses if (each.lost, each.name, each.status) == wanted
            ]
            answers = yield from self._look_up(page)
            back = [each for each, found in zip(page, answers, strict=True) if found is QueryStatus.APPLIED]
            yield from self._record(LossStatus.FOUND, back)

    def _successes(self) -> Iterator[list[CommandRecord]]:
        """The successes that have left a record, newest first, in at least one page, which may be empty."""
        machine, name = self._context.machine, self._resource.name
        ledger_from, known = self._context.gate.ledger_from(name), machine.losses.by_id[Lost.EFFECT]
        since = machine.last_applied if ledger_from is None else max(ledger_from, machine.strengthened.get(name, 0))
        for commands in latest_finished(machine, CommandState.SUCCEEDED, resource=name):
            fenced = [each for each in commands if each.rows[-1].index > since]
            yield [each for each in fenced if each.operation_id not in known and _was_executed(each)]
            if len(fenced) < len(commands):
                return

    def _proven_lost(
        self, page: list[CommandRecord], answers: list[QueryStatus], unproven: list[CommandRecord]
    ) -> list[CommandRecord]:
        """The missing successes that cannot have been pruned. ``unproven`` carries the others to the next page.

        An earlier incarnation may have pruned records after the backup. Pruning begins with the oldest record, so an
        older record of that incarnation rules this out if it is still there.
        """
        lost = list[CommandRecord]()
        for command, found in zip(page, answers, strict=True):
            incarnation = _incarnation(command)
            if found is QueryStatus.NOT_APPLIED:
                (lost if incarnation == self._authority.token.incarnation else unproven).append(command)
            elif found is QueryStatus.APPLIED and unproven:
                same = [each for each in unproven if _incarnation(each) == incarnation]
                lost += [each for each in same if each.lane_position > command.lane_position]
                unproven[:] = [each for each in same if each.lane_position < command.lane_position]
        return lost

    def _look_up(self, commands: list[CommandRecord], *, probe: bool = False) -> _Steps[list[QueryStatus]]:
        successes = [Success(each.operation_id, each.lane, _incarnation(each), each.lane_position) for each in commands]
        look_up = partial(capabilities(self._resource)._look_up_successes, successes, self.server)
        return (yield self._asking(look_up) if commands or probe else self._next_turn) or []

    def _asking(self, question: Callable[[], Awaitable[Any]]) -> Callable[[Callable[..., None]], object]:
        async def ask() -> Any:
            async with bounded(ANSWER_TIMEOUT_S, f"the ledger of resource {self._resource.name!r}"):
                return await question()

        return partial(self._context.runtime.run, ask)

    def _record(self, status: LossStatus, commands: list[CommandRecord]) -> _Steps[None]:
        for first in range(0, len(commands), NAMED_AT_ONCE):
            ids = [each.operation_id for each in commands[first : first + NAMED_AT_ONCE]]
            yield partial(self._commit, Losses(Lost.EFFECT, self._resource.name, status, ids))

    def _commit(self, entry: Losses, then: Callable[[], None]) -> None:
        propose(self._context.node_loop, entry, applied=then, failed=self.require)

    def _next_turn(self, then: Callable[[], None]) -> None:
        self._context.loop.call_soon(self._context.node_loop.guarded(then))


def _filled(pages: Iterator[list[CommandRecord]]) -> Iterator[list[CommandRecord]]:
    """Join short pages, because each look-up in the ledger costs a transaction.

    While it collects, this yields empty pages, so that each step still reads at most one block of the archive. The
    newest successes are yielded at once, because they show whether anything is lost, and so whether commands must wait.
    """
    joined, wanted = list[CommandRecord](), 1
    for page in pages:
        joined += page
        if len(joined) < wanted:
            yield []
        else:
            yield joined
            joined, wanted = [], PAGE
    yield joined


def _was_executed(command: CommandRecord) -> bool:
    """False if the success is an operator's word, or was restored from a source. No leader has the term 0."""
    token = command.rows[-1].token
    return not is_resolved_by_operator(command) and (token is None or token.term > 0)


def _incarnation(command: CommandRecord) -> int:
    return command.token.incarnation if command.token else 0
