"""An embedded node's settings, and their conversion to a configuration."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from ...raft.core.errors import ConfigurationError
from ...raft.core.options import SECOND
from ...raft.node.command_log import Lines
from ...resources.common.settings import parse_address, parse_name
from ..config import (
    RETENTION_COUNT,
    RETENTION_NS,
    ClusterConfiguration,
    NodeConfiguration,
    NodeSection,
    OutboxConfiguration,
    RaftConfiguration,
    SnapshotsConfiguration,
    StorageConfiguration,
)
from ..config_file import load
from ..tls import TlsSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """Settings of one node. Addresses are ``host:port``. Defaults match those of the configuration file."""

    cluster_id: str
    """Unique to the cluster, and the same on all its nodes."""
    node_id: str
    data_dir: Path | str
    """Directory for the log and snapshots. Each node needs its own."""
    peer: str
    """Address for Raft traffic from other nodes."""
    client: str
    """Address for clients and forwarded proposals."""
    advertise: str = ""
    """The address that other nodes dial, if ``peer`` is a wildcard or behind NAT."""
    http: str = ""
    """Address for the HTTP API, status page, probes and metrics; empty to disable."""
    http_require_credential: bool = False
    """Refuse anonymous callers of the HTTP API, on loopback too."""
    peers: Mapping[str, str] = field(default_factory=dict)
    """The ``peer`` address of every other node, by node id."""
    join: bool = False
    """Wait to be added to an existing cluster with ``fencepost member add``."""
    tls: TlsSettings = field(default_factory=TlsSettings)
    insecure: bool = False
    """Accept plain connections beyond loopback as safe."""
    heartbeat_s: float = 0.1
    election_timeout_s: float = 1.0
    snapshot_entries: int = 100_000
    """Take a snapshot and compact the log after this many entries; 0 to disable."""
    retained_entries: int = 10_000
    """Entries kept after compaction, for lagging followers."""
    segment_bytes: int = 64 << 20
    """Size at which a new log segment is started."""
    retention_s: float = RETENTION_NS / SECOND
    """How long a finished command is remembered; 0 for no limit. The leader's setting applies."""
    retention_count: int = RETENTION_COUNT
    """Maximum finished commands remembered once ten minutes old; 0 for no limit."""


def configuration_of(settings: NodeSettings | Path | str) -> NodeConfiguration:
    """Convert ``settings``, or load a file with ``FENCEPOST_*`` overrides. Raises :class:`ConfigurationError`."""
    if not isinstance(settings, NodeSettings):
        return load(Path(settings))
    try:
        _check(settings)
    except ValueError as error:
        raise ConfigurationError(str(error), next_step="correct the NodeSettings") from error
    return NodeConfiguration(
        cluster=ClusterConfiguration(id=settings.cluster_id, join=settings.join),
        node=NodeSection(
            id=settings.node_id,
            data_dir=Path(settings.data_dir),
            peer=settings.peer,
            advertise=settings.advertise,
            client=settings.client,
            http=settings.http,
            http_require_credential=settings.http_require_credential,
            insecure=settings.insecure,
            # Keep per-command lines out of the application's log.
            log_commands=Lines.NONE.value,
        ),
        peers=dict(sorted(settings.peers.items())),
        tls=settings.tls,
        raft=RaftConfiguration(
            heartbeat_ns=int(settings.heartbeat_s * SECOND),
            election_timeout_ns=int(settings.election_timeout_s * SECOND),
        ),
        storage=StorageConfiguration(segment_bytes=settings.segment_bytes),
        snapshots=SnapshotsConfiguration(entries=settings.snapshot_entries, retained=settings.retained_entries),
        outbox=OutboxConfiguration(
            retention_ns=int(settings.retention_s * SECOND), retention_count=settings.retention_count
        ),
    )


def _check(settings: NodeSettings) -> None:
    for name in (settings.cluster_id, settings.node_id, *settings.peers):
        parse_name(name)
    optional = filter(None, (settings.http, settings.advertise))
    for address in (settings.peer, settings.client, *optional, *settings.peers.values()):
        parse_address(address)
    if settings.retention_s < 0 or settings.retention_count < 0:
        raise ValueError("retention_s and retention_count must be 0 or more")
    if problem := settings.tls.problem():
        raise ValueError(problem)
    if settings.node_id in settings.peers:
        raise ValueError(f"peers names {settings.node_id!r}, which is this node; list only the others")
