"""The state that outlives a tenure: the node's ports, and each resource with its policies and counters."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from ..api.health import Pause
from ..core.on_end import OnEndByEffect
from ..core.token import FencingToken
from ..outbox.codec import OutcomeRow, Retention
from ..outbox.machine import OutboxMachine
from ..ports import Clock, Randomness, Resource
from .late_successes import LateSuccesses
from .measures import ResourceMeasures
from .policy import ActivationPolicy, DispatchPolicy, RetryPolicy
from .proposing import NodeLoop
from .runtime import EffectsRuntime


class Definition(NamedTuple):
    """A resource as the configuration describes it."""

    resource: Resource
    retry_policy: RetryPolicy
    dispatch_policy: DispatchPolicy
    activation_policy: ActivationPolicy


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
    outgoing: bool = False
    """It is being replaced or removed, and starts no more attempts."""


@dataclass(slots=True, kw_only=True)
class EffectsContext:
    node_id: str
    node_loop: NodeLoop
    machine: OutboxMachine
    resources: dict[str, ManagedResource]
    pauses: Callable[[], Mapping[str, Pause]]
    """The replicated pauses, by resource."""
    retention: Retention
    on_end: OnEndByEffect
    """This node's definitions. They are replaced as a whole, never changed."""
    require_level: Callable[[str, int], None]
    runtime: EffectsRuntime
    clock: Clock
    randomness: Randomness
    loop: asyncio.AbstractEventLoop
    stale_refusals: dict[str, int]
    late: LateSuccesses
    on_late: Callable[[str, FencingToken, list[OutcomeRow]], None]
