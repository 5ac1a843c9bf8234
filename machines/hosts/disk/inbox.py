"""An inbox lets a machine on disk receive a copy without storing it twice. ``intake`` orders the steps."""

from typing import Protocol

from ....storage.directory.disk_space import StateSpace


class Inbox(Protocol):
    """A place beside the machine's files for one copy. Any thread may use it. Raises :class:`StorageError`."""

    sealed_index: int
    """The position of the copy that this process has sealed, while it waits to be installed; otherwise 0."""

    def space(self) -> StateSpace:
        """Measure the space for the machine's files. Raises :class:`OSError`."""

    def begin(self) -> None: ...

    def write(self, chunk: bytes) -> None: ...

    def seal(self, index: int, bookmark: bytes) -> None:
        """Check the copy, and make it durable with this bookmark. Raises :class:`StorageCorrupt` if it is unsound."""

    def holds(self, bookmark: bytes) -> bool:
        """Whether a copy was sealed with this bookmark, perhaps by an earlier process."""

    def install(self) -> None:
        """Replace the machine's state with the sealed copy, as ``restore`` would, and on the same thread."""

    def discard(self) -> None: ...

    def discard_up_to(self, index: int) -> None:
        """Delete what an earlier process has left, and a sealed copy unless it is ahead of ``index``."""

    def close(self) -> None:
        """Keep a sealed copy for the next start, and touch no file from now on."""
