"""A node's status. A field has a default if some versions do not send it."""

from collections.abc import Sequence
from typing import Any

from msgspec import UNSET, Struct, UnsetType, field

from ..base.principal import READ, Principal
from ..base.settings import format_duration
from ..outbox.status import Finding, Health, ResourceStatus
from ..raft.reports import Clocks, Consistency
from .cluster import Election
from .method import Query, QueryReply, View, method


class SnapshotProgress(Struct):
    last_index: int
    size_bytes: int
    received_bytes: int


class Peer(Struct):
    """The link to another node. Only a leader reports the last four fields."""

    connected: bool
    client_address: str
    dropped: int
    queued_bytes: int
    last_error: str
    match_index: int | UnsetType = UNSET
    replicating: bool | UnsetType = UNSET
    snapshot: SnapshotProgress | UnsetType | None = UNSET
    last_contact_s: float | UnsetType | None = UNSET


class RefusedRow(Struct):
    id: int
    operation_id: str
    resource: str
    lane: str
    error: str


class SourceStatus(Struct):
    """`backlog` counts all rows of the table, including the `scheduled` ones, which are not due yet."""

    kind: str
    state: str
    backlog: int | None
    oldest_s: float | None
    refused: int | None
    refused_rows: list[RefusedRow]
    relayed: int
    last_error: str
    health: Health | None = None
    scheduled: int | None = None
    next_due_ns: int | None = None


class Tls(Struct, omit_defaults=True):
    """The node's TLS status. `mode` is off, optional or required. If it is off, only `mode` and `warnings` are sent."""

    mode: str = ""
    serial: str = ""
    expires_s: int = 0
    authorities: Sequence[str] = ()
    authority_expires_s: int = 0
    plain_connections: int | None = None
    warnings: Sequence[str] = ()
    expires_soon: bool = False
    """Whether the renewal of a certificate is overdue."""


class Disk(Struct):
    """The log's disk. `sync_ms` is the typical time of the last few syncs.

    `shortage` says what room a machine on disk lacks for a copy of its state.
    """

    free_bytes: int
    low: bool
    reserve_held: bool
    syncs: int
    written_bytes: int
    segments: int
    sync_ms: float | None = None
    slow: bool = False
    shortage: str = ""


class Outbox(Struct):
    """How many commands are remembered, and for how long."""

    operations: int
    forgotten: int
    retention_ns: int
    retention_count: int
    done_watermark: int
    forgotten_ids_ns: int
    cluster_time_ns: int
    reuse_after_ns: int = 0


class StateDigest(Struct):
    """The latest point at which this node compared its state with the others'.

    `differences` counts all that it has seen since it started. `differs_from` names the members that differ now.
    """

    index: int
    digests: dict[str, str]
    agreed_index: int
    differences: int
    differs_from: list[str] | None = None


class LastLeader(Struct):
    node: str
    heard_s_ago: float


class RetentionWanted(Struct):
    window_ns: int
    ended_max: int
    reuse_after_ns: int = 0


def retention_text(window_ns: int, ended_max: int, reuse_after_ns: int) -> str:
    window = [format_duration(window_ns)] if window_ns else []
    limits = " or ".join([*window, *([f"{ended_max:,} finished commands"] if ended_max else [])]) or "unlimited"
    age = "once they are forgotten" if reuse_after_ns == 1 else f"after {format_duration(reuse_after_ns)}"
    return f"{limits}; ids are new again {age}" if reuse_after_ns else limits


class Timing(Struct):
    heartbeat_ns: int
    election_timeout_ns: int


class ConfigurationStatus(Struct):
    """Problems with a node's configuration.

    It lists faults in the running definitions, the settings in the file that the last reload did not apply, and the
    error if the last reload was refused. `loopback` has the cause and the remedy if the peer port listens only on
    loopback, although other members are on other machines. `giving_up` is a digest of each resource's `max_attempts`
    and `on_dead`, whose defaults `definitions_digest` does not tell from 10 and "continue".
    """

    problems: list[str] = []
    needs_restart: list[str] = []
    reload_error: str = ""
    loopback: str = ""
    giving_up: str = ""


class HistoryStatus(Struct):
    """The founding, backup or forced recovery that a node's data comes from, if it is known.

    `excluded` says why the node takes no part in the cluster, and is empty if it does. `conflicts` names the members
    whose history differs from this node's, and the nodes of a second cluster that dial it, each with the reason.
    `awaited` names the voters that a new cluster's first election waits for.
    """

    origin: str = ""
    excluded: str = ""
    conflicts: dict[str, str] = {}
    awaited: list[str] = []


class MachineVersion(Struct):
    """The versions of an application's state machine: the cluster's, this node's program's, and the newest member's.

    While `newest` is above `version`, `held_back_by` names the members that keep it from rising, each with the reason.
    `needs_cluster_upgrade` is false: no version depends on a feature level.
    """

    version: int
    supported: int
    newest: int
    held_back_by: dict[str, str] = {}
    needs_cluster_upgrade: bool = False


