"""Sharded mappings. Resizing a single dict holds the GIL, and blocks the node's loop for 0.1 s per million entries."""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping

from .operation import Operation

ID_PARTS = 128
"""A power of two. With ten million operations each part has eighty thousand."""
INDEX_BITS = 13
"""Each shard covers ``2**INDEX_BITS`` indexes."""


class OperationsById(MutableMapping[str, Operation]):
    """Sharded by hash, which differs between processes. Iteration is always in log order."""

    __slots__ = ("_parts",)

    def __init__(self) -> None:
        self._parts: tuple[dict[str, Operation], ...] = tuple([{} for _ in range(ID_PARTS)])

    def __getitem__(self, operation_id: str) -> Operation:
        return self._parts[hash(operation_id) & (ID_PARTS - 1)][operation_id]

    def get(self, operation_id: str, default: Operation | None = None) -> Operation | None:  # type: ignore[override]
        return self._parts[hash(operation_id) & (ID_PARTS - 1)].get(operation_id, default)

    def __contains__(self, operation_id: object) -> bool:
        return operation_id in self._parts[hash(operation_id) & (ID_PARTS - 1)]

    def __setitem__(self, operation_id: str, operation: Operation) -> None:
        self._parts[hash(operation_id) & (ID_PARTS - 1)][operation_id] = operation

    def __delitem__(self, operation_id: str) -> None:
        del self._parts[hash(operation_id) & (ID_PARTS - 1)][operation_id]

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __iter__(self) -> Iterator[str]:
        """Sorts all operations, so keep it off the hot path."""
        items = [item for part in self._parts for item in part.items()]
        items.sort(key=lambda item: item[1].index)
        return iter([operation_id for operation_id, _ in items])

    def discard(self) -> None:
        """Empty it an operation at a time."""
        for part in self._parts:
            while part:
                part.popitem()


class OperationsByIndex(MutableMapping[int, Operation]):
    """Sharded by index range. Iterates in log order, provided that insertion was in log order."""

    __slots__ = ("_parts",)

    def __init__(self) -> None:
        self._parts: dict[int, dict[int, Operation]] = {}

    def __getitem__(self, index: int) -> Operation:
        part = self._parts.get(index >> INDEX_BITS)
        if part is None:
            raise KeyError(index)
        return part[index]

    def get(self, index: int, default: Operation | None = None) -> Operation | None:  # type: ignore[override]
        part = self._parts.get(index >> INDEX_BITS)
        return default if part is None else part.get(index, default)

    def __contains__(self, index: object) -> bool:
        return isinstance(index, int) and self.get(index) is not None

    def __setitem__(self, index: int, operation: Operation) -> None:
        part = self._parts.get(index >> INDEX_BITS)
        if part is None:
            part = self._parts[index >> INDEX_BITS] = {}
        part[index] = operation

    def __delitem__(self, index: int) -> None:
        part = self._parts[index >> INDEX_BITS]
        del part[index]
        if not part:  # An emptied dict keeps its memory.
            del self._parts[index >> INDEX_BITS]

    def first(self) -> int:
        """The oldest index, or 0 if there is none."""
        for part in self._parts.values():
            return next(iter(part))
        return 0

    def __len__(self) -> int:
        return sum(map(len, self._parts.values()))

    def __iter__(self) -> Iterator[int]:
        return iter([index for part in self._parts.values() for index in part])

    def discard(self) -> None:
        """Empty it a part at a time."""
        while self._parts:
            self._parts.popitem()
