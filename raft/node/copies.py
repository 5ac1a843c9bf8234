"""Sends the whole state of a machine on disk to a follower, without storing it on this node.

A snapshot's label has its size and checksum, and comes before its first chunk. So the state is captured twice at one
index. The first capture is only measured, and the second is read as the follower asks for its chunks. A capture can be
read once, so each copy serves one follower, and a transfer that starts over gets a new one.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol

import google_crc32c

from ...base.errors import NotFound, SnapshotFailed
from ...base.logs import get_logger
from ...base.units import SECOND
from ..core.contents import Contents, Volume, encode_catalog
from ..core.entry import Snapshot
from ..core.events import Role
from .apply.staging import Captured
from .handle import LoopHandle
from .runner import Completion

_LOG = get_logger("fencepost.node")

IDLE_NS = 60 * SECOND
"""A capture is released once its follower has not taken a new chunk for this long."""
MEASURE_BYTES = 8 << 20
"""So much is measured in one job. Other transfers go on between the jobs."""


class Room(Protocol):
    """The free space on this node's disks."""

    log_bytes: int
    """How far the log may grow while it is kept for the newest copy."""

    def set_aside(self, size: int) -> None:
        """Make sure that a snapshot of this size can be stored, or raise :class:`SnapshotFailed`."""


class Keeper(Protocol):
    """Implemented by :class:`.snapshots.SnapshotKeeper`."""

    def run(self, work: Callable[[], Any], done: Completion) -> None: ...

    def write(self, label: Snapshot, captured: Captured | SnapshotFailed) -> None: ...

    def taken(self, label: Snapshot, made: Snapshot | None, error: BaseException | None, *, stored: bool) -> None: ...


class _Pass:
    """One reading of a capture. It counts the size and the checksum as a snapshot store does."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self.offset = self.checksum = 0
        self.has_ended = False
        self._pieces = _pieces(Contents.of(chunks))
        self._rest = memoryview(b"")

    def read(self, offset: int, length: int) -> bytes:
        """Go on to ``offset``, and read from there. A volume that lies before it is not read."""
        parts, end = [], offset + length
        while self.offset < end and self._fill(offset):
            is_wanted = self.offset >= offset
            count = (end if is_wanted else offset) - self.offset
            part, self._rest = self._rest[:count], self._rest[count:]
            self.offset += len(part)
            if is_wanted:
                parts.append(part)
        return b"".join(parts)

    def _fill(self, wanted_from: int) -> bool:
        if not self._rest:
            piece = next(self._pieces, None)
            if piece is None:
                self.has_ended = True
            elif not isinstance(piece, Volume):
                self._rest, self.checksum = memoryview(piece), google_crc32c.extend(self.checksum, piece)
            elif self.offset + piece.name.size <= wanted_from:
                self.offset += piece.name.size
            else:
                self._rest = memoryview(piece.read(0, piece.name.size))
        return not self.has_ended


def _pieces(contents: Contents) -> Iterator[bytes | Volume]:
    volumes = list(contents.volumes)
    yield encode_catalog([volume.name for volume in volumes])
    yield from volumes
    yield from contents.body


class Copy:
    """A capture on its way to one follower. ``read`` runs on the snapshots' thread, and all else on the loop."""

    def __init__(self, label: Snapshot, captured: Captured, now: int) -> None:
        self.label = label
        self.follower = ""
        self.differs = False
        """Whether this capture has turned out to have other bytes than the one that was measured."""
        self._moved_at, self._offset = now, 0
        self._captured: Captured | None = captured
        self._pass: _Pass | None = _Pass(captured.contents)
        self._latest = (-1, b"")
        """The chunk that was read last, with its offset. It outlives the capture, because a follower may ask again.

        So a follower that keeps refusing the first chunk costs no further capture.
        """

    def read(self, offset: int, length: int) -> bytes:
        """Raises :class:`NotFound` if only a new copy can help, and :class:`SnapshotFailed`."""
        if offset == self._latest[0]:
            return self._latest[1]
        reading, size = self._pass, self.label.size_bytes
        if reading is None or offset < reading.offset or not length:
            raise NotFound("the copy has ended")
        try:
            data = reading.read(offset, length)
            is_last = offset + length == size
            if len(data) < length or (is_last and (reading.read(size, 1) or reading.checksum != self.label.checksum)):
                self.differs = True
                raise NotFound("two snapshots of one state differ")
        except SnapshotFailed:
            if self._pass is None:
                raise NotFound("the copy was released while it was read") from None
            raise
        self._latest = offset, data
        return data

    def release_if_unused(self, now: int) -> None:
        offset, data = self._latest
        if offset != self._offset:
            self._moved_at, self._offset = now, offset
        if offset + len(data) == self.label.size_bytes or now - self._moved_at >= IDLE_NS:
            self.release()
        if len(data) == self.label.size_bytes and now - self._moved_at >= IDLE_NS:
            self._latest = (-1, b"")  # A follower that refuses a copy of one chunk would be sent it for ever.

    def release(self) -> None:
        captured, self._captured, self._pass = self._captured, None, None
        if captured is not None:
            captured.release()


