"""Looks for a living cluster at a SQLite file, without opening it as a database.

A leader keeps its connection open, and in WAL mode every open connection holds a lock on the file. A copy has no such
lock. Only Linux says which processes hold it.
"""

import fcntl
import os
import struct
import sys
from contextlib import suppress
from pathlib import Path

from ...base.drills import DRILL_ORIGIN
from ...base.holds import HOLD_ORIGIN
from ...outbox.sighting import Sighting
from ..common.errors import misconfigured

_FLOCK = struct.Struct("hhqqi4x")
_SHARED_RANGE = (0x40000002, 510)
"""The bytes that SQLite locks for a reader."""
_UNKNOWN = "a process of another user or container that has the file open, and may be a node"
_RELEASED = b"\xa8released\xc3"
"""The msgpack bytes of ``released: true``, which an identity file contains once its hold has ended."""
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
    user = min(filter(None, map(_as_user, sorted(holders))), key=_UNKNOWN.__eq__, default="")
    return seen._replace(user=user, shows_users=user != _UNKNOWN)


def _holders(inode: int) -> list[int]:
    """The processes with a lock on the file. The device is not compared, since some file systems report another."""
    with suppress(OSError):
        rows = (line.split() for line in Path("/proc/locks").read_text(encoding="ascii").splitlines())
        return [int(row[4]) for row in rows if row[1] == "POSIX" and row[5].endswith(f":{inode}")]
    return []


def _as_user(pid: int) -> str:
    """Describe the process if it runs a node of a live cluster.

    Returns "" if it runs no node, like a web server's worker or a shell, or only a node of a drill or a held cluster.
    """
    try:
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                opened = descriptor.readlink()
                identity = Path(f"/proc/{pid}/root{opened.parent}/identity")
                if opened.name == "lock" and _is_living(identity.read_bytes()):
                    return f"process {pid}, which runs the node of {opened.parent}"
    except OSError:
        return "" if _has_ended(pid) else _UNKNOWN
    return ""


def _is_living(identity: bytes) -> bool:
    is_held = HOLD_ORIGIN.encode() in identity and _RELEASED not in identity
    return not is_held and DRILL_ORIGIN.encode() not in identity


def _has_ended(pid: int) -> bool:
    """Whether the process is known to have ended.

    One in another container has no positive id, and cannot be checked.
    """
    try:
        if pid > 0:
            os.kill(pid, 0)  # The signal 0 is not sent, and only asks whether the process exists.
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False
