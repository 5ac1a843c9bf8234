"""The application's state machine as a resource, so that ``on_end`` can name it (docs/machine-effects.md).

An ending is then an ordinary follow-up, and executing it means proposing a command of the machine. The resource is
``fenced``. An entry counts only in the term for which it was made. The machine remembers the follow-up's id together
with its change, and forgets the id only when a leader has seen that the outbox will never send it again.

A timer is a command of this resource too. Its payload is the machine's command.
"""

import asyncio
import hashlib
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any

import msgspec

from ...api.proposals.codec import checked
from ...api.proposals.envelope import Delivery, Status, decode_result, encode_envelope
from ...base.errors import FencepostError, ResourceUnavailable
from ...base.token import FencingToken
from ...outbox.dispatch.policy import RetryPolicy
from ...outbox.resource import Attempt, AttemptOutcome, Guarantee, QueryResult, QueryStatus
from ...outbox.state.bookkeeping import has_all_endings
from ...outbox.state.command_state import CommandState
from ...outbox.state.follow_up_ids import follow_up_id_of
from ...outbox.state.on_end import MACHINE, is_follow_up_id, is_timer
from ...outbox.state.record import TERMINAL
from ...outbox.state.state import OutboxState
from ...raft.core.entry import Entry
from ...raft.node.loop import RaftLoop
from ...raft.node.waiters.proposals import ProposalSink
from ...resources.common.adapter import LocalFenceAdapter
from ...resources.common.outcomes import BEHIND, again, failed, succeeded, unknown, waits
from .applier import ProposalApplier
from .dedupe import DELIVERED
from .error_text import short_text

FOR_EVER = RetryPolicy(max_attempts=sys.maxsize, lost_max=sys.maxsize)
"""An ending never becomes a dead letter, because a later ending of its command would then overtake it for good."""
BATCH_LIMIT = 128
_IF_REFUSED = "correct on_end, or correct apply under a new version of the machine"
_IF_TIMER_REFUSED = "cancel the timer, or correct apply under a new version of the machine"
_FORGOTTEN_AT_ONCE = 4 * BATCH_LIMIT
_NEVER_AGAIN = (CommandState.SUCCEEDED, CommandState.CANCELLED)
_RESULT = b"null"
_SETTLE_POLL_S = 0.01

_Outcomes = dict[Attempt, AttemptOutcome]


@dataclass
class Deliveries:
    """Proposes endings on the node's loop. ``admits`` is the check that every proposal has to pass."""

    loop: RaftLoop
    append: Callable[[Sequence[bytes], ProposalSink, Sequence[Any]], None]
    outbox: OutboxState
    machine: ProposalApplier[Any, Any]
    admits: Callable[[bytes], bool]
    delivered: Callable[[str, int], None]
    """Is told the id of each ending or timer that the machine has applied, and the index of that entry."""
    at_once: int = BATCH_LIMIT
    """How many endings to propose together. It falls to one when ``apply`` raises, and then rises with each success.

    Abandoning an entry takes a round of the log, and every later proposal waits for that. Whole batches of endings that
    fail again and again would leave no time for other proposals.
    """

    def propose(self, term: int, commands: Mapping[Attempt, bytes], done: Callable[[_Outcomes], None]) -> None:
        sink, entries, forget = _Sink(self, len(commands), done), {}, self._finished()
        for attempt, command in commands.items():
            origin = _origin_of(self.outbox, attempt)
            entry = encode_envelope(
                Delivery(_name_of(attempt), None, command, term, attempt.index, forget, attempt.effect, origin)
            )
            if refusal := self._refusal(term, attempt, entry):
                sink.end([attempt], refusal)
            else:
                entries[attempt], forget = entry, []
        if entries:
            self.append(list(entries.values()), sink, list(entries))

    def _finished(self) -> list[str]:
        names = list(self.machine.ids.endings)  # Copy the keys, since a machine's thread may be adding some.
        return list(filter(self._is_finished, names))[:_FORGOTTEN_AT_ONCE]

    def _is_finished(self, name: str) -> bool:
        timer, _, position = name.rpartition("@")
        command = self.outbox.commands.get(timer or name)
        if command is None or command.state in _NEVER_AGAIN:
            return True
        return bool(timer) and position != str(command.lane_position)

    def _refusal(self, term: int, attempt: Attempt, entry: bytes) -> AttemptOutcome | None:
        # Do not repeat a finished command. The machine may have forgotten its id, and would apply it twice.
        command = self.outbox.by_id.get(attempt.operation_id)
        if command is None or command.state in TERMINAL or not self.loop.leads_in(term):
            return BEHIND
        if len(entry) > (limit := self.loop.raft.options.entry_bytes_max):
            return again(f"the machine's proposal has {len(entry)} bytes; the limit is {limit} bytes")
        try:
            return None if self.admits(entry) else BEHIND
        except FencepostError as error:
            return waits(f"{error.message}; {error.next_step}".removesuffix("; "))


def _is_timer(attempt: Attempt) -> bool:
    return is_timer(MACHINE, attempt.effect)


def _name_of(attempt: Attempt) -> str:
    """The name that the machine remembers. A timer's includes its index, because a later timer may reuse its id."""
    return f"{attempt.operation_id}@{attempt.index}" if _is_timer(attempt) else attempt.operation_id


class _Ending(msgspec.Struct):
    command_id: str
    state: str


