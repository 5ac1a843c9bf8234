"""The files of the volumes that snapshots refer to (``raft.core.contents``).

A volume is synced before it is renamed into place, and is durable before any snapshot that refers to it.
"""

from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from weakref import WeakSet

import google_crc32c

from ...base.errors import StorageCorrupt
from ...base.logs import get_logger
from ...raft.core.contents import REPAIR_VOLUME, Volume, VolumeName
from ..directory.formatting import names_in
from ..disk import Disk, write_fully
from ..failures import disk_errors, disk_failure
from ..statefiles import TEMPORARY, create_anew

_log = get_logger("fencepost.storage")

SUFFIX = ".volume"


class VolumeFiles:
    """The volumes in one folder. Used by one thread at a time, except for ``read``. Raises StorageError."""

    def __init__(self, disk: Disk, folder: Path, verified: Iterable[VolumeName] = ()) -> None:
        self._disk = disk
        self._folder = folder
        self._verified = set(verified)
        self._unsynced: set[VolumeName] = set()
        """Volumes whose last write failed. Their names may not be durable, so no new snapshot may rely on them."""
        self._in_use: WeakSet[Volume] = WeakSet()
        """Volumes that the state machine or a running backup may still read, even if no kept snapshot refers to
        them.
        """

    def path(self, name: VolumeName) -> Path:
        return self._folder / _file_name(name)

    def read(self, name: VolumeName, offset: int, length: int) -> bytes:
        """Read from a volume. The checksum is verified only for a whole volume; the caller must verify a partial
        read.
        """
        path, whole = self.path(name), length == name.size
        try:
            data = self._disk.read_at(path, offset, length + whole)
        except FileNotFoundError as error:
            raise _damaged(path, "it is missing") from error
        except OSError as error:
            raise disk_failure(error, "reading", path) from error
        if len(data) != length:
            raise _damaged(path, f"its size is not {name.size} bytes")
        if whole and google_crc32c.value(data) != name.checksum:
            raise _damaged(path, "its checksum is wrong")
        return data

    def verify(self, name: VolumeName) -> None:
        self.read(name, 0, name.size)

    def has(self, name: VolumeName) -> bool:
        """Whether an intact copy of the volume is on disk."""
        if name in self._unsynced:
            return False
        if name not in self._verified:
            with suppress(StorageCorrupt):
                self.verify(name)
                self._verified.add(name)
        return name in self._verified

    def write(self, name: VolumeName, data: bytes) -> None:
        """Durably write a volume. If this fails, an existing file of that name stays, since it may be in use."""
        temporary = self._folder / ("volume" + TEMPORARY)
        try:
            with closing(create_anew(self._disk, temporary)) as file:
                write_fully(file, 0, [data])
                file.sync()
                file.drop_cache()  # A volume is rarely read, so free its cached pages for the next volume.
            self._disk.rename(temporary, self.path(name))
            self._disk.sync_directory(self._folder)
        except OSError as error:
            self._unsynced.add(name)
            with suppress(OSError):
                self._disk.unlink(temporary)
            raise disk_failure(error, "writing", self.path(name)) from error
        self._unsynced.discard(name)
        self._verified.add(name)

    def attach(self, volume: Volume) -> Volume:
        """Make the volume read from its file, which frees its memory."""
        if volume not in self._in_use:
            volume.read, volume.location = partial(self.read, volume.name), str(self.path(volume.name))
            self._in_use.add(volume)
        return volume

    def prune(self, referenced: set[VolumeName]) -> bool:
        """Delete unreferenced volumes. Returns False if some remain because they are still being read.

        Deletions are not synced. If a crash undoes one, the next call repeats it.
        """
        needed = referenced | {volume.name for volume in self._in_use}
        self._verified &= needed
        present = set(names_in(self._disk, self._folder))
        # Report missing files now. Otherwise the loss would show only at the next read or start, when the other nodes'
        # copies may be gone too.
        if missing := sorted(set(map(_file_name, self._verified)) - present):
            _log.error("volumes_missing", count=len(missing), first=missing[0], next_step=REPAIR_VOLUME)
        with disk_errors("tidying", self._folder):
            for name in sorted(present - set(map(_file_name, needed))):
                if name.endswith(SUFFIX):
                    self._disk.unlink(self._folder / name)
        return needed == referenced


def _file_name(name: VolumeName) -> str:
    return f"{name.number:016d}-{name.size}-{name.checksum:08x}{SUFFIX}"


def _damaged(path: Path, what: str) -> StorageCorrupt:
    return StorageCorrupt(f"{path} is damaged: {what}", next_step=REPAIR_VOLUME)
