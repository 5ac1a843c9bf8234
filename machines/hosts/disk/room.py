"""Keeps a copy or a backup from filling the disks of the node that gives it.

While a snapshot of the machine is open, its engine cannot reuse space. SQLite's WAL, for example, only grows, and the
log is kept for the follower too. Together they may use a share of the free room. Batches slow down as that share is
used up. They get larger then, and write fewer pages for each command. If that does not suffice, the snapshot is closed.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from ....base.errors import SnapshotFailed
from ....base.units import SECOND
from ..interface import Site
from .inbox import Inbox
from .sharing import StateCopy

SHARE = 1 / 3
"""The part of the free room that may be used. Emptying the WAL can take as much again, as the database grows first."""
FLOOR_BYTES = 256 << 20
"""If a machine's file sizes are unknown, writes may use all free room except this, and at least the share."""
UNPACED_SHARE = 1 / 4
"""Batches are not slowed down until this part of the share is used."""
LASTS_NS = 30 * SECOND
"""Batches are paced so that the rest of the share would last this long, or as long as the copy has taken so far."""
STORED_SHARE = 2 / 3
"""A copy that has to be stored may take at most this part of the free room."""
_UNKNOWN = 1 << 62


class Room:
    """Measures free room and paces batches. It runs on the machine's thread, unless a method says otherwise."""

    def __init__(self, site: Site, inbox: Inbox | None, file_bytes: Callable[[], Mapping[str, int]]) -> None:
        self.log_bytes = _UNKNOWN
        self._loop = site.loop
        self._directory = site.directory
        self._inbox = inbox
        self._file_bytes = file_bytes
        self._copies: list[StateCopy] = []
        self._free_at_start: list[int] = []
        self._began_at = self._own_at_start = self._pause_ns = 0
        self._used = 0.0
        """The largest part of the share that has been in use, from 0 to 1."""

    def free_bytes(self) -> list[int]:
        """On any thread, the room for the data directory, and for the machine's files if their place is known."""
        free = [_UNKNOWN, _UNKNOWN]
        with suppress(OSError):  # Work goes on even if a file system cannot report its free space.
            free[0] = self._directory.disk.free_bytes(self._directory.path)
            if self._inbox is not None:
                free[1] = self._inbox.space().free_bytes
        return free

    def watch(self, copy: StateCopy) -> None:
        """Pace the batches while ``copy`` is open. Copies that overlap have one share between them."""
        self._copies = [each for each in self._copies if each.is_open]
        if not self._copies:
            self._free_at_start, self._began_at, self._used = self.free_bytes(), self._loop.now(), 0
            self._own_at_start = self._own_bytes() or 0
        self._copies.append(copy)
        self.log_bytes = int(SHARE * self._free_at_start[0])

    def set_aside(self, size: int) -> None:
        """On the snapshots' thread, allow for a copy that is about to be stored in the data directory."""
        if size > STORED_SHARE * (free := self.free_bytes()[0]):
            raise SnapshotFailed(
                f"a copy of the state has {size >> 20} MiB, and the data directory has only {free >> 20} MiB free",
                next_step="free space, or let the machine's snapshot give the same bytes for the same state",
            )
        self._free_at_start = [self._free_at_start[0] - size, *self._free_at_start[1:]]
        self.log_bytes = int(SHARE * self._free_at_start[0])

    def paced[T](self, work: Callable[[], T], done: Callable[[T], None]) -> tuple[Callable[[], T], Callable[[T], None]]:
        """On the loop, wrap a batch and its completion. The pause passes on the loop, and leaves the thread free."""
        if not self._copies:
            return work, done

        def measured() -> T:
            result = work()
            self._pause_ns = self._pace()
            return result

        def finish(result: T) -> None:
            if not self._loop.stopped:
                done(result)

        def delayed(result: T) -> None:
            if self._pause_ns:
                self._loop.event_loop.call_later(self._pause_ns / SECOND, self._loop.guarded(partial(finish, result)))
            else:
                done(result)

        return measured, delayed

    def _own_bytes(self) -> int | None:
        """A count that rises with the machine's files and with the log. None if the machine does not tell its size."""
        sizes = self._file_bytes()
        return sum(sizes.values()) + self._loop.raft.log_growth if sizes else None

    def _share_used(self, free_at_start: int, free: int, own_bytes: int | None) -> float:
        lost = max(free_at_start - free, 0)
        if own_bytes is None:
            return lost / max(SHARE * free_at_start, free_at_start - FLOOR_BYTES, 1)
        # Count only our own growth as used. What others write, such as a backup, just makes the share smaller.
        held = min(lost, max(own_bytes - self._own_at_start, 0))
        return held / max(SHARE * (free + held), 1)

    def _pace(self) -> int:
        """How long to wait after this batch. Closes the snapshots if their share is used up."""
        self._copies = [each for each in self._copies if each.is_open]
        places = list(zip(self._free_at_start, self.free_bytes(), strict=True))
        before, own_bytes = self._used, self._own_bytes()
        self._used = used = max(before, *(self._share_used(*place, own_bytes) for place in places))
        if used >= 1:
            left = min(free for _, free in places)
            error = SnapshotFailed(
                f"a copy of the state was given up, because writes meanwhile left only {left >> 20} MiB free",
                next_step="free space on this node, or write less until the copy or the backup has ended",
            )
            for copy in self._copies:
                copy.close(error)
        if not self._copies or not UNPACED_SHARE < used < 1:
            return 0
        lasts_ns = max(LASTS_NS, self._loop.now() - self._began_at)
        # Limit the pause, because a longer one would make the machine count as lagging.
        return min(int(lasts_ns * (used - before) / (1 - used)), self._loop.raft.options.election_timeout // 2)
