"""What the node's loop needs of an application's machine, which executes entries before the loop applies them.

docs/contributing/machines.md gives the order of the indexes.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from typing import NamedTuple, Protocol, runtime_checkable

from ....base.errors import SnapshotFailed
from ...core.entry import Entry


class Phase(Enum):
    READY = "ready"
    LAGGING = "lagging"
    """Committed entries have waited too long."""
    LOADING = "loading"
    """The machine has yet to reach the applied index."""
    MISSING = "missing"
    """The machine's state is lost or wrong, and only a copy helps."""
    STALLED = "stalled"
    """The machine cannot get past an entry."""


class Condition(NamedTuple):
    """In every phase, the node goes on voting and storing entries."""

    phase: Phase = Phase.READY
    reason: str = ""


class Captured(NamedTuple):
    """The state at one index. The contents may be read once, on any thread, until ``release`` is called."""

    contents: Iterable[bytes]
    whole: bool = True
    """See ``RaftState.snapshot_is_whole``."""
    release: Callable[[], None] = lambda: None


OnCaptured = Callable[[Captured | SnapshotFailed], None]


@runtime_checkable
class StagingMachine(Protocol):
    """Entries are *staged* first, perhaps on a thread. The machine's ``apply`` then only hands out their results."""

    keeps_files: bool
    """Whether the state is in files of the machine's own, which only a whole snapshot includes."""
    busy: bool
    """Whether the state is being changed. When that ends, the machine calls ``ApplyBacklog.resume``."""
    staged_index: int
    entry_ns: float
    """How long staging one entry on a thread has recently taken."""

    def look_ahead(self, index: int) -> None:
        """The entries up to ``index`` are committed, and the new ones among them are still in memory."""

    def limit(self) -> int:
        """The last index that may be staged now."""

    def stage(self, entries: list[Entry], *, ends_at_point: bool) -> None:
        """Stage some of these entries, of any kinds. At a point, the state's digest will be asked for."""

    def cleared(self) -> list[Entry]:
        """The staged entries that the loop may apply now."""

    def withholds(self) -> bool:
        """Whether callers must wait for the results of the applied entries, because those could still change."""

    def capture(self, whole: bool, done: OnCaptured) -> None:
        """Make the state durable and capture it. Unless it must be ``whole``, the machine's files are left out."""
