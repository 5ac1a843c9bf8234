"""The disk states that a crash between two operations can leave.

* *kill*: all writes survive, because the page cache outlives the process.
* *power*: only synced data survives. Contents need a sync of the file, names a sync of the directory.
* *torn*: like kill, but the last write stops after 0 bytes, 1 byte, half, its last whole sector or all but one byte.
  The rest is missing or zeroed.
* *torn power*: like torn, and all other unsynced data is lost.
* *drop*: like kill, but one unsynced write or truncation is lost while later ones survive.
* *names*: like kill, but one unsynced create, rename or delete is undone.
* *mixed*: a random subset of the unsynced sectors, truncations and names survives.
"""

from collections.abc import Iterator
from random import Random

from ...testing.virtual.files.disk import Image, SimDisk
from ...testing.virtual.files.inodes import SECTOR_BYTES, Change, Content, Directory, Inode, Names, patched, rename

MIXED = 2
"""How many random power losses are tried at each crash point."""


def crash_states(
    disk: SimDisk, place: str, *, mixed: int = MIXED, systematic: bool = True
) -> Iterator[tuple[str, Image]]:
    """Yield each disk state that a crash could leave now, with its name. ``place`` seeds the random choice of which
    unsynced changes survive.

    Without ``systematic``, the states that tear or drop one particular change are left out, which makes a search
    several times faster.
    """
    yield "kill", disk.image()
    yield "power", disk.after_power_loss().image()
    if systematic:
        yield from _torn(disk)
        yield from _one_change_lost(disk)
    for number in range(mixed):
        yield f"mixed {number}", disk.after_power_loss(Random(f"{place} {number}")).image()


def _one_change_lost(disk: SimDisk) -> Iterator[tuple[str, Image]]:
    for _, node in [("", disk.top), *disk.top.walk()]:
        count = len(node.pending)
        for missing in range(count):
            if isinstance(node, Inode):
                content = node.medium_with(node.pending[:missing] + node.pending[missing + 1 :])
                yield f"drop {missing + 1} of {count}", _image(disk.top, {node: content}, {})
            elif (names := _without(node, missing)) is not None:
                yield f"name {missing + 1} of {count} undone", _image(disk.top, {}, {node: names})


def _image(
    top: Directory, files: dict[Inode, Content], names: dict[Directory, Names], *, power: bool = False, above: str = ""
) -> Image:
    """The disk's contents after a kill or, with ``power``, after a power loss. ``files`` and ``names`` override the
    contents of particular files and directories.
    """
    found: Image = {}
    for name, node in names.get(top, top.synced if power else top.seen).items():
        path = f"{above}/{name}"
        if isinstance(node, Inode):
            found[path] = bytes(files.get(node, node.medium if power else node.cache))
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
    """The directory's entries if the unsynced change ``missing`` is lost. None if a later change depends on the lost
    one.
    """
    names = dict(directory.synced)
    for change in directory.pending[:missing] + directory.pending[missing + 1 :]:
        needed = change.gone or (change.name if change.node is None else "")
        if needed and needed not in names:
            return None
        rename(names, change)
    return names
