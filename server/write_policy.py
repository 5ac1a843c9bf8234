"""Joins the parts of a node that can refuse a write (``WritePolicy``)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from ..machines.applying.applier import ProposalApplier
from ..outbox.service.admission import Demand
from ..outbox.status import Cause
from ..sources.coordinator import SourceCoordinator


@dataclass(kw_only=True)
class Writes:
    admits: Callable[[bytes], bool]
    applier: ProposalApplier[Any, Any] | None
    sources: Callable[[], SourceCoordinator]
    """They write through the service, and so are made after it."""

    def demands_of(self, proposals: list[bytes]) -> Sequence[Demand]:
        return self.applier.demands_of(proposals) if self.applier else ()

    def demand_of_endings(self, effect: str) -> Demand:
        return self.applier.feeds.get(effect, {}) if self.applier else {}

    def halt(self) -> Cause | None:
        return self.sources().halt()

    def may_halt(self) -> bool:
        return self.sources().may_halt()
