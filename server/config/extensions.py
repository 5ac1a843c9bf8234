"""What an embedding program adds to a node's configuration."""

import asyncio
import os
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

from ...api.handlers.records import Records
from ...base.errors import ConfigurationError
from ...outbox.dispatch.calls.runtime import EffectsRuntime, LoopRuntime
from ...outbox.dispatch.definition import Definition
from ...outbox.dispatch.policy import RetryPolicy
from ...outbox.state.on_end import AnyOnEnd
from ...raft.node.apply.staging import StagingMachine
from ...raft.node.runner import BlockingRunner, ThreadRunner
from ...raft.ports import Clock, LogStore, Machine, Randomness
from ...sources.settings import SourceSettings
from ...storage.disk import Disk
from ...storage.log.store import FileLogStore
from ...transport.address import Resolver
from .deliveries import DeliverySettings
from .settings import NodeConfiguration

Last = Callable[[], Coroutine[Any, Any, None]]
"""Cleanup to run on the effects loop once it is idle."""


def own_thread(loop: asyncio.AbstractEventLoop, last: Last) -> EffectsRuntime:
    return LoopRuntime(loop, last=last)


@dataclass(frozen=True, slots=True, kw_only=True)
class Platform:
    """The operating system services that a node uses. Test clusters replace them; None selects the real one."""

    resolver: Resolver | None = None
    clock: Clock | None = None
    randomness: Randomness | None = None
    entropy: Callable[[int], bytes] = os.urandom
    disk: Disk | None = None
    runner: Callable[[asyncio.AbstractEventLoop, str], BlockingRunner] = ThreadRunner
    log_writer: Callable[[FileLogStore], LogStore] = lambda store: store
    threads: bool = True
    """Whether the node may use threads. If not, effects run on the node's own event loop."""


@dataclass(frozen=True, slots=True)
class Declared:
    """What a program says about single effects of one resource. It takes precedence over the resource's definition."""

    retry: Mapping[str, RetryPolicy]
    on_end: Mapping[str, AnyOnEnd]

    def amend(self, definition: Definition) -> Definition:
        retry = replace(definition.retry, by_effect={**definition.retry.by_effect, **self.retry})
        return replace(definition, retry=retry, on_end={**definition.on_end, **self.on_end})


@dataclass(frozen=True, slots=True, kw_only=True)
class Extensions:
    """A program's additions to a node. Its resources are added to the configured ones."""

    machine: Machine | StagingMachine | None = None
    """The state machine that applies proposals; None for the default, which keeps no state."""
    records: Records | None = None
    """Is set if the application's state machine is a ``Log``."""
    program_waits: Callable[[], bool] = bool
    """Whether the program waits for a command that this machine has enqueued."""
    resources: Mapping[str, Definition] = field(default_factory=dict)
    revisions: Mapping[str, int] = field(default_factory=dict)
    """By resource, a number that rises when the program changes its definition."""
    sources: Mapping[str, SourceSettings] = field(default_factory=dict)
    deliveries: Mapping[str, DeliverySettings] = field(default_factory=dict)
    declared: Mapping[str, Declared] = field(default_factory=dict)
    """What the program declares about effects, by resource. The resource may also be one of the configuration."""
    runtime: Callable[[asyncio.AbstractEventLoop, Last], EffectsRuntime] = own_thread
    """Creates the runtime that executes effects, given the node's loop."""
    described: Mapping[str, Any] = field(default_factory=dict)
    """A JSON-like description of each resource that the program adds. Nodes compare a digest of the descriptions."""
    lease_reads: bool = False
    """Whether the leader may serve reads under its lease, without a quorum round trip (``Options.lease_reads``)."""
    waits_for_threads: bool = False
    """Whether the process cannot exit while a plain handler runs. If so, a planned stop waits for the handler."""
    reconfigured: Callable[[NodeConfiguration, NodeConfiguration], None] = lambda before, after: None
    """Is called after each reload."""
    while_loading: Callable[[], AbstractContextManager[None]] = nullcontext
    """Is entered while a log or a snapshot is loaded."""
    platform: Platform = field(default_factory=Platform)

    def with_sources(self, configuration: NodeConfiguration) -> NodeConfiguration:
        """Add the program's sources and deliveries to those of the file. Raises :class:`ConfigurationError`."""
        merged: dict[str, Any] = {}
        for kind in ("sources", "deliveries"):
            own, in_file = getattr(self, kind), getattr(configuration, kind)
            if twice := sorted(own.keys() & in_file.keys()):
                raise ConfigurationError(f"{kind} {twice} are defined in {configuration.source} and in the outbox")
            merged[kind] = {**in_file, **own}
        return replace(configuration, **merged)
