"""Sharded mappings. Resizing a single dict holds the GIL, and blocks the node's loop for 0.1 s per million entries."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, MutableMapping
from itertools import chain

from .archive import Archive
from .record import CommandRecord

ID_PARTS = 128
"""The number of shards by id, which must be a power of two. Ten million commands make eighty thousand per shard."""
INDEX_BITS = 13
"""Each shard covers ``2**INDEX_BITS`` indexes."""


class RecordsById(MutableMapping[str, CommandRecord]):
    """Commands by id, sharded by the id's hash. Hashes differ between processes, so iteration sorts by log index."""

    __slots__ = ("parts",)

    def __init__(self) -> None:
        self.parts: tuple[dict[str, CommandRecord], ...] = tuple([{} for _ in range(ID_PARTS)])

    def __getitem__(self, operation_id: str) -> CommandRecord:
        return self.parts[hash(operation_id) & (ID_PARTS - 1)][operation_id]

    def get(self, operation_id: str, default: CommandRecord | None = None) -> CommandRecord | None:  # type: ignore[override]  # narrower than Mapping.get
        return self.parts[hash(operation_id) & (ID_PARTS - 1)].get(operation_id, default)

    def get_all(self, ids: list[str]) -> list[CommandRecord | None]:
        parts, mask = self.parts, ID_PARTS - 1
        return [parts[hash(each) & mask].get(each) for each in ids]

    def __contains__(self, operation_id: object) -> bool:
        return operation_id in self.parts[hash(operation_id) & (ID_PARTS - 1)]

    def __setitem__(self, operation_id: str, command: CommandRecord) -> None:
        self.parts[hash(operation_id) & (ID_PARTS - 1)][operation_id] = command

    def __delitem__(self, operation_id: str) -> None:
        del self.parts[hash(operation_id) & (ID_PARTS - 1)][operation_id]

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def __iter__(self) -> Iterator[str]:
        """Iterate in log order. This sorts all commands, so keep it off the hot path."""
        items = [item for part in self.parts for item in part.items()]
        items.sort(key=lambda item: item[1].index)
        return iter([operation_id for operation_id, _ in items])

    def discard(self) -> None:
        """Empty the table one command at a time, so that other threads can run in between."""
        for part in self.parts:
            while part:
                part.popitem()


class RecordsByIndex(MutableMapping[int, CommandRecord]):
    """Sharded by index range. Iterates in log order, provided that insertion was in log order."""

    __slots__ = ("parts",)

    def __init__(self) -> None:
        self.parts: dict[int, dict[int, CommandRecord]] = {}

    def __getitem__(self, index: int) -> CommandRecord:
        part = self.parts.get(index >> INDEX_BITS)
        if part is None:
            raise KeyError(index)
        return part[index]

    def get(self, index: int, default: CommandRecord | None = None) -> CommandRecord | None:  # type: ignore[override]  # narrower than Mapping.get
        part = self.parts.get(index >> INDEX_BITS)
        return default if part is None else part.get(index, default)

    def __contains__(self, index: object) -> bool:
        return isinstance(index, int) and self.get(index) is not None

    def __setitem__(self, index: int, command: CommandRecord) -> None:
        part = self.parts.get(index >> INDEX_BITS)
        if part is None:
            part = self.parts[index >> INDEX_BITS] = {}
        part[index] = command

    def insert(self, command: CommandRecord) -> None:
        """Add a command out of log order. The shard is replaced, not changed, since a snapshot may be reading it."""
        number = command.index >> INDEX_BITS
        part = {**self.parts.get(number, {}), command.index: command}
        self.parts[number] = {index: part[index] for index in sorted(part)}
        self.parts = dict(sorted(self.parts.items()))

    def __delitem__(self, index: int) -> None:
        part = self.parts[index >> INDEX_BITS]
        del part[index]
        if not part:  # Delete the empty shard, because an emptied dict does not release its memory.
            del self.parts[index >> INDEX_BITS]

    def beyond(self, cursor: float, sign: int) -> Iterator[CommandRecord]:
        """The commands with ``sign * index > cursor``, in ascending order of that product."""
        return chain.from_iterable(self._parts_beyond(cursor, sign))

    def _parts_beyond(self, cursor: float, sign: int) -> Iterator[list[CommandRecord]]:
        for part in list(self.parts.values())[::sign]:
            if part and sign * next(reversed(part) if sign > 0 else iter(part)) > cursor:
                commands = list(part.values())[::sign]
                yield commands[bisect_right(commands, cursor, key=lambda each: sign * each.index) :]

    def first(self) -> int:
        """The oldest index, or 0 if there is none."""
        for part in self.parts.values():
            return next(iter(part))
        return 0

    def __len__(self) -> int:
        return sum(map(len, self.parts.values()))

    def __iter__(self) -> Iterator[int]:
        return iter([index for part in self.parts.values() for index in part])

    def discard(self) -> None:
        """Empty the table one part at a time, so that other threads can run in between."""
        while self.parts:
            self.parts.popitem()


class Remembered(Mapping[str, CommandRecord]):
    """All commands by id, whether in memory or archived. An archived command is decoded again for each lookup."""

    def __init__(self, resident: RecordsById, archive: Archive) -> None:
        self._resident = resident
        self._archive = archive

    def get(self, operation_id: str) -> CommandRecord | None:  # type: ignore[override]  # narrower than Mapping.get
        part = self._resident.parts[hash(operation_id) & (ID_PARTS - 1)]
        return part.get(operation_id) or self._archive.get(operation_id)

    def __getitem__(self, operation_id: str) -> CommandRecord:
        command = self.get(operation_id)
        if command is None:
            raise KeyError(operation_id)
        return command

    def __len__(self) -> int:
        return len(self._resident) + self._archive.count - len(self._archive.hidden)

    def __iter__(self) -> Iterator[str]:
        """Iterate in log order. This reads the whole archive, so a running node never calls it."""
        found = [(each.index, each.operation_id) for part in self._resident.parts for each in part.values()]
        found += [member[:2] for number in self._archive.blocks for member in self._archive.members(number)]
        return iter([operation_id for _, operation_id in sorted(found)])
