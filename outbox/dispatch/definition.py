"""Everything that a node is told about one resource, whether by a file, a program or the simulation."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from ...base.errors import ConfigurationError
from ..capabilities import capabilities
from ..resource import Resource
from ..state.on_end import AnyOnEnd
from .policy import ActivationPolicy, DispatchPolicy, RetryPolicy


@dataclass(frozen=True, slots=True)
class Definition:
    """A resource's adapter and the rules for using it. It never changes: a reload replaces it as a whole."""

    resource: Resource
    retry: RetryPolicy = field(default_factory=RetryPolicy)
    dispatch: DispatchPolicy = field(default_factory=DispatchPolicy)
    activation: ActivationPolicy = field(default_factory=ActivationPolicy)
    on_end: Mapping[str, AnyOnEnd] = field(default_factory=dict)
    """The follow-up of each effect that has one."""
    left_out: Mapping[str, str] = field(default_factory=dict)
    """The effects that were left out of the adapter because their definitions do not compile, each with the reason."""

    def __post_init__(self) -> None:
        # If this flag were ignored, a redriven command could be executed twice.
        if getattr(self.resource, "dedupes_by_place", False) and not capabilities(self.resource).dedupes_by_position:
            raise ConfigurationError(
                f"resource {self.resource.name!r} sets dedupes_by_place", next_step="rename it to dedupes_by_position"
            )

    @property
    def effects(self) -> frozenset[str]:
        return frozenset((*self.resource.effects, *self.left_out))

    @property
    def horizon_ns(self) -> int:
        """The shorter of the policy's horizon and the adapter's; 0 if neither has one."""
        return min(filter(None, (self.dispatch.horizon_ns, capabilities(self.resource).retry_horizon_ns)), default=0)
