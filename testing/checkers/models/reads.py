"""What the reads of a string or a list reveal about the order of its appends."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from itertools import zip_longest
from typing import Any

Value = Any
"""A string, or a tuple for a list."""


class Reads:
    """An index of the strings or lists that clients read (``values``). Each of them began as an initial or written
    value (``starts``), and grew by appends (``pieces``).

    The values, starts and pieces must be sortable.
    """

    def __init__(self, values: Iterable[Value], starts: Iterable[Value], pieces: Iterable[Value]) -> None:
        ordered = sorted(set(values))
        # In sorted order, a value that is a prefix of any other is a prefix of the next one.
        self._values = [
            value for value, after in zip_longest(ordered, ordered[1:]) if after is None or after[: len(value)] != value
        ]
        self.longest = max(map(len, self._values), default=0)
        self._starts = set(starts)
        self._start_lengths = {len(start) for start in self._starts}
        self._pieces = Counter(pieces)
        self._piece_lengths = {len(piece) for piece in self._pieces} - {0}
        self._places: dict[Value, tuple[Value, int]] = {}
        """For a piece that was appended only once: a value in which it was read, and its offset there."""
        for value in self._values:
            for offset, piece in self._split(value):
                if self._pieces[piece] == 1:
                    self._places[piece] = (value, offset)

    def has_prefix(self, state: Value) -> bool:
        """Whether a value that was read starts with ``state``."""
        at = bisect_left(self._values, state)
        return at < len(self._values) and self._values[at][: len(state)] == state

    def may_follow(self, state: object, piece: Value) -> bool:
        """False if a read shows that ``piece`` was appended to something other than ``state``."""
        if piece not in self._places:
            return True
        value, offset = self._places[piece]
        return isinstance(state, str | tuple) and len(state) == offset and value[:offset] == state

    def _split(self, value: Value) -> list[tuple[int, Value]]:
        """Split ``value`` into the appended pieces, with their offsets. Returns an empty list unless the split is
        unique.
        """
        ways = Counter(size for size in self._start_lengths if size <= len(value) and value[:size] in self._starts)
        previous: dict[int, int] = {}
        for offset in range(len(value)):
            if offset in ways:
                for end in (offset + size for size in self._piece_lengths):
                    if end <= len(value) and value[offset:end] in self._pieces:
                        ways[end] = min(2, ways[end] + ways[offset])
                        previous[end] = offset
        found, end = [], len(value)
        if ways[end] != 1:
            return []
        while end in previous:
            found.append((previous[end], value[previous[end] : end]))
            end = previous[end]
        return found