class Copies:
    """The copies that this node is making or sending. Its owner calls :meth:`tidy` regularly."""

    def __init__(self, keeper: Keeper, loop: LoopHandle, room: Room) -> None:
        self.room = room
        self._keeper = keeper
        self._loop = loop
        self._copies: list[Copy] = []
        self._stores = False
        """Whether two captures of this machine have differed. Its copies are then stored before they are sent."""

    # -- measuring ----------------------------------------------------------------------------------

    def take(self, label: Snapshot) -> None:
        both: list[Captured | SnapshotFailed] = []

        def captured(outcome: Captured | SnapshotFailed) -> None:
            both.append(outcome)
            if len(both) == 2:
                self._captured(label, *both)

        for _ in range(2):
            self._loop.applier.capture_then(True, captured)

    def _captured(self, label: Snapshot, first: Captured | SnapshotFailed, second: Captured | SnapshotFailed) -> None:
        if isinstance(first, Captured) and isinstance(second, Captured) and second.whole:
            return self._measure(label, _Pass(first.contents), first, second)
        if isinstance(first, SnapshotFailed):
            first, second = second, first
        if isinstance(first, Captured):
            first.release()
        return self._keeper.write(label, second)

    def _measure(self, label: Snapshot, reading: _Pass, first: Captured, second: Captured) -> None:
        def measure() -> None:
            reading.read(reading.offset, MEASURE_BYTES)
            if reading.has_ended and self._stores:
                self.room.set_aside(reading.offset)

        def measured(_: None, error: BaseException | None) -> None:
            is_wanted = error is None and self._may_send()
            if is_wanted and not reading.has_ended:
                return self._keeper.run(measure, measured)
            first.release()
            if not is_wanted:
                second.release()
                return self._keeper.taken(label, None, error, stored=False)
            if self._stores:
                return self._keeper.write(label, second)
            made = label._replace(size_bytes=reading.offset, checksum=reading.checksum)
            self._copies.append(Copy(made, second, self._loop.now()))
            return self._keeper.taken(label, made, None, stored=False)

        self._keeper.run(measure, measured)

    def _may_send(self) -> bool:
        loop = self._loop
        return loop.raft.role is Role.LEADER and not loop.applier.stalled and not loop.stopped

    # -- sending ------------------------------------------------------------------------------------

    def find(self, follower: str, label: Snapshot) -> Copy | None:
        """The copy that this follower is being sent. The first request decides whose it is."""
        for owner in (follower, ""):
            for copy in self._copies:
                if (copy.follower, copy.label) == (owner, label):
                    copy.follower = follower
                    return copy
        return None

    def drop(self, copy: Copy) -> None:
        if copy.differs and not self._stores:
            self._stores = True
            reason = "two snapshots of one state have different bytes, so a copy needs room in the data directory"
            _LOG.warning("copies_are_stored", reason=reason)
        copy.release()
        if copy in self._copies:
            self._copies.remove(copy)

    def tidy(self, now: int) -> None:
        """Release the captures that no follower is using."""
        raft = self._loop.raft
        sent = {peer: progress.sending.snapshot for peer, progress in raft.progress.items()}
        offered = [*sent.values(), raft.offer.snapshot if raft.offer else None]
        for copy in list(self._copies):
            if self._may_send() and copy.label in ([sent.get(copy.follower)] if copy.follower else offered):
                copy.release_if_unused(now)
            else:
                self.drop(copy)
