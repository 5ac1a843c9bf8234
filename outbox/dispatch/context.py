"""The state that outlives a term of leadership: the node's ports, and each resource's definition and counters."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from ...base.token import FencingToken
from ...raft.ports import Clock, Randomness
from ...raft.reports import Pause
from ..resource import Resource
from ..state.codec import Retention
from ..state.machine import OutboxMachine
from ..state.on_end import OnEndByEffect
from ..status import Cause
from .calls.batch import Batch
from .calls.runtime import GuardedRuntime
from .definition import Definition
from .late_successes import LateSuccess, LateSuccesses
from .measures import ResourceMeasures
from .permits import Permits
from .proposing import NodeLoop
from .sources import SourceGate


@dataclass(slots=True)
class ManagedResource:
    """A definition that is in force, with the state that it keeps from one term to the next."""

    definition: Definition
    measures: ResourceMeasures
    executing: int = 0
    """The number of running ``execute`` calls. A hung call from an earlier term also uses up the concurrency limit."""
    step_downs: int = 0
    """How many times in a row this node stepped down because the resource was unreachable."""
    outgoing: bool = False
    """Whether a reload is replacing or removing the resource. No new attempts start meanwhile."""

    @property
    def resource(self) -> Resource:
        return self.definition.resource


@dataclass(slots=True, kw_only=True)
class EffectsContext:
    node_id: str
    node_loop: NodeLoop
    machine: OutboxMachine
    resources: dict[str, ManagedResource] = field(default_factory=dict)
    pauses: Callable[[], Mapping[str, Pause]]
    """Returns the pauses that operators have set, by resource."""
    outcomes_awaited: Callable[[], bool]
    """Whether anybody waits for a command to finish."""
    retention: Retention
    on_end: OnEndByEffect = field(default_factory=dict)
    """The ``on_end`` of the newest definitions, also of those that wait. It is replaced, and never mutated."""
    runtime: GuardedRuntime
    clock: Clock
    randomness: Randomness
    loop: asyncio.AbstractEventLoop
    stale_refusals: dict[str, int] = field(default_factory=dict)
    late: LateSuccesses = field(init=False)
    on_late: Callable[[str, FencingToken, Sequence[LateSuccess]], None]
    gate: SourceGate = field(default_factory=SourceGate)
    permits: Permits = field(default_factory=Permits)
    gate_closed: Cause | None = None
    """Why the gate is closed in this term; None if it is open."""
    step_down_reasons: dict[str, str] = field(default_factory=dict)
    """By resource: why another node should lead. The leader drains, and steps down if a reason is still here."""
    running_apart: Batch | None = None
    """The one call of this term that runs apart (see ``choosing.interruptions``), while it runs."""
    unanswered: dict[int, float] = field(default_factory=dict)
    """The number of each command's latest attempt in this term that got no answer, by the command's index.

    Such a call may still arrive, and the fence would accept it. So a missing record alone proves nothing.
    """

    def __post_init__(self) -> None:
        self.late = LateSuccesses(self.machine, self.node_loop, self.unanswered)
