"""The interface through which components use the node's loop. Importing the loop itself would create a cycle."""

from collections.abc import Callable
from typing import Protocol

from ...base.errors import StateDiverged
from ..core.events import Event
from ..core.step import Raft
from .apply.machines import Applier
from .runner import Completion


class LoopHandle(Protocol):
    """Implemented and documented by :class:`.loop.RaftLoop`."""

    raft: Raft
    applier: Applier
    stopped: bool

    def now(self) -> int: ...

    def leads_in(self, term: int) -> bool: ...

    def feed(self, event: Event) -> None: ...

    def wake(self) -> None: ...

    def soon(self, callback: Callable[[], None]) -> None: ...

    def guarded(self, callback: Completion) -> Completion: ...

    def fail(self, error: BaseException) -> None: ...

    def storage_failed(self, error: BaseException) -> None: ...

    def end_diverged(self, error: StateDiverged) -> None: ...
