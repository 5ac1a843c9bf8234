"""Prometheus metrics, read from the node's state on its loop at each scrape."""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import accumulate

from prometheus_client.core import CollectorRegistry, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from ...api.status import SourceStatus
from ...base.measures import Seconds
from ...outbox.dispatch.activation import ActivationState
from ...outbox.dispatch.explanations import oldest_due
from ...outbox.resource import FenceMode
from ...outbox.service.admission import UNDEFINED
from ...outbox.status import HealthState, ResourceStatus
from ...raft.core.events import Role
from ..assembly import VERSION, WiredNode
from ..process.logs import dropped_lines

ELSEWHERE = "(elsewhere)"
"""The Prometheus label value shared by all resources that this node does not define.

Clients can submit any resource name, so using those names would create unlimited time series.
"""
CURSORS_NAMED_MAX = 100
OTHERS = "(others)"
"""The label value shared by the cursors beyond that limit. Clients can create any number of cursors."""


class _Family(Metric):
    def add(self, value: float | Seconds, **labels: str) -> None:
        if isinstance(value, Seconds):
            for bound, count in zip((*map(repr, value.bounds), "+Inf"), accumulate(value.counts), strict=True):
                self.add_sample(f"{self.name}_bucket", {**labels, "le": bound}, count)
            self.add_sample(f"{self.name}_count", labels, sum(value.counts))
            self.add_sample(f"{self.name}_sum", labels, value.sum_s)
        else:
            self.add_sample(f"{self.name}_total" if self.type == "counter" else self.name, labels, value)


class _Scrape:
    def __init__(self) -> None:
        self._families: list[Metric] = []
        self.gauge = partial(self._family, "gauge")
        self.counter = partial(self._family, "counter")
        self.histogram = partial(self._family, "histogram")

    def _family(self, kind: str, name: str, description: str) -> _Family:
        family = _Family(f"fencepost_{name}", description, kind)
        self._families.append(family)
        return family

    def collect(self) -> list[Metric]:
        return self._families


def scrape(node: WiredNode) -> tuple[bytes, str]:
    """The body and content type of one scrape. Uses no global registry: several nodes may share a process."""
    out, registry = _Scrape(), CollectorRegistry()
    # The findings come first, because they update the health of resources and sources.
    of_node = (_node, _machine, _machine_work, _records, _peers, _disk, _elections)
    for section in (_findings, *of_node, _scopes, _commands, _resources, _sources, _effects):
        section(out, node)
    registry.register(out)
    return generate_latest(registry), CONTENT_TYPE_LATEST


def _findings(out: _Scrape, node: WiredNode) -> None:
    # Export a 0 for the causes that alerts name, so that a dashboard can tell "no finding" from "no data".
    counts = Counter[tuple[str, str, str, str]]()
    for session in node.effects.sessions():
        for cause, severity in (("stalled", "degraded"), ("disagreement", "degraded"), ("lost-effects", "attention")):
            counts["resource", session.name, cause, severity] = 0
    for each in node.health.findings() if node.effects.token else ():
        name = ELSEWHERE if each.subject == "resource" and not node.effects.has_resource(each.name) else each.name
        counts[each.subject, name, each.cause, each.severity.value] += 1
    family = out.gauge("findings", "On the leader: the findings of the health check.")
    for (subject, name, cause, severity), count in counts.items():
        family.add(count, subject=subject, name=name, cause=cause, severity=severity)


