"""An embedded node's settings, and their conversion to a configuration."""

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..base.errors import ConfigurationError
from ..base.logs import get_logger
from ..base.settings import format_duration
from ..base.times import Duration, duration_ns
from ..base.units import SECOND
from ..outbox.dispatch.calls.timeouts import DRAIN_TIMEOUT_NS
from ..outbox.service.command_log import Lines
from ..outbox.status import STALL_AFTER_NS
from ..server.config.file import load, problems_of
from ..server.config.settings import (
    RETENTION_COUNT,
    RETENTION_NS,
    ClusterConfiguration,
    NodeConfiguration,
    NodeSection,
    OutboxConfiguration,
    RaftConfiguration,
    SnapshotsConfiguration,
    StorageConfiguration,
    TlsSettings,
)

_LOG = get_logger("fencepost.embedding")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """Settings of one node. Addresses are ``host:port``. Durations are seconds or a ``timedelta``.

    The defaults and rules are those of the configuration file. However, an unwise value with which the node can still
    run, such as a very short retention, causes only a warning.
    """

    cluster_id: str
    """Unique to the cluster, and the same on all its nodes."""
    node_id: str
    data_dir: Path | str
    """Directory for the log and snapshots. Each node needs its own."""
    peer: str
    """Address for other nodes: Raft traffic, and the requests that they forward."""
    client: str
    """Address for :class:`Client` and the command line. On loopback, they can reach this node only from its machine."""
    advertise: str = ""
    """The address that other nodes dial, if ``peer`` is a wildcard or behind NAT."""
    listen_beyond_loopback: bool = False
    """If this machine maps the name in ``peer``, ``client`` or ``http`` to loopback, as Debian and Ubuntu do with their
    own, listen for other machines too: on every address with TLS, and otherwise on those that lead to the peers."""
    http: str = ""
    """Address for the HTTP API, status page, probes and metrics; empty to disable."""
    http_require_credential: bool = False
    """Every caller of the HTTP API needs a token, even the node's own user."""
    peers: Mapping[str, str] = field(default_factory=dict)
    """The ``peer`` address of every other node, by node id. At the first start, these and this node are the voters of a
    new cluster. Naming peers later adds no members; use ``join`` and :meth:`Node.add_member`."""
    join: bool = False
    """Wait to be added to an existing cluster with :meth:`Node.add_member` or ``fencepost member add``."""
    bootstrap: bool = True
    """Found the cluster if the data directory is empty. If false, such a start fails with ``DIRECTORY_EMPTY``,
    unless ``join`` is set. A founding needs every voter, so this matters only if all of them lose their volumes."""
    incarnation: int = 1
    """The cluster's incarnation, for a node that joins after an import, a restore or a forced recovery. A member's
    ``status.incarnation`` gives it. Read only while the data directory is empty."""
    tls: TlsSettings = field(default_factory=TlsSettings)
    insecure: bool = False
    """Without TLS, give every right to whoever reaches a port, from any machine."""
    priority: int = 0
    """From 0 to 1000. A leader hands over to a voter with a higher priority that has been ready for a while."""
    heartbeat_s: Duration = 0.1
    election_timeout_s: Duration = 1.0
    snapshot_entries: int = 100_000
    """Take a snapshot and compact the log after this many entries. With 0, only ``snapshot_bytes`` counts."""
    snapshot_bytes: int = 64 << 20
    """Do the same after this much entry data. With 0, only ``snapshot_entries`` counts. If both are 0, the log grows
    until something else causes a snapshot (docs/reference/pacing.md)."""
    retained_entries: int = 10_000
    """Entries kept after compaction, for lagging followers, as far as they fit into ``retained_bytes``."""
    retained_bytes: int = 64 << 20
    """The most entry data that is kept after compaction; 0 for no limit."""
    segment_bytes: int = 64 << 20
    """Size at which a new log segment is started."""
    retention_s: Duration = RETENTION_NS / SECOND
    """How long a finished command is remembered; 0 for no limit. The leader's setting applies."""
    retention_count: int = RETENTION_COUNT
    """The most finished commands to remember; 0 for no limit. Those of the last ten minutes are always kept."""
    reuse_ids_after_s: Duration | None = None
    """How long after a command has finished its id may be used again, if the command is forgotten; None for never."""
    drain_timeout_s: Duration = DRAIN_TIMEOUT_NS / SECOND
    """How long closing waits for async handlers before it cancels them. Plain ones get the rest of their timeout."""
    stall_after_s: Duration = STALL_AFTER_NS / SECOND
    """Due work that has not advanced for this long is not healthy. The leader's setting applies."""


