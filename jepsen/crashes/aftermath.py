"""Every disk that a crash can leave, between one operation and the next.

* *kill*: everything that was written is there; the cache outlives the process.
* *power*: only what was synced is there: bytes by a sync of their file, names by one of their directory.
* *torn*: as kill, and of the last write only the first 0 bytes, 1, half, the last multiple of a sector, all
  but one; what is missing is not there, or is there as zeros.
* *torn power*: the same, but nothing else that was not synced is there.
* *drop*: as kill, and one write or cut that was not synced is missing, though later ones are there.
* *names*: as kill, and one name that was not synced is as it was: made, moved or removed for nothing.
* *mixed*: of everything that was not synced, sectors, cuts and names, what chance leaves.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from ..sim.disk import Image, SimDisk
from ..sim.inodes import SECTOR_BYTES, Change, Directory, Inode, Names, patched, rename

MIXED = 2
"""How many random power losses are tried at each place."""


def aftermaths(disk: SimDisk, place: str) -> Iterator[tuple[str, Image]]:
    """Each disk that may be left if everything stops now, with its cause. ``place`` is the seed."""
    yield "kill", disk.image()
    yield "power", disk.after_power_loss().image()
    yield from _torn(disk)
    for _, node in [("", disk.top), *disk.top.walk()]:
        count = len(node.pending)
        for missing in range(count):
            if isinstance(node, Inode):
                content = node.medium_with(node.pending[:missing] + node.pending[missing + 1 :])
                yield f"drop {missing + 1} of {count}", _image(disk.top, {node: content}, {})
            elif (names := _without(node, missing)) is not None:
                yield f"name {missing + 1} of {count} undone", _image(disk.top, {}, {node: names})
    for number in range(MIXED):
        yield f"mixed {number}", disk.after_power_loss(Random(f"{place} {number}")).image()


def _image(
    top: Directory, files: dict[Inode, bytes], names: dict[Directory, Names], *, power: bool = False, above: str = ""
) -> Image:
    """What a kill or a ``power`` loss leaves, with these ``files`` and ``names`` replaced."""
    found: Image = {}
    for name, node in names.get(top, top.synced if power else top.seen).items():
        path = f"{above}/{name}"
        if isinstance(node, Inode):
            found[path] = files.get(node, node.medium if power else node.cache)
        else:
            found |= {path: None, **_image(node, files, names, power=power, above=path)}
    return found


def _torn(disk: SimDisk) -> Iterator[tuple[str, Image]]:
    if disk.last_write is None:
        return
    written, before, (offset, data) = disk.last_write
    assert data is not None
    size = len(data)
    for cut in sorted({0, 1, size // 2, size // SECTOR_BYTES * SECTOR_BYTES, size - 1} & set(range(size))):
        for zeros in (b"", bytes(size - cut)):
            kind = f"torn {cut} of {size}{' and zeros' if zeros else ''}"
            part = Change(offset, data[:cut] + zeros)
            yield kind, _image(disk.top, {written: patched(before, part)}, {})
            yield f"{kind}, power", _image(disk.top, {written: patched(written.medium, part)}, {}, power=True)


def _without(directory: Directory, missing: int) -> Names | None:
    """The names without one pending change; None if a later change depends on it."""
    names = dict(directory.synced)
    for change in directory.pending[:missing] + directory.pending[missing + 1 :]:
        needed = change.gone or (change.name if change.node is None else "")
        if needed and needed not in names:
            return None
        rename(names, change)
    return names