def _node(out: _Scrape, node: WiredNode) -> None:
    loop, raft = node.loop, node.raft
    out.gauge("info", "The identity of this node.").add(
        1,
        node=node.identity.node_id,
        cluster=node.identity.cluster_id,
        incarnation=str(node.identity.incarnation),
        version=VERSION,
        definitions_digest=node.settings.definitions_digest,
    )
    roles = out.gauge("role", "1 for the current role.")
    for role in Role:
        roles.add(role is raft.role, role=role.value)
    out.gauge("feature_level", "The cluster's feature level.").add(node.levels.level)
    refusals = out.counter("access_refusals", "Unknown or revoked credentials, and requests that lacked a right.")
    for code, count in node.gate.refusals.items():
        refusals.add(count, code=code)
    out.gauge("term", "The current term.").add(raft.current_term)
    out.gauge("has_leader", "1 while the node knows a leader.").add(bool(raft.leader))
    out.gauge("holds_lease", "1 while the node is the leader and its lease is valid.").add(loop.holds_lease())
    out.gauge("commit_index", "The last index known to be committed.").add(raft.commit_index)
    out.gauge("applied_index", "The last index applied to the state.").add(node.applier.last_applied)
    out.gauge("log_first_index", "The first index in the log.").add(raft.log.first_index)
    out.gauge("log_last_index", "The last index in the log.").add(raft.log.last_index)
    out.gauge("snapshot_index", "The last index in the newest snapshot, or 0.").add(raft.stored_snapshot_index)
    out.gauge("voters", "Voters in the current configuration.").add(len(raft.configuration.voters))
    out.histogram("loop_lag_seconds", "How late the timer of the node's loop fired.").add(loop.lag)
    out.gauge("loop_lag_max_seconds", "The longest loop lag since the node started.").add(loop.longest_lag_ns / 1e9)
    out.counter("log_lines_dropped", "Log lines dropped because stderr was not read in time.").add(dropped_lines())


def _machine(out: _Scrape, node: WiredNode) -> None:
    version = out.gauge("machine_version", "The cluster's version of an embedded state machine.")
    supported = out.gauge("machine_version_supported", "The version of this program's state machine.")
    held = out.gauge("machine_version_held_back", "1 for each member that holds the version back.")
    stalled = out.gauge("applying_stalled", "1 while an embedded state machine cannot apply the log.")
    abandoned = out.gauge("machine_abandoned_commands", "Proposals that were abandoned, and are not dismissed.")
    split = out.gauge("machine_split", "1 while the replicas of an embedded state machine differ without a majority.")
    if node.verdicts is not None:
        abandoned.add(node.verdicts.lookahead.record.abandoned_count)
        split.add(bool(node.verdicts.lookahead.record.split))
        status = node.verdicts.gate.status()
        version.add(status.version)
        supported.add(status.supported)
        for member in status.held_back_by:
            held.add(1, by=member)
        stalled.add(bool(node.applier.stalled))


def _machine_work(out: _Scrape, node: WiredNode) -> None:
    proposals = out.counter("machine_proposals", "Committed proposals that this node has passed, including repeats.")
    rejections = out.counter("machine_rejections", "Proposals that the state machine has rejected.")
    seconds = out.histogram("machine_apply_seconds", "Time to apply a batch of proposals, with its commit on disk.")
    reads = out.counter("machine_reads", "Reads that have reached this node's state machine.")
    interrupted = out.counter("machine_queries_interrupted", "Queries on disk that were told to end early.")
    stuck = out.gauge("machine_queries_stuck", "Queries on disk that do not end although their callers have gone.")
    sizes = out.gauge("machine_file_bytes", "The size of a SqliteMachine's `database` and of its `wal`.")
    if node.staging is None:
        return
    measures, host = node.staging.measures, node.staging.host
    proposals.add(measures.proposals)
    rejections.add(measures.rejections)
    seconds.add(measures.batches)
    reads.add(measures.reads)
    for name, count in host.query_counts().items():
        {"interrupted": interrupted, "stuck": stuck}[name].add(count)
    for name, size in host.file_bytes().items():
        sizes.add(size, file=name)


def _records(out: _Scrape, node: WiredNode) -> None:
    if node.records is None or (log := node.records.status()) is None:
        return
    out.gauge("records_first_offset", "The offset of the oldest record, or of the next in an empty Log.").add(log.first)
    out.gauge("records_last_offset", "The offset of the newest record that this node has applied.").add(log.last)
    out.gauge("records_bytes", "The size of the records' data.").add(log.size_bytes)
    out.gauge("records_full", "1 while appends are refused for lack of disk space.").add(log.is_full)
    out.gauge("cursors", "The Log's cursors, including those without series of their own.").add(log.cursor_count)
    lags, losses = Counter[str](), Counter[str]()
    for rank, (name, cursor) in enumerate(sorted(log.cursors.items(), key=lambda item: (-item[1].lost, -item[1].lag))):
        label = name if rank < CURSORS_NAMED_MAX else OTHERS
        lags[label], losses[label] = max(lags[label], cursor.lag), max(losses[label], cursor.lost)
    lag = out.gauge("cursor_lag_records", "Records after the cursor, including the lost ones.")
    lost = out.gauge("cursor_lost_records", "Records that were truncated before the cursor had passed them.")
    for label in lags:
        lag.add(lags[label], cursor=label)
        lost.add(losses[label], cursor=label)
    behind = out.gauge("delivery_lag_records", "Records that have no command yet, or an unfinished one.")
    for name, delivery in log.deliveries.items():
        behind.add(delivery.lag, delivery=name)


