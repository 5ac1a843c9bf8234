"""Confirms that this node still leads before a lease call is answered, by a round of heartbeats or by a commit."""

from collections.abc import Callable, Sequence
from typing import Any

from ...base.errors import Busy, FencepostError, LeadershipLost, NotLeader
from ...base.replies import Reply
from ...raft.core.entry import Entry, EntryKind
from ...raft.node.calls import contained, require_leader, unknown
from ...raft.node.reads import LocalReads
from ...raft.node.waiters.proposals import ProposalSink
from ..state.codec import Change, encode
from .keeper import LeaseKeeper


class Quorum:
    def __init__(self, keeper: LeaseKeeper, leader_address: Callable[[str], str]) -> None:
        self._keeper = keeper
        self._loop = keeper.loop
        self._leader_address = leader_address
        self._reads = LocalReads(keeper.loop, leader_address)

    def require_leader(self, term: int = 0) -> int:
        """Return the current term. Raises unless this node is ready to serve leases, in ``term`` if that is given."""
        require_leader(self._loop, self._leader_address)
        if not self._keeper.term or term not in (0, self._keeper.term):
            raise NotLeader("leadership is changing", next_step="retry")
        return self._keeper.term

    def confirm(self, reply: Reply[Any], body: Callable[[], Any]) -> None:
        """Reply with ``body()`` once a majority has answered a new heartbeat. Concurrent calls share one heartbeat."""
        term = self.require_leader()

        def confirmed() -> Any:
            self.require_leader(term)  # Check the role again, because a linearizable read also succeeds on a follower.
            return body()

        self._reads.read(confirmed, reply)

    def commit(self, changes: Sequence[Change], reply: Reply[Any], body: Callable[[Any], Any]) -> None:
        """Propose the changes, and reply with ``body(result of the last change)``.

        The reply waits until all changes are applied and the lease keeper has processed them.
        """
        answer = contained(reply, lambda result: reply(body(result), None))
        if changes:
            sink = _Commit(len(changes), reply, lambda result: self._loop.event_loop.call_soon(answer, result))
            self._loop.propose(EntryKind.COORDINATION, [encode(each) for each in changes], sink, changes)
        else:
            answer(None)


class _Commit(ProposalSink):
    def __init__(self, count: int, reply: Reply[Any], done: Callable[[Any], object]) -> None:
        self._left = count
        self._reply = reply
        self._done = done

    def applied(self, keys: Sequence[Any], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self._left -= len(keys)
        if not self._left:
            self._done(results[-1])

    def refused(self, keys: Sequence[Any], code: str, leader: str) -> None:
        self._fail(Busy("the log is overloaded") if code == Busy.code else NotLeader("leadership is changing"))

    def lost(self, keys: Sequence[Any]) -> None:
        self._fail(LeadershipLost("leadership was lost before the change was committed", next_step="retry"))

    def unknown(self, keys: Sequence[Any]) -> None:
        self._fail(unknown("the change was committed", "fencepost scope list"))

    def _fail(self, error: FencepostError) -> None:
        if self._left > 0:
            self._left = -1
            self._reply(None, error)
