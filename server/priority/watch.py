"""Tells the other members whether this node is fit to lead, and hands over to one that has a higher priority.

Elections ignore priorities, so no priority can delay one. Every node counts the setbacks of the others, so that the
count outlasts the changes of leader that cause them. While no member has a priority, nothing is sent or done.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial

from ...api.cluster import Leader
from ...api.handlers.transfer import TransferCalls
from ...api.status import Check, Priority
from ...base.logs import get_logger
from ...base.settings import format_duration
from ...base.units import SECOND
from ...outbox.health.node_facts import NodeFacts
from ...raft.core.events import Role, RoleChange
from ...raft.core.progress import ProgressState
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...transport.peers.interface import PeerNetwork
from ..node_watch import LOOK_NS
from .choice import Candidate, favourite, obstacle, setbacks_after, successor
from .targets import Targets

_LOG = get_logger("fencepost")

REQUESTED_NS = 300 * SECOND
"""After an operator has moved leadership, priorities do not move it again for this long."""


class PriorityWatch(LoopObserver):
    def __init__(
        self,
        loop: RaftLoop,
        network: PeerNetwork,
        transfers: TransferCalls,
        targets: Targets,
        *,
        priority: Callable[[], int],
        readiness: Callable[[], Mapping[str, Check]],
        own_facts: Callable[[], NodeFacts],
        reports: Callable[[], Mapping[str, NodeFacts]],
        drain_s: float,
    ) -> None:
        """``reports`` are the current ones of the other members. ``drain_s`` is how long running effects may take."""
        self._loop = loop
        self._network = network
        self._transfers = transfers
        self._targets = targets
        self._priority = priority
        self._readiness = readiness
        self._own_facts = own_facts
        self._reports = reports
        self._drain_s = drain_s
        self._look_at = 0
        self._unfit = "it has just started"
        self._priorities: dict[str, int] = {}
        """The last priority that each member has reported, also if it is down now."""
        self._setbacks = Counter[str]()
        self._leader, self._leader_since = "", 0
        self._fit_since: dict[str, int] = {}
        self._awaited_index = self._committed = 0
        """The commit index at the previous check, which a voter needs to count as caught up, and at the latest check.
        """
        self._requested_term = self._requested_until = 0
        self._handing_over = False

    def add_to(self, facts: NodeFacts) -> None:
        """Complete this node's report."""
        if priority := self._priority():
            facts.priority, facts.unfit = priority, self._unfit
            # ``is_connected`` covers the connection to a peer, and the peer's report proves the other direction.
            facts.reaches = sorted(filter(self._network.is_connected, self._reports()))
        if any(self._priorities.values()) and self._transfers.requested_term == self._loop.raft.current_term:
            facts.requested_term = self._transfers.requested_term

    def role_changed(self, change: RoleChange) -> None:
        self._fit_since = {}
        if change.leader and change.leader != self._leader:
            now, before, rank = self._loop.now(), self._leader, self._priorities.get
            if rank(before):
                gave_way = rank(change.leader, 0) > rank(before, 0)
                self._setbacks[before] = setbacks_after(
                    self._setbacks[before], now - self._leader_since, gave_way=gave_way
                )
            self._leader, self._leader_since = change.leader, now

    def before_turn_ends(self, now: int) -> None:
        if now < self._look_at:
            return
        self._look_at = now + LOOK_NS
        raft, reports = self._loop.raft, self._reports()
        known = self._priorities | {node: each.priority for node, each in reports.items()}
        self._priorities = {node: known.get(node, 0) for node in raft.configuration.members}
        self._priorities[raft.node_id] = self._priority()
        self._awaited_index, self._committed = self._committed, raft.commit_index
        self._unfit = self._own_obstacle(now)
        if not any(self._priorities.values()):
            return
        self._note_requests(now, reports)
        if raft.role is Role.LEADER:
            fit = [node for node, each in self._candidates().items() if not each.obstacle]
            self._fit_since = {node: self._fit_since.get(node, now) for node in fit}
            if not self._handing_over and (target := self._favourite()):
                self._hand_over(target)

    def _own_obstacle(self, now: int) -> str:
        raft, priority = self._loop.raft, self._priority()
        # Each probe opens a connection to the target, so only a voter with a higher priority than the leader's probes.
        if raft.configuration.is_voter(raft.node_id) and priority > self._priorities.get(raft.leader, priority):
            unreached = self._targets.obstacle(now)
        else:
            unreached = ""
            self._targets.forget()
        failing = [name for name, check in self._readiness().items() if not check.ok] if priority else []
        return f"it is not ready ({', '.join(failing)})" if failing else unreached

    def _note_requests(self, now: int, reports: Mapping[str, NodeFacts]) -> None:
        term = self._loop.raft.current_term
        asked = [node for node, each in reports.items() if each.requested_term == term]
        if term != self._requested_term and (asked or self._transfers.requested_term == term):
            self._requested_term, self._requested_until = term, now + REQUESTED_NS
            for node in asked:
                del self._setbacks[node]  # That node stopped leading at an operator's request, which is no setback.

    # -- on the leader ------------------------------------------------------------------------------

    def _candidates(self) -> dict[str, Candidate]:
        raft, now, reports = self._loop.raft, self._loop.now(), self._reports()
        ranked = [node for node in raft.progress if self._priorities.get(node) and node in raft.configuration.voters]
        if raft.role is not Role.LEADER or not ranked:
            return {}
        lately = now - raft.options.election_timeout
        served = {
            raft.node_id,
            *(node for node, each in raft.progress.items() if each.heard and each.contact_at > lately),
        }
        own, found = self._own_facts(), {}
        for node in ranked:
            progress = raft.progress[node]
            caught_up = (
                progress.sending.state is ProgressState.REPLICATE and progress.match_index >= self._awaited_index
            )
            report = reports.get(node) or NodeFacts(node=node, unfit="it has sent no report")
            why = obstacle(report, own, served, caught_up=caught_up)
            fit_ns = now - self._fit_since.get(node, now)
            found[node] = Candidate(self._priorities[node], why, fit_ns, self._setbacks[node])
        return found

    def _why_stay(self) -> str:
        """Why this leader does not hand over to any voter at the moment; empty if it may."""
        raft, left_ns = self._loop.raft, self._requested_until - self._loop.now()
        if self._requested_term == raft.current_term and left_ns > 0:
            return f"an operator has moved leadership, which holds for another {_seconds(left_ns)}"
        if raft.configuration.is_joint or raft.configuration_index > raft.commit_index:
            return "the membership is changing"
        if not self._readiness()["admitting"].ok:
            return "the leader is stopping"
        if raft.transfer is not None:
            return f"leadership is being transferred to {raft.transfer.target}"
        lately = self._loop.now() - raft.options.election_timeout
        for node, each in raft.progress.items():
            is_loading = each.log_kept_until and each.match_index < raft.commit_index
            if (each.sending.snapshot or is_loading) and each.contact_at > lately:
                return f"{node} is catching up from a snapshot, which a new leader might have to send again"
        return ""

    def _favourite(self) -> str:
        target = favourite(self._priority(), self._candidates())
        return "" if not target or self._why_stay() else target

    def _hand_over(self, target: str) -> None:
        self._handing_over = True
        _LOG.info("priority_transfer_begun", to=target, priority=self._priorities[target])
        self._transfers.offer(target, self._drain_s, lambda: self._favourite() == target, partial(self._ended, target))

    def _ended(self, target: str, result: Leader | None, error: BaseException | None) -> None:
        self._handing_over = False
        if result is None or result.leader != target:
            self._setbacks[target] += 1
            self._fit_since.pop(target, None)
            reason = str(error) if result is None else f"{result.leader} was elected"
            _LOG.warning("priority_transfer_failed", to=target, reason=reason)

    def successor(self) -> str:
        """The voter to try first if this leader hands over to no particular one; empty if priorities do not say."""
        raft = self._loop.raft
        # Skip voters that have missed the latest heartbeats. A transfer to one of them would wait for its whole
        # timeout.
        newest = max((each.contact_at for each in raft.progress.values()), default=0)
        lately = newest - 2 * raft.options.heartbeat_interval
        return successor({n: each for n, each in self._candidates().items() if raft.progress[n].contact_at >= lately})

    def status(self) -> dict[str, Priority]:
        found = {node: Priority(priority) for node, priority in self._priorities.items() if priority}
        for node, each in self._candidates().items():
            if each.priority > self._priority():
                waits = f"it has been fit for {_seconds(each.fit_ns)} of {_seconds(each.wait_ns)}"
                found[node].waits_because = each.obstacle or self._why_stay() or waits
        return found


def _seconds(duration_ns: int) -> str:
    return format_duration(duration_ns // SECOND * SECOND) if duration_ns >= SECOND else "0s"
