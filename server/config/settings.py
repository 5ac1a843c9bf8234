"""A node's configuration, as frozen dataclasses.

Each field declares its key, unit, default and help. :mod:`.file` loads them from flags, the environment and TOML.
Durations are in nanoseconds and sizes in bytes.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from ...base import values
from ...base.settings import ADDRESS, BOOL, DURATION, NAME, PATH, PAUSE, choice, count, setting, size
from ...base.units import SECOND
from ...outbox.dispatch.calls.timeouts import DRAIN_TIMEOUT_NS
from ...outbox.service.command_log import Lines
from ...outbox.state.codec import Retention
from ...outbox.status import STALL_AFTER_NS
from ...raft.core.level import SUPPORTED_LEVEL
from ...resources.common.registration import ResourceSettings
from ...sources.settings import SourceSettings
from .deliveries import DeliverySettings


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfiguration:
    id: str = setting("id", NAME, "the cluster's id, the same on every node; `fencepost cluster init` makes one")
    join: bool = setting(
        "join",
        BOOL,
        "wait to be added to an existing cluster; read only while the data directory is empty",
        default=False,
    )
    bootstrap: bool = setting(
        "bootstrap",
        BOOL,
        "found the cluster if the data directory is empty; if false, only `fencepost node init` does that",
        default=True,
    )
    incarnation: int = setting(
        "incarnation",
        count(1, 2**63 - 1),
        "written by `fencepost member config` after a restore; read only while the data directory is empty",
        default=1,
    )
    initial_level: int = setting(
        "initial_level",
        count(0, SUPPORTED_LEVEL),
        "a new cluster's feature level, read at its first election, and never below that of the previous release; "
        "0 for the highest that its nodes support",
        default=0,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSection:
    id: str = setting("id", NAME, "this node's id, unique in the cluster")
    data_dir: Path = setting("data_dir", PATH, "directory for the log and snapshots")
    peer: str = setting("peer", ADDRESS, "host:port on which the other nodes reach this one")
    advertise: str = setting(
        "advertise",
        ADDRESS,
        "host:port that the other nodes dial, if `peer` is a wildcard or behind NAT",
        default="",
    )
    client: str = setting("client", ADDRESS, "host:port on which clients reach this node")
    http: str = setting(
        "http", ADDRESS, "host:port for the HTTP API, status page, probes and metrics; disabled if unset", default=""
    )
    listen_beyond_loopback: bool = setting(
        "listen_beyond_loopback",
        BOOL,
        "if this machine maps the name in `peer`, `client` or `http` to loopback, listen for other machines too: on "
        "every address with TLS, and with `insecure` on those from which it reaches its peers",
        default=False,
    )
    http_require_credential: bool = setting(
        "http_require_credential",
        BOOL,
        "every caller of the HTTP API needs a token, even the node's user",
        default=False,
    )
    insecure: bool = setting(
        "insecure", BOOL, "without TLS, give every right to whoever reaches a port, from any machine", default=False
    )
    priority: int = setting(
        "priority", count(0, 1000), "a leader hands over to a fit voter with a higher priority", default=0
    )
    log_level: str = setting(
        "log_level", choice("debug", "info", "warning", "error"), "minimum level logged to stderr", default="info"
    )
    definitions: Path | None = setting(
        "definitions",
        PATH,
        "a file with the [resources], [sources] and [deliveries] that all nodes share; if missing, its namesake beside "
        "this file",
        default=None,
    )
    log_commands: str = setting(
        "log_commands",
        choice(*(lines.value for lines in Lines)),
        "which finished commands the leader logs; some: all failures and up to 100 successes a second",
        default=Lines.SOME.value,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsSettings:
    """TLS for all ports of a node. The files are PEM, and are reloaded when they change."""

    ca: Path | str = setting("ca", PATH, "trusted authorities; with cert and key, turns on TLS", default="")
    cert: Path | str = setting("cert", PATH, "this node's certificate, followed by any intermediates", default="")
    key: Path | str = setting("key", PATH, "its unencrypted private key", default="")
    min_version: str = setting("min_version", choice("1.2", "1.3"), "oldest TLS version accepted", default="1.3")
    allow_plain: bool = setting(
        "allow_plain", BOOL, "also take plain connections, while a cluster moves to TLS", default=False
    )

    @property
    def enabled(self) -> bool:
        """Whether any TLS setting is given."""
        return self != TlsSettings()

    def problem(self) -> str:
        """Why these settings cannot work, or an empty string. The files are not read."""
        if self.min_version not in ("1.2", "1.3"):
            return 'min_version must be "1.2" or "1.3"'
        missing = [key for key in ("ca", "cert", "key") if not getattr(self, key)]
        return f"TLS needs ca, cert and key; missing: {', '.join(missing)}" if self.enabled and missing else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfiguration:
    heartbeat_ns: int = setting("heartbeat", DURATION, "interval between the leader's heartbeats", default=SECOND // 10)
    election_timeout_ns: int = setting(
        "election_timeout",
        DURATION,
        "time without a leader before an election; later attempts are randomised up to twice this",
        default=SECOND,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageConfiguration:
    segment_bytes: int = setting(
        "segment", size(1 << 16, 1 << 32), "size at which a new log segment is started", default=64 << 20
    )
    window: int = setting(
        "window",
        count(0, 1_000_000_000),
        "log entries cached in memory; 0 for all",
        default=50_000,
    )
    window_payload_bytes: int = setting(
        "window_payload",
        size(0, 1 << 40),
        'maximum size of the cached entries; "0B" for no limit',
        default=64 << 20,
    )
    low_bytes: int = setting(
        "low_space",
        size(0, 1 << 50),
        'warn when free disk space falls below this; "0B" to disable',
        default=512 << 20,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotsConfiguration:
    entries: int = setting(
        "entries",
        count(0, 1_000_000_000),
        "take a snapshot after this many entries; with 0, only `payload` counts",
        default=100_000,
    )
    payload_bytes: int = setting(
        "payload",
        size(0, 1 << 40),
        'take a snapshot after this much entry data; with "0B", only `entries` counts',
        default=64 << 20,
    )
    retained: int = setting(
        "retained",
        count(0, 1_000_000_000),
        "entries kept after compaction, up to `retained_payload`, so that a lagging follower needs no snapshot",
        default=10_000,
    )
    retained_payload_bytes: int = setting(
        "retained_payload",
        size(0, 1 << 40),
        'maximum size of the retained entries; "0B" for no limit',
        default=64 << 20,
    )
    kept: int = setting(
        "kept",
        count(2, 1000),
        "snapshots kept on disk; at least 2, because one may be in transfer",
        default=2,
    )
    chunk_bytes: int = setting("chunk", size(1 << 10, 4 << 20), "chunk size for snapshot transfers", default=256 << 10)


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsConfiguration:
    client_connections: int = setting(
        "client_connections", count(1, 100_000), "maximum concurrent client connections", default=1024
    )
    client_buffer_bytes: int = setting(
        "client_buffer",
        size(1 << 16, 1 << 30),
        "unread responses at which a client is paused, and disconnected if it stays stalled",
        default=16 << 20,
    )


RETENTION_NS = 30 * 86_400 * SECOND
RETENTION_COUNT = 1_000_000
"""The default limit on remembered finished commands. docs/decisions/retention.md explains why there is a limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OutboxConfiguration:
    """The outbox's settings. Retention limits are replicated through the log, so the leader's values apply."""

    retention_ns: int = setting(
        "retention",
        PAUSE,
        "how long finished commands are remembered; at least 10m, or 0s for no limit",
        default=RETENTION_NS,
    )
    retention_count: int = setting(
        "retention_count",
        count(0, 1_000_000_000),
        "maximum finished commands remembered once ten minutes old; 0 for no limit",
        default=RETENTION_COUNT,
    )
    reuse_ids_after_ns: int | None = setting(
        "reuse_ids_after",
        PAUSE,
        "how long after a command has finished its id may be used again, if the command is forgotten; by default never",
        default=None,
    )
    drain_timeout_ns: int = setting(
        "drain_timeout", DURATION, "how long a stopping node waits for running effects", default=DRAIN_TIMEOUT_NS
    )
    stall_after_ns: int = setting(
        "stall_after", DURATION, "due work that has not advanced for this long is not healthy", default=STALL_AFTER_NS
    )

    @property
    def retention(self) -> Retention:
        """In the log, an age of 0 for reusing ids means never. So the setting "0s" becomes one nanosecond."""
        reuse_after_ns = 0 if self.reuse_ids_after_ns is None else max(self.reuse_ids_after_ns, 1)
        return Retention(self.retention_ns, self.retention_count, reuse_after_ns)


