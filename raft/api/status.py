"""A node's status. A field has a default if some versions do not send it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import UNSET, Struct, UnsetType, field

from ..principal import READ, Principal
from .cluster import Election
from .health import Health, Pause
from .method import Consistency, Query, QueryReply, Token, View, method
from .resources import Mode


class SnapshotProgress(Struct):
    last_index: int
    size_bytes: int
    received_bytes: int


class Peer(Struct):
    """The link to another node. Only a leader reports the last three fields."""

    connected: bool
    client_address: str
    dropped: int
    queued_bytes: int
    last_error: str
    match_index: int | UnsetType = UNSET
    replicating: bool | UnsetType = UNSET
    snapshot: SnapshotProgress | UnsetType | None = UNSET


class BlockedLane(Struct):
    """A blocked lane, the command that blocks it, and the number of commands waiting after that command."""

    lane: str
    reason: str
    id: str
    effect: str
    attempt: int
    error: str
    waiting: int


class BlockedLanes(Struct):
    count: int
    lanes: list[BlockedLane]


class BacklogStatus(Struct, kw_only=True):
    """A resource's unfinished commands. Commands scheduled for later are counted separately, with the same limits.

    `used` is the largest fraction of any limit that is in use. At 0.75 `warning` is set, and at 1 new commands are
    refused as BUSY.
    """

    commands: int
    payload_bytes: int
    scheduled: int
    scheduled_bytes: int
    max_commands: int
    max_bytes: int
    used: float
    warning: bool


class ResourceStatus(Struct, kw_only=True):
    kind: str
    guarantee: str
    guarantee_reason: str
    effects: list[str] | UnsetType = UNSET
    missing_effects: list[str] | UnsetType = UNSET
    """The resource's effects for which its workers have no handler. Only the leader reports this field."""
    activation: str
    required: bool
    token: Token | None
    pending: int
    """All unfinished commands, including the `scheduled` ones."""
    scheduled: int = 0
    """The commands whose not-before time is still ahead. The first of them is due at `next_due_ns`."""
    next_due_ns: int | None = None
    backlog: BacklogStatus | None = None
    in_flight: int
    blocked_lanes: BlockedLanes | UnsetType = UNSET
    dead: int
    in_doubt: int
    stale_refusals: int
    fence_mode: Mode | None
    last_error: str
    health: Health | None = None
    """Only the leader measures a resource's health. Other nodes report None."""
    pause: Pause | None = None
    reloading: bool = False
    """Whether the resource is being drained or activated because its definition or secret has changed."""
    states: dict[str, int] | None = None
    """The number of remembered commands in each state."""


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


class Disk(Struct):
    """The log's disk. `sync_ms` is the typical time of the last few syncs, and is null for nodes before 0.4.0."""

    free_bytes: int
    low: bool
    reserve_held: bool
    syncs: int
    written_bytes: int
    segments: int
    sync_ms: float | None = None
    slow: bool = False


class Clocks(Struct):
    """How far the members' clocks disagree.

    `skew_s` is each member's clock minus the majority's time, and `skewed` lists the members whose skew exceeds the
    limit. `ahead_s` is how far cluster time is ahead of the majority's time.
    """

    skew_s: dict[str, float]
    skewed: list[str]
    ahead_s: float


class Outbox(Struct):
    """How many commands are remembered, and for how long."""

    operations: int
    forgotten: int
    retention_ns: int
    retention_count: int
    done_watermark: int
    forgotten_ids_ns: int
    cluster_time_ns: int


class StateDigest(Struct):
    """The latest point at which this node compared its state with the others'."""

    index: int
    digests: dict[str, str]
    agreed_index: int
    differences: int


class LastLeader(Struct):
    node: str
    heard_s_ago: float


class RetentionWanted(Struct):
    window_ns: int
    ended_max: int


class Timing(Struct):
    heartbeat_ns: int
    election_timeout_ns: int


class ConfigurationStatus(Struct):
    """Problems with a node's configuration.

    It lists faults in the running definitions, the settings in the file that the last reload did not apply, and the
    error if the last reload was refused.
    """

    problems: list[str] = []
    needs_restart: list[str] = []
    reload_error: str = ""


class HistoryStatus(Struct):
    """The founding, backup or forced recovery that a node's data comes from, if it is known.

    `excluded` says why the node takes no part in the cluster, and is empty if it does. `conflicts` names the members
    whose history differs from this node's, each with the reason.
    """

    origin: str = ""
    excluded: str = ""
    conflicts: dict[str, str] = {}


class Check(Struct):
    """One condition of readiness."""

    ok: bool
    detail: str


def resource_check(activation: str, last_error: str, *, required: bool, leads: bool) -> Check:
    """A leader is not ready until every required resource is active."""
    detail = f"{activation}: {last_error}" if last_error else activation
    return Check(activation == "active" or not (required and leads), detail if required else f"{detail} (not required)")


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
    first_index: int
    snapshot_index: int
    snapshot_error: str = ""
    peers: dict[str, Peer]
    tls: Tls = field(default_factory=Tls)
    disk: Disk
    clock: Clocks | None = None
    resources: dict[str, ResourceStatus]
    sources: dict[str, SourceStatus] = field(default_factory=dict)
    undefined: dict[str, int]
    readiness: dict[str, Check] = field(default_factory=dict)
    last_election: Election | None
    longest_loop_lag_ms: float
    state_digest: StateDigest | None
    outbox: Outbox
    uptime_s: float
    pid: int


@method("status", READ, Consistency.STALE, while_cut_off=True)
class GetStatus(Query[Status]):
    """Show one node's status. With `probe`, a caller that may not read the status still gets the fields that it needs
    to find the leader."""

    probe: bool = False

    def view_for(self, principal: Principal) -> View | None:
        return _probe_view if self.probe else None


def _probe_view(status: dict[str, Any]) -> dict[str, Any]:
    shown = ("node_id", "role", "term", "leader", "last_leader", "leader_client_address", "confirmed")
    peers = {node: {"client_address": peer["client_address"]} for node, peer in status["peers"].items()}
    return {name: status[name] for name in shown} | {"peers": peers}