class CursorStatus(Struct):
    """`lag` counts the records after the cursor's `offset`, and `lost` those of them that are truncated.

    If the cursor's consumer follows only `stream`, both count only that stream's records. A `restored` cursor waits for
    `cursor.confirm`.
    """

    offset: int
    lag: int
    lost: int = 0
    restored: bool = False
    stream: str = ""


class DeliveryStatus(Struct):
    """The records up to `offset` have become commands. `lag` counts the later records, and the `unfinished` commands.

    `resource` and `effect` are empty if this node does not declare the delivery. A `restored` delivery waits for
    `delivery.confirm`.
    """

    offset: int
    lag: int
    unfinished: int = 0
    resource: str = ""
    effect: str = ""
    restored: bool = False


class LogStatus(Struct):
    """The log has the offsets `first` to `last`, and `size_bytes` of data. If it `is_full`, appends are refused.

    `cursors` has at most 1,000 of the `cursor_count` cursors: first those with lost records, then by their lag.
    """

    first: int
    last: int
    size_bytes: int
    cursors: dict[str, CursorStatus] = {}
    cursor_count: int = 0
    deliveries: dict[str, DeliveryStatus] = {}
    is_full: bool = False


class Check(Struct):
    """One condition of readiness."""

    ok: bool
    detail: str


def resource_check(activation: str, last_error: str, *, required: bool, leads: bool) -> Check:
    """A leader is not ready until every required resource is active."""
    detail = f"{activation}: {last_error}" if last_error else activation
    return Check(activation == "active" or not (required and leads), detail if required else f"{detail} (not required)")


class Priority(Struct):
    """A member's `node.priority`.

    If it is above the leader's, the leader says in `waits_because` why it still leads.
    """

    priority: int
    waits_because: str = ""


class Status(QueryReply, kw_only=True):
    """One node's view of the cluster.

    `leader` is empty if the node knows no leader. `confirmed` means that the node holds the leader's lease. `undefined`
    counts the commands that wait for a resource that this node does not define.
    """

    node_id: str
    cluster_id: str
    incarnation: int
    version: str
    supported_level: int = 1
    boot: int
    definitions_digest: str
    configuration: ConfigurationStatus = field(default_factory=ConfigurationStatus)
    history: HistoryStatus = field(default_factory=HistoryStatus)
    state_machine: bool | None = None
    """Whether the node runs with an application's state machine."""
    machine: MachineVersion | None = None
    log: LogStatus | None = None
    """The records of a cluster whose state machine is a `Log`, as far as this node has applied them."""
    stalled: str = ""
    """Why the node applies no entries; empty if it does."""
    stuck_queries: list[str] = field(default_factory=list)
    """The function and line of each query that does not end although its caller has gone."""
    retention_wanted: RetentionWanted
    timing: Timing
    role: str
    term: int
    leader: str
    last_leader: LastLeader | None
    leader_client_address: str
    confirmed: bool
    commit_index: int
    last_index: int
    applied_index: int
    feature_level: int = 1
    writes: int
    voters: list[str]
    outgoing: list[str]
    learners: list[str]
    joint: bool
    transfer_to: str
    priorities: dict[str, Priority] = field(default_factory=dict)
    """The members that have a priority, as far as this node knows."""
    first_index: int
    snapshot_index: int
    snapshot_error: str = ""
    peers: dict[str, Peer]
    tls: Tls = field(default_factory=Tls)
    disk: Disk
    data_bytes: int | None = None
    """The size of the log, snapshots, archive and a SqliteMachine's files. Null for a probe."""
    clock: Clocks | None = None
    resources: dict[str, ResourceStatus]
    sources: dict[str, SourceStatus] = field(default_factory=dict)
    undefined: dict[str, int]
    findings: list[Finding] | None = None
    """What is wrong, the most severe first. Only the leader's list is complete."""
    readiness: dict[str, Check] = field(default_factory=dict)
    last_election: Election | None
    longest_loop_lag_ms: float
    state_digest: StateDigest | None
    outbox: Outbox
    uptime_s: float
    pid: int

    @property
    def is_held(self) -> bool:
        """Whether the cluster executes nothing until it is released."""
        return any(each.cause == "held" and each.subject == "cluster" for each in self.findings or ())


@method("status", READ, Consistency.STALE, while_cut_off=True)
class GetStatus(Query[Status]):
    """Show one node's status. With `probe`, a caller that may not read the status still gets the fields that it needs
    to find the leader. The status of a log has the named `cursors`, however many others lag more."""

    probe: bool = False
    cursors: Sequence[str] = ()

    def view_for(self, principal: Principal) -> View | None:
        return _probe_view if self.probe else None


def _probe_view(status: dict[str, Any]) -> dict[str, Any]:
    shown = ("node_id", "role", "term", "leader", "last_leader", "leader_client_address", "confirmed")
    peers = {node: {"client_address": peer["client_address"]} for node, peer in status["peers"].items()}
    history = {"history": {"awaited": awaited}} if (awaited := status["history"]["awaited"]) else {}
    return {name: status[name] for name in shown} | {"peers": peers} | history
