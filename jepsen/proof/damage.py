"""Injects bit rot into a node's files, but only at places where recovery can tell it from a torn write."""

from pathlib import Path

from ...storage.log.records import SECTOR_BYTES, header_at
from ...storage.log.segments import HEADER_BYTES, decode_segment_header
from ...testing.virtual.files.disk import NO_LIMIT, SimDisk
from ..sim.on_disk.store import FILE, LOST_FILE


def rot_somewhere(disk: SimDisk, place: int, mask: int) -> bool:
    """Flip bits in one byte of a file. Returns False if no byte is suitable."""
    files = [(path, size) for path in disk.files() if (size := _rottable_bytes(disk, path)) > 0]
    if not files:
        return False
    # Make log segments more likely to be chosen, because there are few of them compared with the other files.
    files += 5 * [(path, size) for path, size in files if path.suffix == ".log"]
    path, size = files[place % len(files)]
    # Skip zeros, which are mostly padding.
    content = disk.read(path)
    places = [at for at in range(size) if content[at]]
    if not places:
        return False
    disk.rot(path, places[place // len(files) % len(places)], mask)
    return True


def _rottable_bytes(disk: SimDisk, path: Path) -> int:
    """How many bytes at the start of the file may be damaged. The log's last record is excluded, because damage there
    looks like a torn write.
    """
    content = disk.read(path)
    if path.name == "lock" or path in (FILE, LOST_FILE):
        return 0
    if path.suffix != ".log" or path != max(each for each in disk.files() if each.suffix == ".log"):
        return len(content)
    # A recycled file still has records of its earlier use after the last one. They are invalid under the new salt.
    seed = decode_segment_header(path, content, 0).seed
    sectors = range(HEADER_BYTES, len(content), SECTOR_BYTES)
    return max((offset for offset in sectors if header_at(content, seed, offset)), default=0)


def clear_faults(disk: SimDisk) -> None:
    """Cancel all pending disk faults without changing the contents."""
    disk.capacity_bytes = disk.write_bytes_max = NO_LIMIT
    disk.broken.clear()
    disk.cancel_end()
    disk._faults.clear()
