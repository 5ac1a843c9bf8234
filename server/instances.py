"""Keeps the instance ids of the members' data directories in the log.

A node that trusted its own first contact could bind a peer to the wrong directory, for example if the peer had started
without its volume. So the leader records the instance under which each member took part, and that record replaces
what a node has seen for itself. The record is part of the cluster's state machine and not of a Raft configuration:
it must not be believed before it is committed, nor hold up a membership change.
"""

from collections.abc import Callable, Collection

from ..raft.core.entry import EntryKind
from ..raft.node.apply.cluster import Instances, encode_change
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver
from ..raft.node.waiters.proposals import Unawaited
from ..storage.directory.identity import DataDirectory
from ..transport.peers.identities import PeerIdentities


class InstanceRecorder(LoopObserver):
    """Proposes the record on the leader, and passes it to the transport on every node.

    ``admitted`` are the peers that have passed a handshake with this process. ``disconnect(reason, peer)`` closes the
    connections to one peer.
    """

    def __init__(
        self,
        directory: DataDirectory,
        loop: RaftLoop,
        identities: PeerIdentities,
        admitted: Collection[str],
        disconnect: Callable[[str, str], None],
    ) -> None:
        self._directory = directory
        self._loop = loop
        self._cluster = loop.applier.cluster
        self._identities = identities
        self._admitted = admitted
        self._disconnect = disconnect
        self._followed = -1
        self._next_check = 0
        self._proposal = Unawaited()

    def unrecorded(self) -> Instances | None:
        """The admitted members' instances that the log lacks, or None. A node that has met none records nothing."""
        directory, members = self._directory, self._loop.raft.configuration.members
        recorded = self._cluster.instances(directory.incarnation)
        known = directory.known_instances()
        found = {node: known[node] for node in members if node in known and node in self._admitted}
        if found:
            found[directory.node_id] = directory.instance_id
        missing = {node: instance for node, instance in found.items() if node not in recorded}
        return Instances(directory.incarnation, missing) if missing else None

    def before_turn_ends(self, now: int) -> None:
        if self._followed != self._cluster.changes:
            self._followed = self._cluster.changes
            for peer in self._identities.follow_record(self._cluster.instances(self._directory.incarnation)):
                self._disconnect("the log records another data directory for it", peer)
        if now < self._next_check or self._proposal.pending:
            return
        loop, raft = self._loop, self._loop.raft
        self._next_check = now + raft.options.heartbeat_interval
        ready = loop.leads_in(raft.current_term) and loop.applier.last_applied >= raft.term_start_index
        if ready and (missing := self.unrecorded()):
            self._proposal.pending = True
            loop.propose_internal(EntryKind.CLUSTER, (encode_change(missing),), self._proposal, (None,))
