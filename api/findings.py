"""The findings in the statuses of nodes, whatever their versions."""

from collections.abc import Container, Sequence

from msgspec.structs import replace

from ..base.holds import HELD
from ..base.settings import format_duration
from ..base.values import encodable
from ..outbox.health.findings import HALTED, by_severity
from ..outbox.health.node_facts import NodeFacts
from ..outbox.health.nodes import SEEN_BY_OTHERS, of_reports, remedy_for_silence
from ..outbox.status import Finding, Severity
from ..raft.core.messages import Stalled
from .status import ConfigurationStatus, Disk, RetentionWanted, StateDigest, Status, Timing, Tls, retention_text

PROBLEMS_MAX, TEXT_LENGTH_MAX = 20, 2000
"""These keep a node's report to its peers small."""
DESCRIPTORS_CHECK = "descriptors"
"""The name of a readiness check that is listed only while the node cannot open files."""
_NEEDS_A_PERSON = ("node", Severity.ATTENTION)
_ONLY_IN_REPORTS = frozenset({"replay-differs", "overruled", "shrink-failed"})
"""The causes of findings whose facts are in a node's reports to its peers, but not in its ``Status``."""


def findings_of(status: Status) -> list[Finding]:
    return [_with_cause_of_silence(_with_fields(each), status.history.conflicts) for each in status.findings or ()]


def _with_fields(finding: Finding) -> Finding:
    """Release 0.9.0 gives ``member``, ``only_lags`` and ``echo`` only in the words of the message."""
    if finding.cause == "node-stalled" and not finding.member:
        member, _, reason = finding.message.partition(" is stalled: ")
        return replace(finding, member=member, only_lags=Stalled(reason, 0, False, False).only_lags)
    return replace(finding, echo=True) if finding.message in (HALTED, HELD) else finding


def _with_cause_of_silence(finding: Finding, refused: Container[str], running: Container[str] = ()) -> Finding:
    """A leader cannot tell whether a silent member runs, so its remedy may be to start one that does."""
    if (finding.subject, finding.cause) != ("node", "silent"):
        return finding
    is_refused, runs = finding.name in refused, finding.name in running
    return replace(finding, remedy=remedy_for_silence(refused=is_refused, runs=runs)) if is_refused or runs else finding


def halts_of(status: Status) -> list[Finding]:
    """The findings for which the cluster has halted. Every resource and source repeats one as its error."""
    return [each for each in status.findings or () if (each.cause, each.severity) == ("disagreement", Severity.FAILING)]


def stalls_in(status: Status) -> dict[str, Finding]:
    """The findings about the members whose machine applies nothing or lags."""
    return {each.member: each for each in findings_of(status) if each.cause == "node-stalled"}


def stateless_in(status: Status) -> dict[str, str]:
    """The stalled members that have no usable state, each with the reason. One that is loading is left out."""
    stalls = stalls_in(status).items()
    return {node: each.message.removeprefix(f"{node} is stalled: ") for node, each in stalls if not each.only_lags}


def findings_of_all(nodes: Sequence[Status]) -> list[Finding]:
    """The findings of the best informed node, completed by what the other statuses say of their own nodes.

    That node has no report from a node that it cannot reach.
    """
    best = best_informed(nodes)
    known, seen = findings_of(best), list(of_reports([_facts_in(each) for each in nodes], best.clock))
    # Only the nodes know for how long a condition has lasted.
    lasting = {(each.name, each.cause) for each in known if (each.subject, each.severity) == _NEEDS_A_PERSON}
    seen = [replace(each, severity=Severity.ATTENTION) if (each.name, each.cause) in lasting else each for each in seen]
    # A status is more recent than a report.
    is_complete = {each.node_id for each in nodes} >= {*best.voters, *best.outgoing, *best.learners}
    renewed = {(each.name, each.cause) for each in seen}
    refused = {*best.history.conflicts, *(each.node_id for each in nodes if each.history.excluded)}
    kept = [
        _with_cause_of_silence(each, refused, {each.node_id for each in nodes})
        for each in known
        if each.subject != "node"
        or each.cause in SEEN_BY_OTHERS | _ONLY_IN_REPORTS
        or not (is_complete or (each.name, each.cause) in renewed)
    ]
    return by_severity([*kept, *seen])


def best_informed(nodes: Sequence[Status]) -> Status:
    """The status of the node with the highest term. Ties go to the leader, then to the longest log."""
    return max(of_one_history(nodes) or nodes, key=lambda each: (each.term, each.role == "leader", each.last_index))


def of_one_history(nodes: Sequence[Status]) -> list[Status]:
    """Leave out the nodes whose terms belong to another history: excluded ones, and those that a leader refuses."""
    refused = {peer for each in nodes if each.confirmed for peer in each.history.conflicts}
    return [each for each in nodes if not each.history.excluded and (each.confirmed or each.node_id not in refused)]


def _facts_in(status: Status) -> NodeFacts:
    facts = node_facts(
        status.node_id,
        definitions_digest=status.definitions_digest,
        retention=status.retention_wanted,
        timing=status.timing,
        state_machine=status.state_machine,
        disk=status.disk,
        snapshot_error=status.snapshot_error,
        stuck_queries=status.stuck_queries,
        state_digest=status.state_digest,
        configuration=status.configuration,
        tls=status.tls,
    )
    if check := status.readiness.get(DESCRIPTORS_CHECK):
        facts.out_of_descriptors = check.detail
    history = status.history
    facts.cluster_id, facts.incarnation = status.cluster_id, str(status.incarnation)
    facts.origin, facts.excluded, facts.conflicts = history.origin, history.excluded, history.conflicts
    return facts


def node_facts(
    node_id: str,
    *,
    definitions_digest: str,
    retention: RetentionWanted,
    timing: Timing,
    state_machine: bool | None,
    disk: Disk,
    snapshot_error: str,
    stuck_queries: Sequence[str],
    state_digest: StateDigest | None,
    configuration: ConfigurationStatus,
    tls: Tls,
) -> NodeFacts:
    """What these parts of its status say about a node."""
    reserve = "" if disk.reserve_held else ", and the reserve is used up"
    return NodeFacts(
        node=node_id,
        definitions=definitions_digest,
        giving_up=configuration.giving_up,
        retention=retention_text(retention.window_ns, retention.ended_max, retention.reuse_after_ns),
        timing=" with heartbeats of ".join(map(format_duration, (timing.election_timeout_ns, timing.heartbeat_ns))),
        has_machine=state_machine,
        low_disk=disk.shortage or (f"{disk.free_bytes >> 20} MiB left on its disk{reserve}" if disk.low else ""),
        slow_disk=f"a sync of its log takes {disk.sync_ms:.0f} ms" if disk.slow else "",
        snapshot_error=encodable(snapshot_error, TEXT_LENGTH_MAX),
        stuck_queries=[encodable(each, TEXT_LENGTH_MAX) for each in dict.fromkeys(stuck_queries)],
        differs_from=(state_digest and state_digest.differs_from) or [],
        problems=[encodable(each, TEXT_LENGTH_MAX) for each in configuration.problems[:PROBLEMS_MAX]],
        reload_error=encodable(configuration.reload_error, TEXT_LENGTH_MAX),
        needs_restart=[encodable(each, TEXT_LENGTH_MAX) for each in configuration.needs_restart],
        loopback=encodable(configuration.loopback, TEXT_LENGTH_MAX),
        tls_warnings=[encodable(each, TEXT_LENGTH_MAX) for each in tls.warnings],
        expires_soon=tls.expires_soon,
    )
