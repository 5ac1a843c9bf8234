"""The chain of segments: its manifest, rolling to a new segment, and trimming old ones.

The manifest names the first and last segment, so that a loss at either end is detected. Without it a trimmed log would
look like one that lost its first segment.

A crash leaves either the old chain or the new one. A new segment is synced, added to the manifest and only then used.
An old one is durably removed from the manifest before it is deleted or recycled; leftovers are deleted later.
"""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from ..directory.disk_space import DiskSpace
from ..disk import Disk
from ..failures import corrupt_file, disk_errors, disk_failure
from ..statefiles import read_state, write_state
from .segments import (
    HEADER_BYTES,
    ActiveSegment,
    SegmentHeader,
    create_segment,
    open_segment,
    segment_name,
    segment_number,
)
from .spare import Spare
from .state import LogState

MANIFEST = "manifest"
VERSION = 2
"""Version 1 had no ``first_segment``: its log begins with segment 1."""


class Manifest(NamedTuple):
    first: int
    """The first segment of the log. Earlier ones are obsolete."""
    last: int
    """The highest segment number that has been in use."""


def read_manifest(disk: Disk, directory: Path, instance: bytes) -> Manifest:
    """Raises StorageCorrupt, StorageFormatUnknown, StorageError."""
    path = directory / MANIFEST
    body = read_state(disk, path, MANIFEST, VERSION)
    first, last = body.get("first_segment", 1), body.get("last_segment")
    if body.get("instance") != instance or type(first) is not int or type(last) is not int:
        raise corrupt_file(path, "it belongs to another directory")
    if not 1 <= first <= last:
        raise corrupt_file(path, f"it counts segments from {first} to {last}")
    return Manifest(first, last)


def write_manifest(disk: Disk, directory: Path, instance: bytes, manifest: Manifest) -> None:
    body = {"instance": instance, "first_segment": manifest.first, "last_segment": manifest.last}
    write_state(disk, directory / MANIFEST, MANIFEST, body, VERSION)


def last_segment(disk: Disk, directory: Path) -> int:
    """The highest segment number in the directory; 0 if there are no segments."""
    return max(_numbers(disk, directory), default=0)


def roll(
    disk: Disk,
    active: ActiveSegment,
    spare: Spare,
    entropy: Callable[[int], bytes],
    state: LogState,
    first: int,
    space: DiskSpace,
) -> ActiveSegment:
    """Finish the active segment and start the next one, using the spare file if there is one.

    The new segment is synced, renamed into place and added to the manifest before any record is written to it.
    """
    active.finish()
    directory = active.path.parent
    number = active.header.number + 1
    header = SegmentHeader(number, active.end, spare.draw_salt(entropy), active.header.instance, state)
    following = space.retry_if_full(lambda: _begin(disk, directory, header, spare))
    space.retry_if_full(lambda: write_manifest(disk, directory, header.instance, Manifest(first, number)))
    active.close()
    return following


def _begin(disk: Disk, directory: Path, header: SegmentHeader, spare: Spare) -> ActiveSegment:
    if spare.size:
        return spare.become(header)
    return open_segment(disk, create_segment(disk, directory, header), header, HEADER_BYTES)


def trim(disk: Disk, directory: Path, instance: bytes, manifest: Manifest, spare: Spare, space: DiskSpace) -> None:
    """Make ``manifest.first`` the log's first segment, and delete or recycle the earlier ones."""
    space.retry_if_full(lambda: write_manifest(disk, directory, instance, manifest))
    remove_before(disk, directory, manifest.first, spare)


def remove_before(disk: Disk, directory: Path, first: int, spare: Spare | None = None) -> None:
    """Delete the segments numbered below ``first``, oldest first. One may be kept as the spare."""
    numbers = sorted(number for number in _numbers(disk, directory) if number < first)
    with disk_errors("trimming", directory):
        for number in numbers:
            path = directory / segment_name(number)
            if spare is None or not spare.recycle(path):
                disk.unlink(path)
        if numbers:
            disk.sync_directory(directory)


def _numbers(disk: Disk, directory: Path) -> list[int]:
    try:
        names = disk.list_directory(directory)
    except FileNotFoundError as error:
        raise corrupt_file(directory, "the log's directory is missing") from error
    except OSError as error:
        raise disk_failure(error, "listing", directory) from error
    return [number for number in map(segment_number, names) if number is not None]
