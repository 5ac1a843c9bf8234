"""The part of the node's loop that this package uses, and a helper that appends the leader's own entries."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from ...raft.core.entry import Entry, EntryKind
from ...raft.node.waiters.proposals import ProposalSink
from ..state.codec import OutboxEntry, encode


class NodeLoop(Protocol):
    """The methods of ``raft.node.loop.RaftLoop`` that this package needs."""

    def propose_internal(self, kind: int, data: Sequence[bytes], sink: Any, keys: Sequence[Any]) -> None: ...

    def propose_deferred(self, kind: int, data: Sequence[bytes], sink: Any, keys: Sequence[Any]) -> None: ...

    def wake(self) -> None: ...

    def observe_turn(self) -> None:
        """Like :meth:`wake`, but the turn that is running will do."""

    def step_down(self, reason: str) -> None: ...

    def feature_level(self) -> int: ...

    def is_sole_voter(self) -> bool: ...

    def holds_lease(self) -> bool: ...

    def term_start_index(self) -> int:
        """Index of this leader's no-op."""

    def last_leader_contact_ns(self) -> int:
        """When another leader was last heard, monotonic nanoseconds; 0 if never."""

    def cluster_time_ns(self) -> int:
        """The current cluster time. Every deadline in the log refers to it."""

    def latest_time_ns(self) -> int:
        """Cluster time, or this node's clock if that is later and no majority of clocks contradicts it."""

    def knows_time(self) -> bool:
        """Whether this leader has read the wall clocks of a majority of nodes. Until then its proposals
        are held back.
        """

    def time_uncertainty_ns(self) -> int:
        """How far cluster time may lag behind real time because the clocks disagree."""

    def guarded[**P](self, callback: Callable[P, None]) -> Callable[P, None]:
        """Wrap a callback so that an exception stops the node."""


def propose(
    proposer: NodeLoop,
    *entries: OutboxEntry | bytes,
    applied: Callable[[], None] = lambda: None,
    failed: Callable[[], None] = lambda: None,
    deferred: bool = False,
) -> None:
    """Append ``entries``. Calls ``applied`` when the last one is applied, or ``failed`` if leadership ends first."""
    data = [entry if isinstance(entry, bytes) else encode(entry, proposer.feature_level()) for entry in entries]
    is_last = [False] * (len(entries) - 1) + [True]
    append = proposer.propose_deferred if deferred else proposer.propose_internal
    append(EntryKind.OUTBOX, data, CallbackSink(applied, failed), is_last)


@dataclass(slots=True)
class CallbackSink(ProposalSink):
    on_applied: Callable[[], None]
    on_failed: Callable[[], None]

    def applied(self, keys: Sequence[bool], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        if any(keys):
            self.on_applied()

    def refused(self, keys: Sequence[bool], code: str = "", leader: str = "") -> None:
        if any(keys):
            self.on_failed()

    lost = unknown = refused
