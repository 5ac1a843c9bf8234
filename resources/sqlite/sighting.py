"""Looks for a living cluster at a SQLite file, without opening it as a database.

A leader keeps its connection open, and in WAL mode every open connection holds a lock on the file. A copy has no such
lock. Only Linux says which processes hold it.
"""

from __future__ import annotations

import fcntl
import os
import struct
import sys
from contextlib import suppress
from pathlib import Path

from ...base.drills import DRILL_ORIGIN
from ...outbox.sighting import Sighting
from ..common.errors import misconfigured

_FLOCK = struct.Struct("hhqqi4x")
_SHARED_RANGE = (0x40000002, 510)
"""The bytes that SQLite locks for a reader."""
_descriptors: dict[tuple[int, int], int] = {}
"""These are never closed, because closing one would release the locks of this process's own connections."""


def sight(name: str, path: Path, *, watch: bool) -> Sighting:
    """Blocks. Without ``watch``, only the file is named. Raises :class:`ConfigurationError`."""
    try:
        status = path.stat()
        file = status.st_dev, status.st_ino
        seen = Sighting(f"{path.resolve()} {file}")
        if not watch or sys.platform != "linux":
            return seen
        if file not in _descriptors:
            _descriptors[file] = os.open(path, os.O_RDONLY)
        asked = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, *_SHARED_RANGE, 0)
        lock, *_, pid = _FLOCK.unpack(fcntl.fcntl(_descriptors[file], fcntl.F_GETLK, asked))
    except OSError as error:
        raise misconfigured(name, f"{path} cannot be read: {error.strerror}", "copy the database there") from error
    holders = {*([] if lock == fcntl.F_UNLCK else [pid]), *_holders(status.st_ino)}
    return seen._replace(user=next(filter(None, map(_as_user, sorted(holders))), ""), shows_users=True)


def _holders(inode: int) -> list[int]:
    """The processes with a lock on the file. The device is not compared, since some file systems report another."""
    with suppress(OSError):
        rows = (line.split() for line in Path("/proc/locks").read_text(encoding="ascii").splitlines())
        return [int(row[4]) for row in rows if row[1] == "POSIX" and row[5].endswith(f":{inode}")]
    return []


def _as_user(pid: int) -> str:
    """Empty if the process runs no node, like a web server's worker or a shell, or only that of a drill."""
    try:
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                opened = descriptor.readlink()
                identity = Path(f"/proc/{pid}/root{opened.parent}/identity")
                if opened.name == "lock" and DRILL_ORIGIN.encode() not in identity.read_bytes():
                    return f"process {pid}, which runs the node of {opened.parent}"
    except OSError:
        return "a process of another user or container that has the file open, and may be a node"
    return ""
