"""What a node is assembled from: its ports and its settings."""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any

from ..api.handlers.records import Records
from ..api.status import Check, ConfigurationStatus, Tls
from ..machines.applying.applier import ProposalApplier
from ..outbox.dispatch.calls.runtime import EffectsRuntime
from ..outbox.dispatch.calls.timeouts import DRAIN_TIMEOUT_NS
from ..outbox.dispatch.definition import Definition
from ..outbox.service.command_log import Lines
from ..outbox.state.codec import Retention
from ..outbox.state.on_end import OnEndByEffect
from ..outbox.status import STALL_AFTER_NS
from ..raft.core.level import SUPPORTED_LEVEL
from ..raft.core.options import Options
from ..raft.core.step import Raft
from ..raft.node.apply.machines import Applier
from ..raft.node.apply.staging import StagingMachine
from ..raft.node.loop import RaftLoop
from ..raft.node.runner import BlockingRunner
from ..raft.ports import Clock, LogStore, Machine, Randomness
from ..sources.coordinator import Source
from ..storage.directory.disk_space import DEFAULT_LOW_BYTES
from ..storage.directory.identity import DataDirectory
from ..storage.log.store import FileLogStore
from ..storage.snapshots.store import KEPT
from ..transport.peers.interface import PeerNetwork
from ..transport.wire.handshake import LocalNode


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """A node's external dependencies.

    Threads and resources are given as factories, so that none of them is leaked if the log cannot be recovered.
    """

    directory: DataDirectory
    """The data directory, which also gives access to the disk and to random bytes."""
    event_loop: asyncio.AbstractEventLoop
    clock: Clock
    randomness: Randomness
    transport: Callable[[LocalNode, RaftLoop], PeerNetwork]
    runner: Callable[[str], BlockingRunner]
    """Makes a named thread for blocking work."""
    runtime: Callable[[], EffectsRuntime]
    definitions: Callable[[], Mapping[str, Definition]]
    machine: Machine | StagingMachine | None
    """The application's state machine, if there is one. It may serve admin methods of its own."""
    proposals: ProposalApplier[Any, Any] | None
    """The part of that machine that applies proposals."""
    records: Records | None = None
    """Is set if the application's state machine is a ``Log``."""
    sources: Mapping[str, Source] = field(default_factory=dict)
    log_writer: Callable[[FileLogStore], LogStore] = lambda store: store
    """Wraps the log store. By default the store is used directly, and writes on its own thread."""
    while_loading: Callable[[], AbstractContextManager[None]] = nullcontext
    """A context manager that is entered, on any thread, while the log or a snapshot is loaded."""
    tls_status: Callable[[], Tls] = Tls
    configuration_status: Callable[[], ConfigurationStatus] = ConfigurationStatus
    configuration_checks: Callable[[], dict[str, Check]] = dict
    """Returns additional checks that must pass for the node to be ready."""
    priority: Callable[[], int] = int
    """The node's ``node.priority``, which a reload may change."""
    program_waits: Callable[[], bool] = bool
    """Whether the embedding program waits for a command of its state machine."""
    access_changed: Callable[[], None] | None = None
    """Is called after a token or certificate was added or revoked."""
    handlers: tuple[object, ...] = ()
    """Further objects that serve admin methods."""
    core: Callable[..., Raft] = Raft
    applier: Callable[..., Applier] = Applier
    """For ``core`` and ``applier``, the simulation passes subclasses that report every step to its invariant checks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    options: Options
    peer_address: str
    """The address that this node advertises to its peers; empty if it only knows a wildcard."""
    client_address: str
    peers: Mapping[str, str]
    retention: Retention
    foreign_on_end: OnEndByEffect = field(default_factory=dict)
    """The follow-ups that a program declares for resources that this node lacks. Their commands can still end here."""
    segment_bytes: int
    low_bytes: int = DEFAULT_LOW_BYTES
    drain_timeout_ns: int = DRAIN_TIMEOUT_NS
    waits_for_threads: bool = False
    snapshots_kept: int = KEPT
    log_commands: Lines = Lines.SOME
    stall_after_ns: int = STALL_AFTER_NS
    definitions_digest: str = ""
    initial_level: int = SUPPORTED_LEVEL
