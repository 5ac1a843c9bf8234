"""The durability rules of the simulated disk: what a write, a truncation, a sync and a power loss leave.

A file's bytes and a directory's entries exist twice: in the page cache and on the durable medium. The unsynced changes
are listed separately. File contents are immutable, so a copy of a tree can share them.
"""

from collections.abc import Iterable, Iterator
from functools import cache, reduce
from itertools import pairwise
from random import Random
from typing import NamedTuple

SECTOR_BYTES = 512


class Change(NamedTuple):
    """A write of ``data`` at ``offset``, or a truncation to the size ``offset`` if ``data`` is None."""

    offset: int
    data: bytes | None


class Content(NamedTuple):
    """A file's bytes: ``head``, padded with zeros to ``size``. The zeros are not stored. Otherwise every write to a log
    segment would copy the mebibyte that the segment has preallocated.
    """

    head: bytes
    size: int

    @classmethod
    def of(cls, data: bytes) -> Content:
        return cls(data, len(data))

    def __bytes__(self) -> bytes:
        return self.head.ljust(self.size, b"\0")


EMPTY = Content.of(b"")


def patched(content: Content, change: Change) -> Content:
    offset, data = change
    head = content.head[:offset]
    if data is None:
        return Content(head, offset)
    end = offset + len(data)
    if end < len(content.head) or data != bytes(len(data)):
        head = b"".join((head.ljust(offset, b"\0"), data, content.head[end:]))
    return Content(head, max(content.size, end))


class Inode:
    __slots__ = ("cache", "medium", "pending")

    def __init__(self, content: Content = EMPTY) -> None:
        self.cache = content
        self.medium = content
        self.pending: list[Change] = []

    def change(self, change: Change) -> None:
        self.cache = patched(self.cache, change)
        self.pending.append(change)

    def medium_with(self, changes: Iterable[Change]) -> Content:
        return reduce(patched, changes, self.medium)

    def sync(self, *, metadata: bool, fails: bool = False) -> None:
        """Make pending changes durable. A failed sync marks its pages clean without writing them, so the next sync
        succeeds although that data is missing.

        Without ``metadata``, as with fdatasync, a truncation does not become durable. If it takes effect in a later
        power loss, it does not remove data that was synced after it.
        """
        covered = [change for change in self.pending if metadata or change.data is not None]
        if not fails:
            self.medium = self.medium_with(covered)
        self.pending = [Change(self.cache.size, None)] if len(covered) < len(self.pending) else []

    def after_power_loss(self, chance: Random | None) -> Inode:
        if chance is None:
            return Inode(self.medium)
        return Inode(self.medium_with(part for change in self.pending for part in _tear(change, chance)))

    def clone(self) -> Inode:
        twin = Inode(self.medium)
        twin.cache, twin.pending = self.cache, list(self.pending)
        return twin


def _tear(change: Change, chance: Random) -> list[Change]:
    """The parts of an unsynced change that survive a power loss: none, all, or some sectors. Sector boundaries are
    counted from the start of either the file or the write.
    """
    offset, data = change
    parts = [change]
    if data is not None and chance.random() < 0.75:
        first = SECTOR_BYTES - chance.choice((0, offset % SECTOR_BYTES))
        borders = (0, *range(first, len(data), SECTOR_BYTES), len(data))
        parts = [Change(offset + start, data[start:end]) for start, end in pairwise(borders)]
    return [part for part in parts if chance.random() < 0.5]


class NameChange(NamedTuple):
    """An atomic directory change: link ``name`` to ``node`` (or remove it, if None) and remove ``gone``."""

    name: str
    node: Inode | Directory | None
    gone: str = ""


Names = dict[str, "Inode | Directory"]


def rename(names: Names, change: NameChange) -> None:
    names.pop(change.gone, None)
    if change.node is None:
        names.pop(change.name, None)
    else:
        names[change.name] = change.node


class Directory:
    __slots__ = ("pending", "seen", "synced")

    def __init__(self, names: Names | None = None) -> None:
        self.seen = names or {}
        self.synced = dict(self.seen)
        self.pending: list[NameChange] = []

    def change(self, change: NameChange) -> None:
        rename(self.seen, change)
        self.pending.append(change)

    def walk(self, above: str = "") -> Iterator[tuple[str, Inode | Directory]]:
        """All paths under this directory, each directory before its contents."""
        for name, node in self.seen.items():
            yield f"{above}/{name}", node
            if isinstance(node, Directory):
                yield from node.walk(f"{above}/{name}")

    def after_power_loss(self, chance: Random | None) -> Directory:
        """The tree after a power loss: everything synced and, if ``chance`` is given, a random part of the unsynced
        changes. If a file ends up with two names, both refer to the same inode.
        """
        names = dict(self.synced)
        for change in self.pending:
            if chance is not None and chance.random() < 0.5:
                rename(names, change)
        left = {node: node.after_power_loss(chance) for node in names.values()}
        return Directory({name: left[node] for name, node in names.items()})

    def clone(self) -> Directory:
        """An independent tree in which the same changes are still pending."""
        clone = cache(lambda node: node and node.clone())
        twin = Directory({name: clone(node) for name, node in self.synced.items()})
        twin.seen = {name: clone(node) for name, node in self.seen.items()}
        twin.pending = [change._replace(node=clone(change.node)) for change in self.pending]
        return twin
