"""The spare: a preallocated file that becomes the next segment.

A sync costs about half as much if it does not change the file's size. Each new segment therefore starts as a full-size
file. If possible, that is a trimmed segment, which needs no extra writes. Otherwise it is a file of zeros, written
gradually while the second half of the active segment fills up.

A recycled file still contains old records. They fail their header checksums in the new segment, because it gets a
different salt (:meth:`Spare.draw_salt`). A sector of zeros marks the end of the new records (see ``segments``).

The spare has a temporary name, so every start deletes it, and its contents after a crash do not matter. It joins the
log only when it is given a header and renamed.
"""

import contextlib
from collections.abc import Callable
from pathlib import Path

from ...base.errors import StorageError
from ..disk import Disk, File, write_fully
from ..failures import disk_errors, disk_failure, is_full
from ..statefiles import TEMPORARY, create_anew
from .records import salt_seed
from .segments import (
    HEADER_BYTES,
    ActiveSegment,
    SegmentHeader,
    decode_segment_header,
    encode_segment_header,
    end_mark,
    segment_name,
    zeros_ahead,
)

SPARE = "spare" + TEMPORARY

SHORTEST = 8
"""A segment is recycled only if it is at least 1/``SHORTEST`` of the full segment size."""


class Spare:
    """Manages the single spare file in a log's directory. Used only by the writer."""

    def __init__(self, disk: Disk, directory: Path, segment_bytes: int) -> None:
        self.allowed = True
        """Whether the disk has enough free space to keep a spare."""
        self._disk = disk
        self._path = directory / SPARE
        self._segment_bytes = segment_bytes
        self._file: File | None = None
        self.size = 0
        """The spare's current size in bytes; 0 if there is none."""
        self._old_seed: int | None = None

    def prepare(self, end: int) -> None:
        """Extend the spare with zeros, keeping pace with the active segment, which is filled up to ``end``.

        This is only an optimization, so on a full disk the spare is deleted. Other failures raise StorageError.
        """
        limit = self._segment_bytes
        if not self.allowed or self._old_seed is not None or self.size >= limit:
            return
        piece = zeros_ahead(limit - self.size)
        # Once the active segment is half full, grow the spare twice as fast as the segment, so that the spare is ready
        # when the segment is full.
        if self.size + len(piece) > 2 * end - limit + len(piece):
            return
        try:
            if self._file is None:
                self._file = create_anew(self._disk, self._path)
            write_fully(self._file, self.size, [piece])
            self._file.sync_data()
        except OSError as error:
            if not is_full(error):
                raise disk_failure(error, "preparing", self._path) from error
            self.allowed = False
            self.give_up()
        else:
            self.size += len(piece)

    def recycle(self, path: Path) -> bool:
        """Try to keep a trimmed segment as the spare. If this returns False, the caller must delete the segment."""
        disk, limit = self._disk, self._segment_bytes
        if not self.allowed:
            return False
        try:
            size = disk.size(path)
            if size <= self.size or not limit // SHORTEST <= size <= 2 * limit:
                return False
            seed = decode_segment_header(path, disk.read_at(path, 0, HEADER_BYTES), 0).seed
            self.close()
            disk.rename(path, self._path)
            self._file = disk.open(self._path, create=False)
        except StorageError:
            # The segment's header is corrupt. That is harmless, because the segment is no longer needed.
            return False
        except OSError as error:
            raise disk_failure(error, "recycling", path) from error
        self.size, self._old_seed = size, seed
        return True

    def draw_salt(self, entropy: Callable[[int], bytes]) -> bytes:
        """Choose a salt under which the file's old records fail their checksums."""
        salt = entropy(16)
        while salt_seed(salt) == self._old_seed:
            salt = entropy(16)
        return salt

    def become(self, header: SegmentHeader) -> ActiveSegment:
        """Durably turn the spare, which must exist, into the segment with this header."""
        path = self._path.with_name(segment_name(header.number))
        file = self._file
        assert file is not None
        recycled = self.recycled
        with disk_errors("creating", path):
            write_fully(file, 0, [encode_segment_header(header), end_mark(HEADER_BYTES, self.size if recycled else 0)])
            file.sync_data()
            self._disk.rename(self._path, path)
            self._disk.sync_directory(path.parent)
        segment = ActiveSegment(file, path, header, HEADER_BYTES, allocated=self.size, recycled=recycled)
        self._forget()
        return segment

    @property
    def recycled(self) -> bool:
        """Whether the spare is a recycled segment and so holds old records."""
        return self._old_seed is not None

    def give_up(self) -> bool:
        """Delete the spare. Returns whether there was one."""
        if self._file is None:
            return False
        self.close()
        with contextlib.suppress(OSError):
            self._disk.unlink(self._path)
        return True

    def close(self) -> None:
        """Close the file. The next start deletes it."""
        if self._file is not None:
            with contextlib.suppress(OSError):
                self._file.close()
        self._forget()

    def _forget(self) -> None:
        self._file, self.size, self._old_seed = None, 0, None
