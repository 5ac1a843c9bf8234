"""How an operator's request about one command reaches the log, and gets its reply."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from ...base.errors import FencepostError, NotFound, NotLeader, OutcomeUnknown
from ...base.replies import Reply
from ...base.values import suggested
from ...outbox.state.codec import OutboxEntry, encode
from ...outbox.state.record import CommandRecord
from ...outbox.state.retention import is_expired
from ...outbox.state.state import OutboxState
from ...raft.core.entry import Entry, EntryKind
from ...raft.node.calls import PendingCall, unknown
from ...raft.node.loop import RaftLoop
from ...raft.node.waiters.proposals import ProposalSink
from ..commands import CommandRequest, Decision

Decide = Callable[[CommandRecord | None, int], Decision]
"""Builds the reply once the entry is applied, or raises. It gets the changed command (None if the entry has not changed
it) and the entry's index."""


class CommandCall(Protocol):
    """A request about one command, which was made either alone or together with others. It ends exactly once."""

    ended: bool

    def answer(self, body: Decision) -> None: ...

    def fail(self, error: FencepostError) -> None: ...

    def contained[**P](self, step: Callable[P, None]) -> Callable[P, None]: ...

    def propose(self, command: CommandRecord, entry: OutboxEntry, decide: Decide) -> None:
        """Append the entry, and end the call once it is applied. A call proposes one entry at most."""


class SingleCall(PendingCall, ProposalSink):
    """A :class:`CommandCall` for a request that names only one command.

    ``word`` names the action in error messages, for example "cancelled".
    """

    def __init__(self, loop: RaftLoop, request: CommandRequest, reply: Reply[Decision], word: str) -> None:
        self._loop = loop
        super().__init__(loop, reply, request.limit_s, partial(unknown_whether, request.id, word))

    def propose(self, command: CommandRecord, entry: OutboxEntry, decide: Decide) -> None:
        data = encode(entry, self._loop.feature_level())
        self._loop.propose_internal(EntryKind.OUTBOX, (data,), self.contained_sink(self), (decide,))

    def applied(self, keys: Sequence[Decide], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self.answer(keys[0](results[0][0] if results[0] else None, entries[0].index))

    def refused(self, keys: Sequence[Decide], code: str = "", leader: str = "") -> None:
        self.fail(deposed())

    lost = refused

    def unknown(self, keys: Sequence[Decide]) -> None:
        self.give_up()


def deposed() -> NotLeader:
    return NotLeader("this node is no longer the leader: nothing was done", next_step="retry")


def no_such_command(state: OutboxState, operation_id: str) -> NotFound:
    """A caller who took a forgotten command for one that never ran would submit it again under a new id."""
    if is_expired(state, operation_id):
        why = f"operation id {operation_id!r} is older than the retention; its command may have been executed"
        return NotFound(why, next_step="check the resource before you submit it under a new id")
    return NotFound(f"no command {operation_id!r} is known", next_step="fencepost command list")


def unknown_whether(operation_id: str, word: str) -> OutcomeUnknown:
    return unknown(f"{operation_id!r} is {word}", suggested("command show", operation_id, "--history"))
