"""The state that outlives a term of leadership: the node's ports, and each resource's policies and counters."""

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
    """The number of running ``execute`` calls. A hung call from an earlier term also uses up the concurrency limit."""
    step_downs: int = 0
    """How many times in a row this node stepped down because the resource was unreachable."""
    outgoing: bool = False
    """Whether a reload is replacing or removing the resource. No new attempts start meanwhile."""


@dataclass(slots=True, kw_only=True)
class EffectsContext:
    node_id: str
    node_loop: NodeLoop
    machine: OutboxMachine
    resources: dict[str, ManagedResource]
    pauses: Callable[[], Mapping[str, Pause]]
    """Returns the pauses that operators have set, by resource."""
    retention: Retention
    on_end: OnEndByEffect
    """The ``on_end`` definitions in this node's configuration. A reload replaces the mapping and never mutates it."""
    require_level: Callable[[str, int], None]
    runtime: EffectsRuntime
    clock: Clock
    randomness: Randomness
    loop: asyncio.AbstractEventLoop
    stale_refusals: dict[str, int]
    late: LateSuccesses
    on_late: Callable[[str, FencingToken, list[OutcomeRow]], None]