def _peers(out: _Scrape, node: WiredNode) -> None:
    connected = out.gauge("peer_connected", "1 while the node is connected to the peer.")
    for peer, link in node.transport.links().items():
        connected.add(link.connected, peer=peer)
    history = node.history.status()
    out.gauge("excluded", "1 if a member knows this node with another data directory.").add(bool(history.excluded))
    out.gauge("history_conflicts", "Members whose history differs from this node's.").add(len(history.conflicts))
    behind = out.gauge("peer_behind_entries", "Entries that a follower lacks, according to its leader.")
    for peer, progress in node.raft.progress.items():
        behind.add(node.raft.log.last_index - progress.match_index, peer=peer)
    tls = node.tls_status()
    expiry = out.gauge("certificate_expiry_timestamp_seconds", "When the node's certificate or an authority expires.")
    if tls.expires_s:
        expiry.add(tls.expires_s, certificate="node")
        expiry.add(tls.authority_expires_s, certificate="authority")
    clocks = node.loop.cluster_time.status()
    skew = out.gauge("clock_skew_seconds", "How far a node's clock is ahead of the majority's.")
    for peer, seconds in clocks.skew_s.items():
        skew.add(seconds, peer=peer)
    out.gauge("cluster_time_ahead_seconds", "How far cluster time is ahead of the majority.").add(clocks.ahead_s)


def _disk(out: _Scrape, node: WiredNode) -> None:
    disk = node.disk_status()
    out.gauge("disk_free_bytes", "Free space on the log's disk at the last check.").add(disk.free_bytes)
    out.gauge("disk_low", "1 while free space is below storage.low_space.").add(disk.low)
    out.gauge("disk_reserve_held", "1 while the reserve file exists.").add(disk.reserve_held)
    out.gauge("log_segments", "Segment files in the log.").add(disk.segments)
    out.counter("log_syncs", "Log records made durable.").add(disk.syncs)
    out.histogram("log_sync_seconds", "Time to write and sync a log record.").add(node.log_store.sync_times.histogram)
    out.gauge("disk_slow", "1 while a typical sync of the log takes over a tenth of a second.").add(disk.slow)
    out.counter("log_written_bytes", "Bytes written to the log.").add(disk.written_bytes)


def _elections(out: _Scrape, node: WiredNode) -> None:
    measures, elections = node.measures, node.machine.elections
    out.counter("campaigns", "Pre-votes started by this node.").add(measures.campaigns)
    out.counter("elections_begun", "Elections started by this node.").add(measures.elections_begun)
    out.counter("elections_won", "Elections won by this node.").add(measures.elections_won)
    out.counter("leaderships_lost", "Times this node lost leadership.").add(measures.leaderships_lost)
    out.counter("leader_changes", "Leader changes seen by this node.").add(measures.leader_changes)
    out.counter("transfers_begun", "Leadership transfers started by this node.").add(measures.transfers_begun)
    refused = out.counter("votes_refused", "Vote requests of this node that were refused.")
    for reason, count in node.raft.votes_refused.items():
        refused.add(count, reason=reason)
    out.gauge("leading_seconds", "How long this node has been the leader, or 0.").add(measures.leading_s)
    out.histogram("leadership_seconds", "Duration of this node's past leaderships.").add(measures.leaderships)
    lease = out.gauge("lease_left_seconds", "Time left on the lease: now, and the least in the latest leadership.")
    for when, left_ns in (("now", node.raft.lease_left(node.loop.now())), ("least", measures.least_lease_left_ns)):
        if left_ns is not None:
            lease.add(left_ns / 1e9, when=when)
    unapplied = measures.unapplied_at_election
    out.gauge("election_unapplied_entries", "Unapplied entries when this node was last elected.").add(unapplied)
    last = elections[-1].election if elections else None
    stages = out.gauge("last_election_stage_seconds", "Duration of each stage of the last leader change.")
    for stage in last.stages if last else ():
        stages.add(stage.seconds, stage=stage.stage)
    out.gauge("last_election_term", "The term of the last leader change.").add(last.token.term if last else 0)