RECORDS_FILE = "records.db"
"""The default file of ``[log]``. It is in the data directory, so that nobody moves or wipes one without the other."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSettings:
    """A ``Log`` of bytes, which the node runs without a program. The leader's limits apply."""

    path: Path | None = setting(
        "path", PATH, f"this node's file of records; by default `{RECORDS_FILE}` in the data directory", default=None
    )
    max_age_ns: int | None = setting(
        "max_age", DURATION, "truncate the records that are older than this; by default never", default=None
    )
    max_bytes: int | None = setting(
        "max_bytes",
        size(1, 1 << 50),
        "truncate the oldest records while all data together is larger than this; by default never",
        default=None,
    )

    def path_in(self, data_dir: Path) -> Path:
        return self.path or data_dir / RECORDS_FILE


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfiguration:
    """Everything one node needs. ``peers`` are the other nodes, by id."""

    cluster: ClusterConfiguration
    node: NodeSection
    peers: Mapping[str, str]
    raft: RaftConfiguration = field(default_factory=RaftConfiguration)
    storage: StorageConfiguration = field(default_factory=StorageConfiguration)
    snapshots: SnapshotsConfiguration = field(default_factory=SnapshotsConfiguration)
    limits: LimitsConfiguration = field(default_factory=LimitsConfiguration)
    outbox: OutboxConfiguration = field(default_factory=OutboxConfiguration)
    tls: TlsSettings = field(default_factory=TlsSettings)
    log: LogSettings | None = None
    """None unless the file has ``[log]``."""
    resources: Mapping[str, ResourceSettings] = field(default_factory=dict)
    sources: Mapping[str, SourceSettings] = field(default_factory=dict)
    deliveries: Mapping[str, DeliverySettings] = field(default_factory=dict)
    source: Path = Path()
    """The file that this configuration was read from."""
    overrides: tuple[str, ...] = field(default=(), compare=False)
    """The ``--set`` flags, which also apply when the file is read again."""

    @property
    def voters(self) -> tuple[str, ...]:
        """The initial voters to record in a new data directory. Empty if the node joins an existing cluster."""
        if self.cluster.join:
            return ()
        return tuple(sorted((self.node.id, *self.peers)))


SECTIONS: dict[str, type] = {
    "cluster": ClusterConfiguration,
    "node": NodeSection,
    "tls": TlsSettings,
    "raft": RaftConfiguration,
    "storage": StorageConfiguration,
    "snapshots": SnapshotsConfiguration,
    "limits": LimitsConfiguration,
    "outbox": OutboxConfiguration,
    "log": LogSettings,
}
"""The sections whose keys can be overridden by flags and environment variables."""


def definitions_digest(configuration: NodeConfiguration, more: Mapping[str, Any] | None = None) -> str:
    """A digest of the resources, effects, guarantees, retry policies and deliveries, which should match on all nodes.

    Paths and local tuning (batch sizes, concurrency, handler timeouts) are excluded. ``more`` adds the resources of an
    embedded outbox.
    """
    described = {name: resource.definition() for name, resource in configuration.resources.items()}
    described.update(more or {})
    described.update({f"source {name}": {"kind": each.kind} for name, each in configuration.sources.items()})
    described.update({f"delivery {name}": asdict(each) for name, each in configuration.deliveries.items()})
    return hashlib.blake2b(values.encode(described), digest_size=8).hexdigest()