def _origin_of(outbox: OutboxState, attempt: Attempt) -> str:
    """The text from which an ending's commands get their default ids, which must survive a restore or a redo.

    The follow-up's own id does not survive those, so it is not used. A command that is redriven and fails again has a
    new ending, so the text includes the number of the failure.
    """
    if _is_timer(attempt):
        return "timer-" + hashlib.blake2b(attempt.operation_id.encode(), digest_size=16).hexdigest()
    ending, count = msgspec.json.decode(attempt.payload, type=_Ending), "0"
    if ending.state != CommandState.SUCCEEDED and (command := outbox.commands.get(ending.command_id)) is not None:
        names = [follow_up_id_of(outbox, command, row) for row in command.rows if row.state == ending.state]
        is_countable = attempt.operation_id in names and has_all_endings(outbox, command)
        count = str(names.index(attempt.operation_id)) if is_countable else attempt.operation_id
    text = f"{ending.state}:{count}:{ending.command_id}"
    return "ending-" + hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


class _Sink(ProposalSink):
    def __init__(self, deliveries: Deliveries, expected: int, done: Callable[[_Outcomes], None]) -> None:
        self._deliveries, self._expected, self._done = deliveries, expected, done
        self._outcomes: _Outcomes = {}

    def end(self, keys: Sequence[Attempt], outcome: AttemptOutcome) -> None:
        self._outcomes |= dict.fromkeys(keys, outcome)
        if len(self._outcomes) == self._expected:
            self._done(self._outcomes)

    def applied(self, keys: Sequence[Attempt], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        for key, entry, result in zip(keys, entries, map(decode_result, results), strict=True):
            if result.status in (Status.APPLIED, Status.RESULT_LOST):
                self._deliveries.delivered(key.operation_id, entry.index)
                self._deliveries.at_once = min(self._deliveries.at_once + 1, BATCH_LIMIT)
                self.end([key], succeeded(_RESULT))
            elif result.status == Status.INVALID:
                self.end([key], failed(result.reason, final=True))
            elif result.status == Status.ABANDONED:
                self._deliveries.at_once = 1
                self.end([key], again(f"apply raised {result.reason}; correct the program"))
            else:
                remedy = _IF_TIMER_REFUSED if _is_timer(key) else _IF_REFUSED
                self.end([key], again(f"the machine refused it: {result.reason}; {remedy}"))

    def refused(self, keys: Sequence[Attempt], code: str, leader: str) -> None:
        self.end(keys, BEHIND)

    def lost(self, keys: Sequence[Attempt]) -> None:
        self.end(keys, BEHIND)

    def unknown(self, keys: Sequence[Attempt]) -> None:
        self.end(keys, unknown("leadership was lost before its entry committed"))


class MachineResource(LocalFenceAdapter):
    """``to_command`` has a function for each effect, which turns a payload into the machine's command."""

    kind = MACHINE
    guarantee = Guarantee.FENCED
    batch_limit = BATCH_LIMIT
    one_per_lane = absence_is_final = True
    no_modes = ("only the log changes the state machine", "none is needed")
    deliveries: Deliveries
    """This is set when the node is wired."""

    def __init__(self, to_command: Mapping[str, Callable[[bytes], object]], cluster_id: str) -> None:
        super().__init__(MACHINE, to_command, cluster_id, concurrency=2)
        self._to_command = to_command

    async def open(self) -> None:
        pass

    async def close(self) -> None:
        pass

    async def query(self, attempt: Attempt) -> QueryResult:
        """A leader has applied every entry of an earlier term that will ever commit, so the answer is final."""
        node = self.deliveries.loop
        is_delivered = self.deliveries.machine.ids.endings.get(_name_of(attempt)) == DELIVERED
        staged_index = node.raft.apply_reported if is_delivered else 0
        while node.applier.last_applied < staged_index:  # Wait for the entry, which could still be abandoned.
            if node.applier.stalled:
                raise ResourceUnavailable(node.applier.stalled)
            await asyncio.sleep(_SETTLE_POLL_S)
        return QueryResult(QueryStatus.APPLIED, _RESULT) if is_delivered else QueryResult(QueryStatus.NOT_APPLIED)

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        return (await self._batch(token, holder, [attempt]))[0]

    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        made = {each: self._command_for(each) for each in attempts}
        outcomes = {each: outcome for each, outcome in made.items() if isinstance(outcome, AttemptOutcome)}
        commands = iter([(each, command) for each, command in made.items() if isinstance(command, bytes)])
        while part := dict(islice(commands, self.deliveries.at_once)):
            outcomes |= await self._deliver(token.term, part)
        return [outcomes[each] for each in attempts]

    def _command_for(self, attempt: Attempt) -> bytes | AttemptOutcome:
        if not is_follow_up_id(attempt.operation_id) and not _is_timer(attempt):
            return failed("the state machine takes only the endings of commands, and timers", final=True)
        try:
            return checked(self.deliveries.machine.commands, self._to_command[attempt.effect](attempt.payload), "it")
        except Exception as error:  # Another version of the program may succeed, so the follow-up is retried.
            why = error.message if isinstance(error, FencepostError) else repr(error)
            maker = "the timer" if _is_timer(attempt) else "on_end"
            return again(f"{maker} made no proposal for the machine: {short_text(why)}")

    async def _deliver(self, term: int, commands: Mapping[Attempt, bytes]) -> _Outcomes:
        here, node = asyncio.get_running_loop(), self.deliveries.loop
        answer: asyncio.Future[_Outcomes] = here.create_future()

        def done(outcomes: _Outcomes) -> None:
            with suppress(RuntimeError):  # The loop of the effects has closed.
                here.call_soon_threadsafe(lambda: None if answer.done() else answer.set_result(outcomes))

        node.event_loop.call_soon_threadsafe(node.guarded(self.deliveries.propose), term, commands, done)
        return await answer