def _scopes(out: _Scrape, node: WiredNode) -> None:
    keeper, state = node.leases, node.lease_machine.state
    out.gauge("scopes_held", "Scopes that have a holder.").add(len(state.holders))
    out.gauge("scope_waiters", "Contenders queued for a scope.").add(state.waiters)
    out.gauge("scope_watchers", "Watches waiting for a scope to change.").add(keeper.watchers.count)
    out.histogram("lease_renewal_margin_seconds", "Time left on a scope's lease at its renewal.").add(keeper.margins)
    events = out.counter("lease_events", "What happened to leases of scopes while this node led.")
    for event, count in keeper.counts.items():
        events.add(count, event=event)


def _commands(out: _Scrape, node: WiredNode) -> None:
    machine, service, retention = node.machine, node.submissions, node.machine.retention

    def label(resource: str) -> str:
        return resource if node.effects.has_resource(resource) else ELSEWHERE

    def add_totals(family: _Family, by: str, counts: Iterable[tuple[tuple[str, object], int]]) -> None:
        totals: Counter[tuple[str, str]] = Counter()
        for (resource, kind), count in counts:
            totals[label(resource), str(kind)] += count
        for (resource, name), total in totals.items():
            family.add(total, resource=resource, **{by: name})

    out.counter("submissions", "Commands applied under a new id.").add(node.command_counts.submitted)
    out.counter("submissions_replayed", "Repeated submissions answered from the first.").add(service.replayed)
    out.counter("submissions_reused", "Submissions refused because another command has the id.").add(service.reused)
    states = out.gauge("commands", "Commands in each state.")
    ended = out.counter("commands_ended", "Commands that ended or went in doubt; again after a redrive or resolve.")
    for family, counts in ((states, machine.counts), (ended, node.command_counts.ended)):
        add_totals(family, "state", (((name, state), n) for name in counts for state, n in counts[name].items()))
    decisions = out.counter("decisions", "Commands changed by an operator request or their deadline.")
    add_totals(decisions, "decision", node.command_counts.decisions.items())
    out.gauge("commands_remembered", "Commands in the state, including finished ones.").add(len(machine.commands))
    out.counter("commands_forgotten", "Finished commands removed by retention.").add(machine.forgotten)
    out.gauge("done_watermark", "Every command up to this index has finished.").add(machine.done_watermark)
    out.gauge("retention_seconds", "How long finished commands are kept; 0 is no limit.").add(
        retention.age_limit_ns / 1e9
    )
    out.gauge("retention_commands", "How many finished commands are kept; 0 is no limit.").add(retention.ended_max)
    ages_ns: Counter[str] = Counter()
    now_ns = node.clock.time_ns()
    for resource in machine.pending:
        first = oldest_due(machine, resource, now_ns)
        age_ns = 0 if first is None else now_ns - max(first.submitted_ns, first.not_before_ns)
        ages_ns[label(resource)] = max(ages_ns[label(resource)], age_ns)
    oldest = out.gauge("oldest_pending_seconds", "How long the oldest command without an outcome has been due.")
    for resource, age_ns in ages_ns.items():
        oldest.add(age_ns / 1e9, resource=resource)


def _health(out: _Scrape, subject: str, statuses: Mapping[str, ResourceStatus | SourceStatus]) -> None:
    states = out.gauge(f"{subject}_health", f"On the leader: 1 for the {subject}'s health.")
    stale = out.gauge(f"{subject}_health_stale", "On the leader: 1 if no call has confirmed the health for a minute.")
    errors = out.gauge(f"{subject}_error_ratio", "On the leader: the share of errors in the last minute.")
    for name, status in statuses.items():
        if health := status.health:
            for state in HealthState:
                states.add(health.state is state, state=state.value, **{subject: name})
            stale.add(health.stale, **{subject: name})
            errors.add(health.error_rate, **{subject: name})


def _scheduled(out: _Scrape, subject: str, unit: str, statuses: Mapping[str, ResourceStatus | SourceStatus]) -> None:
    counts = out.gauge(f"{subject}_scheduled_{unit}", f"The {subject}'s {unit} that are not due yet.")
    times = out.gauge(f"{subject}_next_due_timestamp_seconds", f"When the first of the scheduled {unit} is due.")
    for name, status in statuses.items():
        if status.scheduled is not None:
            counts.add(status.scheduled, **{subject: name})
        if status.next_due_ns:
            times.add(status.next_due_ns / 1e9, **{subject: name})


