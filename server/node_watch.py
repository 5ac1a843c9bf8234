"""Gathers the facts about all members, so that the leader's findings cover the whole cluster.

Each node tells its peers what it knows of itself. Every node also measures for how long a member has been silent, and
for how long a condition has lasted, so that a failover does not start these times again.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from ..base.units import SECOND
from ..machines.peer_reports import PeerReports
from ..outbox.health.facts import Facts, MemberFacts
from ..outbox.health.node_facts import NodeFacts
from ..outbox.health.nodes import of_nodes
from ..raft.core.events import Role
from ..raft.core.messages import NodeReport
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver
from ..transport.peers.interface import PeerNetwork

LOOK_NS = SECOND
REPEAT_NS = 5 * SECOND
"""How often an unchanged report is sent again, for the peers that have missed it."""
REPORT_LIFE_NS = 3 * REPEAT_NS
STAYS_UP_NS = 60 * SECOND
"""A process that answers for this long, or for half of ``stall_after`` if less, resets its count of restarts."""

_encode, _decode = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder(NodeFacts).decode


class _Run(NamedTuple):
    """A member's latest process."""

    boot: int
    began_at: int
    restarts: int = 0
    """The starts since the member last stayed up."""
    first_restart_at: int = 0


class NodeWatch(LoopObserver):
    def __init__(
        self, loop: RaftLoop, network: PeerNetwork, own_facts: Callable[[], NodeFacts], stall_after_ns: int
    ) -> None:
        self._loop = loop
        self._network = network
        self._own_facts = own_facts
        self._look_at = self._repeat_at = 0
        self._sent = b""
        self._reports = PeerReports[NodeFacts](loop, network, REPORT_LIFE_NS)
        self._heard_at: dict[str, int] = {}
        """When each member was last known to be up, or else when this node learned of it."""
        self._stays_up_ns = min(STAYS_UP_NS, stall_after_ns // 2)
        self._runs: dict[str, _Run] = {}
        self._began_at: dict[tuple[str, str], int] = {}
        """When each current finding about a node appeared, by node and cause."""

    def heard(self, peer: str, report: NodeReport) -> None:
        with suppress(msgspec.DecodeError, UnicodeError):  # Ignore a malformed report, which must not stop the node.
            if peer in self._loop.raft.configuration.members:
                self._reports.put(peer, _decode(report.facts))

    def before_turn_ends(self, now: int) -> None:
        if now < self._look_at:
            return
        self._look_at = now + LOOK_NS
        self.add_to(facts := Facts())
        keys = ((each.name, each.cause) for each in of_nodes(facts))
        self._began_at = {key: self._began_at.get(key, now) for key in keys}
        is_member = self._loop.raft.node_id in facts.members and not self._loop.raft.removed
        # A report with ``overruled`` or ``drift`` is sent every time. An operator's commands rely on these facts, so a
        # member that has just started must learn them quickly.
        is_due = now >= self._repeat_at or facts.nodes[0].overruled or facts.nodes[0].drift
        if (report := _encode(facts.nodes[0])) != self._sent or is_due:
            self._sent, self._repeat_at = report, now + REPEAT_NS
            for peer in self._heard_at if is_member else ():
                self._network.send(peer, NodeReport(report))
            if not is_member and facts.nodes[0].low_disk and self._loop.raft.leader:
                # Report even as a non-member: a new node may lack room for the snapshot that makes it a member.
                self._network.send(self._loop.raft.leader, NodeReport(report))

    def silent_s(self, peer: str) -> float | None:
        """For how long at least a member has been away; None if it is not known to have run."""
        if not self._network.identities.has_met(peer):
            return None
        now = self._loop.now()
        # Subtract one interval, because the member may have been up until just before the next look.
        return max(now - self._heard_at.get(peer, now) - LOOK_NS, 0) / SECOND

    def of_peers(self) -> dict[str, NodeFacts]:
        return self._reports.current()

    def reports(self) -> list[NodeFacts]:
        """The facts of all members, beginning with this node's."""
        return [self._own_facts(), *self.of_peers().values()]

    def add_to(self, facts: Facts) -> None:
        raft, now = self._loop.raft, self._loop.now()
        self._note_who_is_up(now)
        self._runs = {peer: self._run_of(peer, now) for peer in self._heard_at}
        facts.nodes = self.reports()
        facts.lasted_ns = {key: now - began_at for key, began_at in self._began_at.items()}
        facts.clocks = self._loop.cluster_time.status()
        behind = {
            peer: raft.log.last_index - each.match_index
            for peer, each in raft.progress.items()
            if each.heard and now < each.contact_at + REPEAT_NS  # A member that is down is reported as silent instead.
        }
        facts.members = {
            node: MemberFacts(
                votes=raft.configuration.is_voter(node),
                silent_ns=now - self._heard_at.get(node, now),
                behind=behind.get(node, 0),
                restarts=(run := self._runs.get(node, _Run(0, now))).restarts,
                restarting_ns=now - run.first_restart_at if run.restarts else 0,
            )
            for node in raft.configuration.members
        }

    def _run_of(self, peer: str, now: int) -> _Run:
        """Count a member's restarts. One that fails soon after each start is never silent long enough to be noticed."""
        boot, run = self._network.identities.boot_of(peer), self._runs.get(peer)
        if run is None or not run.boot:
            return _Run(boot, now)
        if boot != run.boot:
            return _Run(boot, now, run.restarts + 1, run.first_restart_at if run.restarts else now)
        return _Run(boot, run.began_at) if self._heard_at[peer] - run.began_at >= self._stays_up_ns else run

    def _note_who_is_up(self, now: int) -> None:
        """A leader goes by the answers to its heartbeats. A follower gets none, and goes by its connections."""
        raft, links, before = self._loop.raft, self._network.links(), self._heard_at
        self._heard_at = {peer: before.get(peer, now) for peer in raft.configuration.members if peer != raft.node_id}
        for peer, heard_at in self._heard_at.items():
            if raft.role is not Role.LEADER:
                self._heard_at[peer] = now if peer in links and links[peer].connected else heard_at
            elif (progress := raft.progress.get(peer)) and progress.heard:
                self._heard_at[peer] = max(heard_at, progress.contact_at)
