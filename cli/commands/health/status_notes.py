"""What ``status`` reports in and under its table: notes on nodes, lanes and sources, and warnings."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ....api.cluster import Election
from ....api.findings import best_informed, halts_of
from ....api.method import to_wire
from ....api.status import MachineVersion, SourceStatus, Status
from ....base.values import suggested
from ....outbox.health.nodes import span_text
from ....outbox.status import BlockedLane, Finding, ResourceStatus
from ...output import Column, Renderer
from .cluster_view import ClusterView

_REASONS = {
    "in-doubt": "is in doubt",
    "dead": "is a dead letter",
    "unknown-effect": "has effect {effect!r}, which the leader does not define",
    "unusable": "has effect {effect!r}, which is unusable",
    "expired": "is past its deadline",
    "retrying": "is being retried after attempt {attempt}",
}
_ERROR_LENGTH_MAX = 200

_IN_TABLE = ("configuration", "snapshot-failed", "reload-refused", "needs-restart", "diverged")
"""The findings about nodes that their rows show. The others are shown as warnings."""
_WITH_REMEDY = ("history", "clock-skew", "silent", "restarting", "diverged", "snapshot-failed", "loopback")
"""The findings whose message leaves open what to do. ``check health`` gives the remedies of all."""


def _text_of(finding: Finding) -> str:
    return f"{finding.message}; {finding.remedy}" if finding.cause in _WITH_REMEDY else finding.message


def node_notes(status: Status, findings: Sequence[Finding]) -> Iterator[str]:
    if status.history.excluded:
        yield "excluded: it does not vote or lead"
    if status.history.awaited:
        yield f"first election waits for {', '.join(status.history.awaited)}"
    if status.stalled:
        yield f"stalled: {status.stalled}"
    if is_halted := bool(halts_of(status)):
        yield "halted"
    if status.is_held:
        yield "held"
    if not (is_halted or status.is_held):  # Either would be the error of every resource.
        yield from (f"{name}: {each.last_error}" for name, each in status.resources.items() if each.last_error)
    own = (each for each in findings if (each.subject, each.name) == ("node", status.node_id))
    yield from (_text_of(each) for each in own if each.cause in _IN_TABLE)
    yield from (f"{name}: not defined here, and {count} waiting for it" for name, count in status.undefined.items())
    for peer, link in status.peers.items():
        if snapshot := link.snapshot:
            share = snapshot.received_bytes * 100 // max(snapshot.size_bytes, 1)
            yield f"{peer} is being sent a snapshot of {snapshot.size_bytes:,} bytes: {share}%"
    if status.transfer_to:
        yield f"transferring leadership to {status.transfer_to}"


def member_lines(status: Status) -> Iterator[str]:
    if status.joint:
        yield f"a membership change is in progress: from {' '.join(status.outgoing)} to {' '.join(status.voters)}"
    if status.learners:
        yield f"learners, which do not vote: {' '.join(status.learners)}"


def endpoint_lines(view: ClusterView) -> Iterator[str]:
    """Endpoints that are only incomplete may be so on purpose, so the advice comes with one that is left over."""
    if left_over := [each.address for each in view.nodes if each.left_over]:
        others = [each.label for each in view.nodes if each.status and not each.listed]
        add = f"; add {', '.join(others)}" if others else ""
        yield f"endpoints: remove {', '.join(left_over)}, which no member has{add}"


def size_text(size: int | None) -> str | None:
    if size is None:
        return None
    shift, unit = next((each for each in ((30, "GiB"), (20, "MiB")) if size >> each[0]), (10, "KiB"))
    return f"{size / (1 << shift):.1f}{unit}"


def machine_of(nodes: Sequence[Status]) -> MachineVersion | None:
    """The leader may lack the machine."""
    knowing = [each for each in nodes if each.machine]
    return best_informed(knowing).machine if knowing else None


def machine_lines(nodes: Sequence[Status]) -> Iterator[str]:
    if (machine := machine_of(nodes)) is None or machine.newest == 1:
        return
    line = f"machine version {machine.version}"
    if reasons := [f"{node} {reason}" for node, reason in machine.held_back_by.items()]:
        line += f"; version {machine.newest} is held back: {', '.join(reasons)}"
    yield line


def stages_text(election: Election) -> str:
    return ", ".join(f"{each.stage} {each.seconds:.3f} s" for each in election.stages)


def _blocked(resources: Mapping[str, ResourceStatus]) -> tuple[int, list[tuple[str, BlockedLane]]]:
    """The total number of blocked lanes on a node, and the blocked lanes that its status lists by name."""
    found = {name: each.blocked_lanes for name, each in resources.items() if each.blocked_lanes}
    lanes = [(name, lane) for name, each in found.items() for lane in each.lanes]
    return sum(each.count for each in found.values()), lanes


def blocked_lanes(resources: Mapping[str, ResourceStatus]) -> dict[str, Any]:
    count, lanes = _blocked(resources)
    return {"count": count, "lanes": [{"resource": name, **to_wire(lane)} for name, lane in lanes]}


def blocked_lane_lines(resources: Mapping[str, ResourceStatus]) -> Iterator[str]:
    count, lanes = _blocked(resources)
    if count:
        yield f"blocked lanes: {count:,}"
    for name, lane in lanes:
        reason = _REASONS.get(lane.reason, "is {reason}").format_map(to_wire(lane))
        error = f": {lane.error[:_ERROR_LENGTH_MAX]!r}" if lane.error else ""
        yield f"  {name} lane {lane.lane!r}, {lane.waiting:,} waiting: {lane.id} {reason}{error}"
        if step := _next_step(lane):
            yield f"    {step}"
    if (more := count - len(lanes)) > 0:
        yield f"  and {more:,} more"


def _next_step(lane: BlockedLane) -> str:
    if lane.reason == "in-doubt":
        return f"check the resource, then resolve it:  {suggested('command show', lane.id, '--history')}"
    if lane.reason == "dead" and lane.cancel_requested:
        return f"its cancellation was requested, so give it up:  {suggested('command discard', lane.id)}"
    if lane.invalid:
        return f"it can never run, so give it up:  {suggested('command discard', lane.id)}"
    if lane.reason == "dead":
        return f"discard it, or fix the cause and run:  {suggested('command redrive', lane.id)}"
    if lane.reason in ("held", "unusable"):
        return f"see what it waits for:  {suggested('command show', lane.id)}"
    if lane.reason == "unknown-effect":
        return f"define the effect, or run:  {suggested('command cancel', lane.id)}"
    return ""


def tls_lines(nodes: Sequence[Status], render: Renderer) -> Iterator[str]:
    expiries = [(each.tls.expires_s, each.node_id) for each in nodes]
    expiries += [(each.tls.authority_expires_s, f"an authority of {each.node_id}") for each in nodes]
    if expiries := [each for each in expiries if each[0]]:
        expires_s, first = min(expiries, key=lambda each: each[0])
        lax = ", ".join(each.node_id for each in nodes if each.tls.mode != "required")
        plain = sum(each.tls.plain_connections or 0 for each in nodes)
        mode = f"not required by {lax}; plain connections to nodes with TLS: {plain}" if lax else "required"
        yield f"TLS: {mode}; next certificate expiry: {first}, {render.time(expires_s * 10**9)}"


def _scheduled_text(status: ResourceStatus | SourceStatus, render: Renderer) -> str:
    return f"{status.scheduled:,} scheduled, the next is due {render.time(status.next_due_ns)}"


def scheduled_lines(resources: Mapping[str, ResourceStatus], render: Renderer) -> Iterator[str]:
    return (f"resource {name}: {_scheduled_text(each, render)}" for name, each in resources.items() if each.scheduled)


def pending_column(render: Renderer) -> Column:
    """A table shows the scheduled commands apart. In TSV, which scripts read, the column stays their plain sum."""

    def read(row: Mapping[str, Any]) -> Any:
        pending, scheduled = row["pending"], row["scheduled"]
        return f"{pending - scheduled} + {scheduled} scheduled" if scheduled and render.format == "table" else pending

    return Column("pending", read)


def source_lines(sources: Mapping[str, SourceStatus], render: Renderer) -> Iterator[str]:
    for name, each in sources.items():
        line = f"source {name}: {'no leader reports it' if each.state == 'follower' else each.state}"
        if each.backlog is not None:
            line += f", backlog {each.backlog:,}, oldest {span_text(each.oldest_s or 0)}, refused {each.refused:,}"
        if each.scheduled:
            line += f", {_scheduled_text(each, render)}"
        yield line if each.health else f"{line}: {each.last_error}".removesuffix(": ")
        for row in each.refused_rows:
            yield f"  row {row.id}, lane {row.lane!r}: {row.error[:_ERROR_LENGTH_MAX]!r}"
        # If the source reports its health, the health note already includes this advice.
        if each.refused and not each.health:
            yield "  in fencepost_outbox, correct each row and set its error to NULL, or delete it"


def warnings(view: ClusterView) -> Iterator[str]:
    if not (nodes := view.statuses):
        return
    shown = {each.node_id for each in nodes}
    for finding in view.findings():
        if finding.subject == "node" and finding.cause not in _IN_TABLE:
            yield _text_of(finding)
        elif finding.subject == "node" and finding.name not in shown:
            yield f"{finding.name}: {_text_of(finding)}"
    for each in nodes:
        for name, resource in each.resources.items():
            if missing := resource.missing_effects:
                yield f"the service of resource {name} lacks these effects, whose commands wait: {', '.join(missing)}"
            if resource.warning:
                yield f"resource {name}: {resource.warning}"
    newest = best_informed(nodes)
    yield from guarantee_warnings(newest)
    yield from backlog_warnings(newest)
    if ahead_s := newest.clock and newest.clock.ahead_s:
        yield f"clock skew: cluster time is {span_text(ahead_s)} ahead of the nodes' clocks, and never goes back"


def guarantee_warnings(status: Status) -> Iterator[str]:
    for name, each in status.resources.items():
        if reason := each.guarantee_reason:
            yield f"the guarantee of resource {name} is {each.guarantee}: {reason}"


def backlog_warnings(status: Status) -> Iterator[str]:
    for name, each in status.resources.items():
        if (backlog := each.backlog) and backlog.warning:
            refused = "are" if backlog.used >= 1 else "will be"
            yield (
                f"the backlog of resource {name} is at {int(backlog.used * 100)}% of its limit ({each.pending:,} "
                f"commands, {backlog.payload_bytes + backlog.scheduled_bytes:,} bytes), at which new commands "
                f"{refused} refused; find out why they wait, or raise max_pending or max_pending_size"
            )