def configuration_of(settings: NodeSettings | NodeConfiguration | Path | str) -> NodeConfiguration:
    """Convert ``settings``, or load a file with ``FENCEPOST_*`` overrides. Raises :class:`ConfigurationError`."""
    if isinstance(settings, NodeConfiguration):
        return settings
    if not isinstance(settings, NodeSettings):
        return load(Path(settings))
    _check(settings)
    return NodeConfiguration(
        cluster=ClusterConfiguration(
            id=settings.cluster_id, join=settings.join, bootstrap=settings.bootstrap, incarnation=settings.incarnation
        ),
        node=NodeSection(
            id=settings.node_id,
            data_dir=Path(settings.data_dir),
            peer=settings.peer,
            advertise=settings.advertise,
            listen_beyond_loopback=settings.listen_beyond_loopback,
            client=settings.client,
            http=settings.http,
            http_require_credential=settings.http_require_credential,
            insecure=settings.insecure,
            priority=settings.priority,
            # Keep successes out of the application's log.
            log_commands=Lines.UNSUCCESSFUL.value,
        ),
        peers=dict(sorted(settings.peers.items())),
        tls=settings.tls,
        raft=RaftConfiguration(
            heartbeat_ns=duration_ns(settings.heartbeat_s),
            election_timeout_ns=duration_ns(settings.election_timeout_s),
        ),
        storage=StorageConfiguration(segment_bytes=_count(settings.segment_bytes)),
        snapshots=SnapshotsConfiguration(
            entries=_count(settings.snapshot_entries),
            payload_bytes=_count(settings.snapshot_bytes),
            retained=_count(settings.retained_entries),
            retained_payload_bytes=_count(settings.retained_bytes),
        ),
        outbox=OutboxConfiguration(
            retention_ns=duration_ns(settings.retention_s),
            drain_timeout_ns=duration_ns(settings.drain_timeout_s),
            retention_count=_count(settings.retention_count),
            reuse_ids_after_ns=None if settings.reuse_ids_after_s is None else duration_ns(settings.reuse_ids_after_s),
            stall_after_ns=duration_ns(settings.stall_after_s),
        ),
    )


def _check(settings: NodeSettings) -> None:
    """Validate the settings by converting them to the tables of a configuration file and checking those."""
    tables: dict[str, Any] = {"peers": dict(settings.peers), "node": {"data_dir": str(Path(settings.data_dir))}}
    for name, (key, written) in _FILE_KEYS.items():
        section, _, leaf = key.partition(".")
        value = getattr(settings, name)
        try:
            if value not in ("", None):  # An empty value is treated as a key that is absent from the file.
                tables.setdefault(section, {})[leaf] = written(value)
        except (ConfigurationError, TypeError, ValueError, OverflowError) as error:
            raise ConfigurationError(f"{name}: {error}", next_step="correct the NodeSettings") from error
    names = {key: name for name, (key, _) in _FILE_KEYS.items()}
    errors = [f"tls: {problem}"] if (problem := settings.tls.problem()) else []
    for each in problems_of(tables):
        text = f"{names.get(each.key, each.key)}: {each.text}"
        if each.fatal:
            errors.append(text)
        else:
            _LOG.warning("setting_not_supported", problem=text)
    if errors:
        raise ConfigurationError("; ".join(errors), next_step="correct the NodeSettings")


def _as_is(value: object) -> object:
    return value


def _count(value: Any) -> Any:
    """Convert a number to an int. That includes ``math.inf``, which programs write for "no limit"."""
    return int(min(value, sys.maxsize)) if isinstance(value, int | float) and not isinstance(value, bool) else value


def _size(value: Any) -> str:
    return f"{int(_count(value))}B"


def _duration(value: Duration) -> str:
    if duration_ns(value) < 0:
        raise ValueError(f"{value} is negative")
    return format_duration(duration_ns(value))


_FILE_KEYS: dict[str, tuple[str, Callable[[Any], object]]] = {
    "cluster_id": ("cluster.id", _as_is),
    "join": ("cluster.join", bool),
    "bootstrap": ("cluster.bootstrap", bool),
    "incarnation": ("cluster.incarnation", _as_is),
    "node_id": ("node.id", _as_is),
    "peer": ("node.peer", _as_is),
    "advertise": ("node.advertise", _as_is),
    "listen_beyond_loopback": ("node.listen_beyond_loopback", bool),
    "client": ("node.client", _as_is),
    "http": ("node.http", _as_is),
    "http_require_credential": ("node.http_require_credential", bool),
    "insecure": ("node.insecure", bool),
    "priority": ("node.priority", _as_is),
    "heartbeat_s": ("raft.heartbeat", _duration),
    "election_timeout_s": ("raft.election_timeout", _duration),
    "snapshot_entries": ("snapshots.entries", _count),
    "snapshot_bytes": ("snapshots.payload", _size),
    "retained_entries": ("snapshots.retained", _count),
    "retained_bytes": ("snapshots.retained_payload", _size),
    "segment_bytes": ("storage.segment", _size),
    "retention_s": ("outbox.retention", _duration),
    "drain_timeout_s": ("outbox.drain_timeout", _duration),
    "retention_count": ("outbox.retention_count", _count),
    "reuse_ids_after_s": ("outbox.reuse_ids_after", _duration),
    "stall_after_s": ("outbox.stall_after", _duration),
}
"""For each field of :class:`NodeSettings`: its key in a file, and its value as a file would give it."""
