"""What must hold for streams, and for reads of a part of the log. All of it is compared with the whole log."""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import count, takewhile
from typing import NamedTuple

from .events import Appending, Gone, Got, ReadAll, Selecting


class Told(NamedTuple):
    """A stream's version, as a conflict or a call of ``version`` has reported it."""

    caller: str
    stream: str
    version: int
    floor: int
    """The highest offset that anybody knew before the call."""
    answered: int
    """The number of the answer's event."""


@dataclass(slots=True)
class Selection:
    """Without a start, it must begin at an offset from ``lowest`` to ``highest``: the first, or that after a cursor."""

    call: Selecting
    floor: int
    lowest: int
    first_floor: int
    highest: int = 0
    first_asked: int = 0
    """No truncation had gone beyond this offset at the last answer."""
    answers: list[Got | ReadAll | Gone] = field(default_factory=list)


class Streams:
    """Judges by the records up to the first that nobody has read. After a whole run, that is all of them.

    ``began`` has, by a record's data, the number of the event of its first call. ``last`` is where the log ended.
    """

    def __init__(self, records: Mapping[int, Got], began: Mapping[str, int], last: int | None) -> None:
        self._records, self._began = records, began
        known = list(takewhile(records.__contains__, count(1)))
        self._known, self._is_whole = len(known), last is not None and len(known) >= last
        self._offsets: dict[str, list[int]] = defaultdict(list, {"": known})
        """The offsets of each stream. The empty name stands for the whole log."""
        for offset in known:
            if stream := records[offset].stream:
                self._offsets[stream].append(offset)
        self._winners: dict[tuple[str, int], str] = {}

    def _version_at(self, stream: str, offset: int) -> int:
        return bisect_right(self._offsets[stream], offset)

    def is_ahead(self, call: Appending, offset: int) -> bool:
        """Whether the call is known to expect more than the log had up to this offset."""
        versions = call.versions.items() if offset <= self._known else ()
        return (call.expected or 0) > offset or any(each > self._version_at(name, offset) for name, each in versions)

    def check_versions(self) -> Iterator[str]:
        for offset in self._offsets[""]:
            record = self._records[offset]
            if record.version != (version := self._version_at(record.stream, offset) if record.stream else 0):
                yield f"offset {offset} has version {record.version} of stream {record.stream!r} instead of {version}"

    def check_append(self, call: Appending, start: int) -> Iterator[str]:
        """Call this once for each append that has taken effect."""
        for offset, stream in enumerate(call.streams or [""] * call.records, start):
            if (record := self._records.get(offset)) and record.stream != stream:
                yield f"offset {offset} is in stream {record.stream!r}, but {call.name} gave it to {stream!r}"
        for stream, expected in call.versions.items():
            if stream in call.streams and (won := self._winners.setdefault((stream, expected), call.name)) != call.name:
                yield f"{won} and {call.name} have both won version {expected + 1} of {stream}"
            if start - 1 <= self._known and (version := self._version_at(stream, start - 1)) != expected:
                yield f"{call.name} expected version {expected} of {stream}, but took effect at version {version}"

    def check_told(self, told: Told) -> Iterator[str]:
        offsets, what = self._offsets[told.stream], f"{told.caller} was told that {told.stream} has version"
        if told.version < (floor := self._version_at(told.stream, told.floor)):
            yield f"{what} {told.version}, although {floor} was known before its call"
        elif told.version > len(offsets):
            if self._is_whole:
                yield f"{what} {told.version}, which it never reached"
        elif told.version and self._began.get(self._records[offsets[told.version - 1]].data, 0) > told.answered:
            yield f"{what} {told.version}, before anybody had appended that"

    def check_selection(self, selection: Selection) -> Iterator[str]:
        """The records must be those that the filter leaves of the log, as it was at some time during the call."""
        call, answers = selection.call, selection.answers
        got = [each.offset for each in answers if isinstance(each, Got)]
        if answers and isinstance(answers[-1], Gone):
            yield from self._check_gone(selection, answers[-1].first, got)
        is_complete = bool(answers) and isinstance(answers[-1], ReadAll)
        if not (got or is_complete) or max(got, default=0) > self._known:
            return
        if got and min(got) < selection.first_floor:
            yield f"{call.reader} got offset {min(got)}, which had been truncated"
        first = 1 if call.start else max(min([selection.highest, *got]), selection.lowest)
        last = max([selection.floor if is_complete else 0, *got])
        offsets = self._offsets[call.stream]
        low, high = max(bisect_left(offsets, first), call.start - 1), bisect_right(offsets, last)
        in_range = offsets[low : min(high, call.end or high)]
        wanted = [offset for offset in in_range if self._records[offset].time_ns >= call.since_ns]
        wanted = wanted[:: -1 if call.backwards else 1][: call.limit or None]
        if got != wanted:
            yield f"{call} got the offsets {got} instead of {wanted}"

    def _check_gone(self, selection: Selection, first: int, got: list[int]) -> Iterator[str]:
        """The record before ``first`` must be one that was truncated, and that the reader had not passed."""
        call, offsets = selection.call, self._offsets[selection.call.stream]
        if first - 1 > len(offsets) and not self._is_whole:
            return
        needed = self._version_at(call.stream, got[-1] if got else selection.lowest - 1) + 1
        needed = call.start if call.start and not got else needed
        if not needed < first <= len(offsets) + 1 or offsets[first - 2] >= selection.first_asked:
            yield f"{call} was told that its records begin at {first}, which no truncation explains"
