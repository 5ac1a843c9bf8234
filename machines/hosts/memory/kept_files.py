"""The files ``initial-snapshot`` and ``last-snapshot``, which hold states beside the log and replace none of it."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from itertools import chain
from typing import Any

from ....base.errors import StorageError
from ....raft.node.snapshot_format import decode_snapshot, encode_snapshot
from ....storage.directory.identity import DataDirectory
from ....storage.disk import write_fully
from ....storage.failures import corrupt_file, disk_errors
from ....storage.snapshots.files import UNSYNCED_BYTES_MAX
from ....storage.statefiles import TEMPORARY, create_anew
from .captures import SMALL_BYTES


class KeptFile:
    """Has numbered parts, each a series of chunks. The methods block, and raise :class:`StorageError`."""

    def __init__(self, directory: DataDirectory, name: str) -> None:
        self._disk, self.path, self._owner = directory.disk, directory.path / name, directory.instance_id.encode()

    def write(self, *parts: Iterable[bytes]) -> None:
        """Replace the file. If reading a part raises, the old file stays."""
        disk, temporary = self._disk, self.path.with_name(self.path.name + TEMPORARY)
        try:
            with disk_errors("writing", self.path):
                with closing(create_anew(disk, temporary)) as file:
                    block, size, synced = bytearray(), 0, 0
                    for piece in chain(encode_snapshot(list(enumerate([[self._owner], *parts]))), [b""]):
                        block += piece
                        if block and (len(block) >= SMALL_BYTES or not piece):
                            size += write_fully(file, size, [bytes(block)])
                            block.clear()
                        if size - synced >= UNSYNCED_BYTES_MAX or not piece:
                            file.sync()
                            synced = size
                disk.rename(temporary, self.path)
                disk.sync_directory(self.path.parent)
        except Exception:  # A part is the application's code, which may raise anything.
            with suppress(OSError, StorageError):
                disk.unlink(temporary)
            raise

    def read(self, *readers: Callable[[Iterator[bytes]], Any]) -> list[Any] | None:
        """What each part's reader returns. None if there is no file."""
        with disk_errors("reading", self.path):
            try:
                size = self._disk.size(self.path)
            except FileNotFoundError:
                return None
            blocks = (self._disk.read_at(self.path, at, SMALL_BYTES) for at in range(0, size, SMALL_BYTES))
            by_part: dict[int, Callable[[Iterator[bytes]], Any]] = {0: list, **dict(enumerate(readers, 1))}
            owner, *found = decode_snapshot(blocks, by_part).values()
        if owner != [self._owner]:
            raise corrupt_file(self.path, "it belongs to another data directory")
        return found

    def remove(self) -> None:
        with suppress(OSError):
            self._disk.unlink(self.path)
