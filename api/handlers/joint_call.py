"""Runs an operator's request about many commands.

Each command is checked as in a request of its own, but many commands share one log entry.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from ...base.errors import FencepostError, NotLeader
from ...base.replies import Reply
from ...outbox.state.codec import Cancel, Discard, Many, OutboxEntry, Resolve, encode
from ...outbox.state.record import CommandRecord
from ...raft.core.entry import Entry, EntryKind
from ...raft.core.level import SUPPORTED_LEVEL
from ...raft.node.budget import BUDGET_NS
from ...raft.node.calls import PendingCall, contained, request_failure, unknown
from ...raft.node.loop import RaftLoop
from ...raft.node.waiters.proposals import ProposalSink
from ..commands import Decision
from ..many import Decisions, ManyRequest, RedriveMany, Undecided
from .command_call import CommandCall, Decide, deposed, unknown_whether

COMMANDS_PER_ENTRY = 128
"""Applying an entry must be quick, because a node that catches up applies dozens of them before it checks the time."""
BYTES_PER_ENTRY = 1 << 20
"""The limit on the total size of an entry's commands, which a single command may exceed. Applying the entry has to hash
and archive all of them."""
WAITING_MAX = 16
"""How many commands of one request can wait at the same time for their resource."""
_ID_HEADER_BYTES = 3


class _Part:
    """The :class:`CommandCall` for one of the commands."""

    __slots__ = ("_whole", "command", "decide", "decision", "ended", "entry", "error", "id")
    command: CommandRecord
    decide: Decide

    def __init__(self, whole: JointCall, operation_id: str) -> None:
        self._whole = whole
        self.id = operation_id
        self.ended = False
        self.entry: OutboxEntry | None = None
        self.decision: Decision | None = None
        self.error: FencepostError | None = None

    def answer(self, body: Decision) -> None:
        self.end(body, None)

    def fail(self, error: FencepostError) -> None:
        self.end(None, error)

    def end(self, body: Decision | None, error: BaseException | None) -> None:
        """Without a body or an error, the command counts as not attempted."""
        if not self.ended:
            self.ended, self.decision = True, body
            self.error = request_failure("the call", error) if error else None
            self._whole.note_end(self)

    def contained[**P](self, step: Callable[P, None]) -> Callable[P, None]:
        return contained(self.end, step)

    def propose(self, command: CommandRecord, entry: OutboxEntry, decide: Decide) -> None:
        self.command, self.entry, self.decide = command, entry, decide
        self._whole.note_ready(self)


class JointCall(ProposalSink):
    """Calls ``rule`` for each id of the request, and sends one reply for all of them.

    ``word`` names the action in error messages, for example "cancelled".
    """

    def __init__(
        self,
        loop: RaftLoop,
        request: ManyRequest,
        reply: Reply[Decisions],
        rule: Callable[[Any, CommandCall], None],
        word: str,
    ) -> None:
        self._loop = loop
        self._request = request
        self._reply = reply
        self._rule = rule
        self._word = word
        self._in_order = isinstance(request, RedriveMany)
        """Whether no command may overtake an earlier one that is still waiting, or was refused."""
        self._unstarted = deque(dict.fromkeys(request.ids))
        self._parts: list[_Part] = []
        self._unsent: deque[_Part] = deque()
        """The parts that have been started, and that :meth:`_sendable` has not yet taken or dropped."""
        self._waiting: set[_Part] = set()
        """The parts that have neither an entry nor an answer."""
        self._open = 0
        self._is_working = False
        self._is_scheduled = False
        # No further command is started after a quarter of the timeout, so that a slow resource cannot use up all of it.
        # The caller sends the remaining ids again.
        self._begin_until = loop.now() + int(request.limit_s * 1e9 / 4)
        self._call = PendingCall(loop, self._finish, request.limit_s, lambda: unknown("it was done", ""))

    def begin(self, must_wait: Callable[[], bool], pause_s: float) -> None:
        """Begin once ``must_wait`` returns False, or a quarter of the time has passed."""
        if self._loop.now() < self._begin_until and must_wait():
            self._call.later(pause_s, lambda: self.begin(must_wait, pause_s))
        else:
            self._call.contained(self._advance)()

    def note_end(self, part: _Part) -> None:
        self._open -= 1
        if part.error and self._in_order:
            self._unstarted.clear()
        self.note_ready(part)

    def note_ready(self, part: _Part) -> None:
        self._waiting.discard(part)
        if not self._is_working:
            self._call.contained(self._advance)()

    def _advance(self) -> None:
        if self._call.ended:
            return
        self._is_working = True
        self._start_some()
        # Append the entries now. If they waited, the checks that ``rule`` has made for them could become outdated.
        if groups := list(_grouped(self._sendable(), min(BYTES_PER_ENTRY, self._loop.raft.options.entry_bytes_max))):
            data = [_encoded(group, self._loop.feature_level()) for group in groups]
            self._loop.propose_internal(EntryKind.OUTBOX, data, self._call.contained_sink(self), groups)
        self._is_working = False
        if not self._open and not self._unstarted:
            self._call.answer(None)

    def _start_some(self) -> None:
        began = self._loop.now()
        if self._parts and began >= self._begin_until:
            self._unstarted.clear()
        while self._unstarted and len(self._waiting) < WAITING_MAX and not self._is_scheduled:
            part = _Part(self, self._unstarted.popleft())
            self._open += 1
            self._parts.append(part)
            self._unsent.append(part)
            self._waiting.add(part)
            try:
                self._rule(self._request.single(part.id), part)
            except Exception as error:  # This fails only one command. No cancellation can arrive here.
                part.end(None, error)
            if self._unstarted and self._loop.now() - began > BUDGET_NS:
                self._is_scheduled = True
                self._call.later(0, self._resume)

    def _resume(self) -> None:
        self._is_scheduled = False
        self._advance()

    def _sendable(self) -> list[_Part]:
        """Take the parts whose entries can be appended now."""
        ready, left = [], deque[_Part]()
        while self._unsent:
            part = self._unsent.popleft()
            if part in self._waiting or (self._in_order and left):
                left.append(part)
            elif not part.ended:
                ready.append(part)
            elif part.error and self._in_order:
                while self._unsent:
                    later = self._unsent.pop()
                    later.end(None, None)
                    later.error = None
        self._unsent = left
        return ready

    # -- ProposalSink: each key has the parts of one entry -------------------------------------------

    def applied(self, keys: Sequence[list[_Part]], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self._is_working = True
        for parts, entry, result in zip(keys, entries, results, strict=True):
            changed = {command.operation_id: command for command in result}
            for part in parts:
                try:
                    part.answer(part.decide(changed.get(part.id), entry.index))
                except FencepostError as error:
                    part.fail(error)
        self._advance()

    def refused(self, keys: Sequence[list[_Part]], code: str = "", leader: str = "") -> None:
        self._fail(keys, lambda _: deposed())

    lost = refused

    def unknown(self, keys: Sequence[list[_Part]]) -> None:
        self._fail(keys, lambda part: unknown_whether(part.id, self._word))

    def _fail(self, keys: Sequence[list[_Part]], error: Callable[[_Part], FencepostError]) -> None:
        """Fail the parts in ``keys``, because this node has lost leadership, and give up all parts that are unsent.

        Even if the node is elected again, later commands must not overtake those whose entries were lost.
        """
        self._is_working = True
        self._unstarted.clear()
        for part in self._unsent:
            part.end(None, None)
        self._unsent.clear()
        for parts in keys:
            for part in parts:
                part.fail(error(part))
        self._advance()

    def _finish(self, _: None, failure: BaseException | None) -> None:
        """Send the reply. A part that is still open, after a timeout or a ``failure``, gets an unknown outcome."""
        body = Decisions([], [])
        for part in self._parts:
            if not part.ended:
                part.fail(unknown_whether(part.id, self._word))
            if part.decision:
                body.decisions.append(part.decision)
            elif (error := part.error) and not isinstance(error, NotLeader):
                body.errors.append(Undecided.of(part.id, error))
        self._parts = []  # Break the reference cycle, so that the parts are freed at once.
        if body.decisions or body.errors:
            self._reply(body, None)
        else:
            self._reply(None, failure or deposed())


def _grouped(parts: list[_Part], bytes_max: int) -> Iterator[list[_Part]]:
    """Split the parts into runs that can share an entry. The commands of one entry must have the same resource."""
    group: list[_Part] = []
    shared: object = None
    room = entry_bytes = 0
    for part in parts:
        entry, command = part.entry, part.command
        assert entry is not None
        key = (type(entry), command.resource, entry[1:]) if isinstance(entry, Cancel | Resolve | Discard) else part
        if key != shared:
            entry_bytes = len(encode(entry, SUPPORTED_LEVEL))
        size = entry_bytes + _ID_HEADER_BYTES + 4 * len(part.id) + len(command.payload) + len(command.result)
        if key != shared or size > room or len(group) == COMMANDS_PER_ENTRY:
            if group:
                yield group
            group, shared, room = [], key, bytes_max
        group.append(part)
        room -= size
    if group:
        yield group


def _encoded(group: list[_Part], level: int) -> bytes:
    entry = group[0].entry
    assert entry is not None
    if len(group) == 1:
        return encode(entry, level)
    assert isinstance(entry, Cancel | Resolve | Discard)
    return encode(Many.of(entry, [part.id for part in group], level))