def _resources(out: _Scrape, node: WiredNode) -> None:
    activation = out.gauge("resource_activation", "1 for the resource's activation state on this node.")
    guarantee = out.gauge("resource_guarantee", "1 for the resource's current guarantee.")
    modes = out.gauge("fence_mode", "1 for the mode that the resource applies to writes without a token.")
    unfenced = out.counter("unfenced", "Rows or requests applied without a token, as last read from the resource.")
    would_reject = out.counter("would_reject", "Applied writes that enforce mode would have refused.")
    blocked = out.gauge("blocked_lanes", "Lanes blocked by their first command.")
    in_flight = out.gauge("resource_in_flight", "Attempts that are running or not yet recorded.")
    paused = out.gauge("resource_paused", "1 while an operator has paused the resource.")
    used = out.gauge("resource_backlog_ratio", "The highest share of a limit on unfinished commands that is in use.")
    size = out.gauge("resource_backlog_bytes", "Payload bytes of the unfinished commands.")
    full = out.counter("submissions_over_limit", "Submissions refused as BUSY because their resource was at a limit.")
    full.add(node.submissions.admission.refused[UNDEFINED], resource=ELSEWHERE)
    statuses = node.effects.status()
    _health(out, "resource", statuses)
    _scheduled(out, "resource", "commands", statuses)
    for name, status in statuses.items():
        paused.add(status.pause is not None, resource=name)
        if backlog := status.backlog:
            used.add(backlog.used, resource=name)
            size.add(backlog.payload_bytes + backlog.scheduled_bytes, resource=name)
        full.add(node.submissions.admission.refused[name], resource=name)
        for state in ActivationState:
            activation.add(status.activation == state.value, resource=name, state=state.value)
        guarantee.add(1, resource=name, kind=status.kind, guarantee=status.guarantee)
        if (report := status.fence_mode) is not None:
            for mode in FenceMode:
                modes.add(report.mode == mode.value, resource=name, mode=mode.value)
            unfenced.add(report.unfenced, resource=name)
            would_reject.add(report.would_reject, resource=name)
        if status.blocked_lanes:
            blocked.add(status.blocked_lanes.count, resource=name)
        in_flight.add(status.in_flight, resource=name)


def _sources(out: _Scrape, node: WiredNode) -> None:
    relayed = out.counter("source_relayed", "Rows that this node has committed to the log.")
    backlog = out.gauge("source_backlog_rows", "Rows in the outbox table, as the leader last counted.")
    oldest = out.gauge("source_oldest_seconds", "How long the oldest row in the outbox table has been due.")
    refused = out.gauge("source_refused_rows", "Rows in the outbox table that have an error.")
    up = out.gauge("source_up", "On the leader: 1 while it can relay the source.")
    statuses = node.sources.status()
    _health(out, "source", statuses)
    _scheduled(out, "source", "rows", statuses)
    for name, status in statuses.items():
        if status.state != "follower":
            up.add(status.state == "active", source=name)
        relayed.add(status.relayed, source=name)
        for family, value in ((backlog, status.backlog), (oldest, status.oldest_s), (refused, status.refused)):
            if value is not None:
                family.add(value, source=name)


def _effects(out: _Scrape, node: WiredNode) -> None:
    refusals = out.counter("stale_refusals", "Times a resource refused this node's token.")
    for name, count in node.effects.stale_refusals.items():
        refusals.add(count, resource=name)
    stages = out.gauge("resource_activation_seconds", "Time that the last activation spent in each state.")
    attempts = out.counter("attempts", "Attempts made.")
    retries = out.counter("retries", "Attempts after a command's first.")
    duplicates = out.counter("duplicates", "Attempts that the resource had already applied.")
    outcomes = out.counter("attempt_outcomes", "Attempts by outcome.")
    durations = out.histogram("effect_seconds", "Duration of resource calls; one call may carry many attempts.")
    for name, measures in node.effects.measures.items():
        for state, seconds in measures.stage_seconds.items():
            stages.add(seconds, resource=name, state=state.value)
        attempts.add(measures.attempts, resource=name)
        retries.add(measures.retries, resource=name)
        duplicates.add(measures.replayed, resource=name)
        for status, count in measures.outcomes.items():
            outcomes.add(count, resource=name, outcome=status.name.lower().replace("_", "-"))
        durations.add(measures.seconds, resource=name)
