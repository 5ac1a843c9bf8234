"""Gathers a node's facts for the health function, and hands the findings to the parts that display them."""

from collections.abc import Callable, Iterable

from msgspec.structs import astuple

from ..api.status import HistoryStatus
from ..base.logs import get_logger
from ..base.units import SECOND
from ..machines.verdicts.wiring import Verdicts
from ..outbox.dispatch.coordinator import EffectsCoordinator
from ..outbox.dispatch.limits import backlog_status
from ..outbox.dispatch.progress_watch import ProgressWatch
from ..outbox.dispatch.resource_session import ASSESS_NS
from ..outbox.health.facts import Facts, ResourceFacts, SourceFacts
from ..outbox.health.findings import assess, by_severity, without_echoes
from ..outbox.service.admission import Admission
from ..outbox.state.command_state import CommandState
from ..outbox.state.follow_ups import overtaken_by
from ..outbox.state.machine import OutboxMachine
from ..outbox.state.revival import may_be_revived
from ..outbox.status import Finding, Severity
from ..raft.core.events import RoleChange
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver
from ..sources.coordinator import SourceCoordinator
from .node_watch import NodeWatch

_LOG = get_logger("fencepost.health")
REFUSED_LATELY_NS = 60 * SECOND
_LASTING = {
    ("cluster", "stalled"),
    ("resource", "stalled"),
    ("source", "stalled"),
    ("source", "undefined"),
    ("cluster", "clock"),
    ("cluster", "held"),
}
"""These findings are logged as errors, because they are unlikely to pass by themselves."""


class HealthMonitor(LoopObserver):
    """The leader assesses twice a second, so that its log has the findings although nobody asks for them."""

    def __init__(
        self,
        loop: RaftLoop,
        machine: OutboxMachine,
        effects: EffectsCoordinator,
        sources: SourceCoordinator,
        *,
        history: Callable[[], HistoryStatus],
        strangers: Callable[[], Iterable[str]],
        cluster_id: str,
        admission: Admission,
        nodes: NodeWatch,
        verdicts: Verdicts | None,
        stall_after_ns: int,
        of_log: Callable[[], Iterable[Finding]],
        amend: Callable[[list[Finding]], list[Finding]],
    ) -> None:
        """``amend`` adapts the list of findings if the cluster is a drill or is held."""
        self._of_log = of_log
        self._amend = amend
        self._loop = loop
        self._machine = machine
        self._effects = effects
        self._sources = sources
        self._history = history
        self._strangers = strangers
        self._verdicts = verdicts
        self._admission = admission
        self._nodes = nodes
        self._cluster_id = cluster_id
        self._stall_after_ns = stall_after_ns
        self.progress = ProgressWatch(loop, machine, effects, stall_after_ns)
        self._assess_at = self._elected_at = 0
        self._logged: set[tuple[str, str, str]] = set()

    def role_changed(self, change: RoleChange) -> None:
        self._elected_at = self._loop.now()

    def before_turn_ends(self, now: int) -> None:
        if now >= self._assess_at and self._effects.token is not None:
            self._assess_at = now + ASSESS_NS
            self.findings()

    def findings(self) -> list[Finding]:
        """Assess now, and update the health of each resource and source. A follower knows only part of the facts."""
        facts = self._facts()
        found = self._amend(by_severity([*assess(facts), *self._of_log()]))
        for session in self._effects.sessions():
            session.dispatcher.health.show(found, facts.now_ns)
        for health in self._sources.health().values():
            health.tracker.show(found, facts.now_ns)
        if self._effects.token is not None and not facts.catching_up:
            self._log(found)
        return without_echoes(found)

    def _facts(self) -> Facts:
        loop, effects, history = self._loop, self._effects, self._history()
        leads, now_ns = effects.token is not None, effects.now_ns()
        # A new leader still sees commands that ended long ago, so measure waits once its log is applied or overdue.
        applied = leads and loop.applier.last_applied >= loop.term_start_index()
        measures = applied or (leads and loop.now() >= self._elected_at + self._stall_after_ns)
        waits = self.progress.longest_waits() if measures else {}
        resources = {name: self._resource(name, now_ns) for name in sorted({*self.progress.names(), *waits})}
        for session in effects.sessions():
            resources[session.name].dispatch = session.facts(now_ns)
        for name, wait in waits.items():
            resources[name].longest_wait, resources[name].explanation = wait, effects.explanation(wait.command)
        messages = self._sources.records.messages()
        sources = {name: each.facts(now_ns, self._stall_after_ns) for name, each in self._sources.health().items()}
        sources |= {name: SourceFacts(defined=False, counted=True) for name in messages.log.vanished if applied}
        queued = next(iter(self._machine.index_queue.values()), None)
        facts = Facts(
            now_ns=now_ns,
            stall_after_ns=self._stall_after_ns,
            cluster_id=self._cluster_id,
            catching_up=leads and self.progress.searched_term != loop.raft.current_term,
            queued_since_ns=queued.time_ns if queued and measures else None,
            overbooked=self._admission.overbooked() if leads else (),
            time_error_ns=loop.cluster_time.error_ns(),
            resources=resources,
            sources=sources,
            disagreements=[astuple(each) for each in messages.disagreements()],
            lost_effects=messages.lost_effects(),
            contradictions=self._machine.contradictions.values(),
            history_conflicts={loop.raft.node_id: history.excluded} if history.excluded else history.conflicts,
            strangers=sorted(self._strangers()),
        )
        self._nodes.add_to(facts)
        if (verdicts := self._verdicts) is not None:
            facts.stalled_nodes = dict(sorted(verdicts.stalls.reports().items()))
            facts.stranded, facts.unmet_switch = verdicts.stranded(), verdicts.gate.unmet_switch()
            facts.machine, facts.machine_version = verdicts.lookahead.record, verdicts.gate.version
        return facts

    def _resource(self, name: str, now_ns: int) -> ResourceFacts:
        counts, limits = self._machine.counts.get(name, {}), self._effects.limits(name)
        defined, refused_ns = limits is not None, self._admission.refused_ns.get(name)
        failed = self._machine.failed_follow_ups.get(name, {}).values()
        first = next(iter(failed), None)
        return ResourceFacts(
            defined=defined,
            pending=len(self._machine.pending.get(name, ())),
            dead=counts.get(CommandState.DEAD, 0),
            in_doubt=counts.get(CommandState.IN_DOUBT, 0),
            pause=self._loop.applier.cluster.pauses.get(name) if defined else None,
            moved_ns=self.progress.moved_ns(name),
            failed_follow_ups=failed,
            may_redrive_first=first is not None and may_be_revived(first) and not overtaken_by(self._machine, first),
            backlog_used=backlog_status(self._machine, name, limits).used if limits else 0,
            refused_lately=refused_ns is not None and now_ns < refused_ns + REFUSED_LATELY_NS,
        )

    def _log(self, found: list[Finding]) -> None:
        """Log what needs a person, once when it appears. A new leader repeats it, in case the old one could not."""
        needing = {
            (each.subject, each.name, each.cause): each
            for each in found
            if each.severity is Severity.ATTENTION
            or (each.subject, each.cause) in _LASTING
            or each.cause == "disagreement"
        }
        for key, each in needing.items():
            if key in self._logged:
                continue
            if each.cause == "disagreement":
                subject = f"{each.subject} {each.name}"
                _LOG.error("histories_disagree", subject=subject, error=each.message, next_step=each.remedy)
            else:
                fields = {each.subject: each.name, "cause": each.cause}
                _LOG.error("needs_attention", **fields, error=each.message, next_step=each.remedy)
        self._logged = set(needing)
