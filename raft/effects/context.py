"""What outlives a tenure: the node's ports, and each resource with its policies and counters."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import ParamSpec, Protocol

from ..core.token import FencingToken
from ..outbox.codec import OutcomeRow, Retention
from ..outbox.machine import OutboxMachine
from ..ports import Clock, Randomness, Resource
from .late_successes import LateSuccesses
from .measures import ResourceMeasures
from .policy import ActivationPolicy, DispatchPolicy, RetryPolicy
from .proposing import Proposer
from .runtime import EffectsRuntime

_P = ParamSpec("_P")


class NodeLoop(Proposer, Protocol):
    """What effects need of ``raft.node.loop.RaftLoop``."""

    def step_down(self, reason: str) -> None: ...

    def holds_lease(self) -> bool: ...

    def term_start_index(self) -> int:
        """Index of this leader's no-op."""

    def last_leader_contact_ns(self) -> int:
        """When another leader was last heard, monotonic nanoseconds; 0 if never."""

    def cluster_time_ns(self) -> int:
        """The current cluster time. Every deadline in the log refers to it."""

    def knows_time(self) -> bool:
        """Whether this leader has read a majority of the clocks. Until then its proposals wait."""

    def time_uncertainty_ns(self) -> int:
        """How much more time than cluster time shows may have passed since earlier terms."""

    def guarded(self, callback: Callable[_P, None]) -> Callable[_P, None]:
        """Wrap a callback so that an exception stops the node."""


@dataclass(slots=True)
class ManagedResource:
    resource: Resource
    retry_policy: RetryPolicy
    dispatch_policy: DispatchPolicy
    activation_policy: ActivationPolicy
    measures: ResourceMeasures
    executing: int = 0
    """Running ``execute`` calls. One from an earlier tenure may still hang, and counts against the concurrency."""
    step_downs: int = 0
    """How many times in a row this node stepped down because the resource was unreachable."""


@dataclass(slots=True, kw_only=True)
class EffectsContext:
    node_id: str
    node_loop: NodeLoop
    machine: OutboxMachine
    resources: dict[str, ManagedResource]
    retention: Retention
    runtime: EffectsRuntime
    clock: Clock
    randomness: Randomness
    loop: asyncio.AbstractEventLoop
    stale_refusals: dict[str, int]
    late: LateSuccesses
    on_late: Callable[[str, FencingToken, list[OutcomeRow]], None]
