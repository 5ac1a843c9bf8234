"""Tells submissions and proposals whether the cluster has halted (``WritePolicy``)."""

from collections.abc import Callable
from dataclasses import dataclass

from ..outbox.status import Cause
from ..raft.node.loop import RaftLoop
from ..sources.coordinator import SourceCoordinator


@dataclass
class Writes:
    """Skips the comparison's code if the cluster has no sources or disagreements, because it then cannot halt."""

    loop: RaftLoop
    sources: Callable[[], SourceCoordinator]
    """This is a function, because the sources write through the service and so are made after it."""

    def halt(self) -> Cause | None:
        return self.sources().halt() if self.loop.applier.cluster.has_disagreements() else None

    def may_halt(self) -> bool:
        sources = self.sources()
        return bool(sources.sources) and sources.may_halt()
