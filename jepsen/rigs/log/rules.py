"""What must hold for the users of a log, in real processes and in the simulation alike."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from .events import (
    Answered,
    Appending,
    Event,
    Failed,
    Gone,
    Got,
    ReadAll,
    Reading,
    Saved,
    Saving,
    Truncated,
    Truncating,
)


@dataclass(slots=True)
class _Append:
    call: Appending
    floor: int
    """The highest offset that anybody knew before the first call."""
    calls: int = 0
    answers: list[Answered] = field(default_factory=list)

    @property
    def is_refused(self) -> bool:
        """Whether the append can never take effect: all its calls were refused, or the log is past ``expected``."""
        refusals = [each for each in self.answers if each.result in ("refused", "conflict")]
        return len(refusals) == self.calls or any(each.offset > (self.call.expected or 0) for each in refusals)


@dataclass(slots=True)
class _Reader:
    call: Reading
    next: int
    """The offset that the reader must get next. For a reader of a cursor, it is 0 until the first record."""
    floor: int
    cursor_floor: int
    first_floor: int


class History:
    """Give it every event in order, and then ask for the ``violations``."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.counts: Counter[str] = Counter()
        self.last = 0
        """The highest offset that anybody has been told of."""
        self.times_ns: set[int] = set()
        """The records' distinct times. All records of a proposal share one, so the set's size counts Raft entries."""
        self._found: list[str] = []
        self._records: dict[int, tuple[int, str]] = {}
        self._appends: dict[str, _Append] = {}
        self._readers: dict[str, _Reader] = {}
        self._handled: dict[str, set[int]] = defaultdict(set)
        self._savers: dict[str, dict[int, str]] = defaultdict(dict)
        """For each cursor, the offsets that somebody has tried to save, and who that was."""
        self._cursors: dict[str, int] = defaultdict(int)
        self._first = self._first_asked = 1

    def add(self, event: Event) -> None:
        self.events.append(event)
        self._found += self._take(event)

    def _take(self, event: Event) -> Iterator[str]:
        match event:
            case Appending():
                self._appends.setdefault(event.name, _Append(event, self.last)).calls += 1
            case Answered():
                self._answered(event)
            case Reading():
                floors = self.last, self._cursors[event.cursor], self._first
                self._readers[event.reader] = _Reader(event, event.start, *floors)
            case Got():
                yield from self._got(event, self._readers[event.reader])
            case ReadAll():
                self.counts["reads"] += 1
                if (reader := self._readers[event.reader]).next <= reader.floor:
                    yield f"the read {event.reader} ended before offset {reader.next}, which was already known"
            case Gone():
                self.counts["truncated reads"] += 1
                reader = self._readers[event.reader]
                if not (reader.next or reader.cursor_floor + 1) < event.first <= self._first_asked:
                    yield f"{event.reader} was told that the log begins at {event.first}, which no truncation explains"
            case Saving():
                self._savers[event.cursor][event.offset] = event.user
            case Saved():
                self._cursors[event.cursor] = max(self._cursors[event.cursor], event.stands)
                if event.stands < event.offset or event.stands not in self._savers[event.cursor]:
                    yield f"cursor {event.cursor} stands at {event.stands} after a save of {event.offset}"
            case Truncating():
                self._first_asked = max(self._first_asked, event.before)
            case Truncated():
                self.counts["truncations"] += event.first > self._first
                self._first = max(self._first, event.first)
                if not event.before <= event.first <= self._first_asked:
                    yield f"the log begins at {event.first} after a truncation before {event.before}"
            case Failed():
                yield f"{event.user} failed: {event.error}"

    def _answered(self, event: Answered) -> None:
        append = self._appends[event.name]
        append.answers.append(event)
        self.last = max(self.last, event.offset)
        self.counts[event.result] += 1
        if event.result == "appended":
            call = append.call
            self.counts[f"appends on {event.user}"] += 1
            self.counts["appends without an id"] += not call.has_id
            self.counts["appends of several records"] += call.records > 1
            self.counts["conditional appends"] += call.expected is not None
            self.counts["repeated ids"] += append.calls > 1

    def _got(self, event: Got, reader: _Reader) -> Iterator[str]:
        offset, cursor = event.offset, reader.call.cursor
        if not reader.next:
            saver = self._savers[cursor].get(offset - 1)
            self.counts["cursors resumed elsewhere"] += saver not in (None, event.user)
            if offset <= reader.cursor_floor or (saver is None and offset > 1):
                yield f"{event.reader} resumed at {offset}, but cursor {cursor} was saved at {reader.cursor_floor}"
        elif offset != reader.next:
            yield f"{event.reader} got offset {offset} instead of {reader.next}"
        if offset < reader.first_floor:
            yield f"{event.reader} got offset {offset}, which had been truncated"
        record = event.time_ns, event.data
        if (known := self._records.setdefault(offset, record)) != record:
            yield f"offset {offset} is both {known} and {record}"
        reader.next, self.last = offset + 1, max(self.last, offset)
        self._handled[cursor].add(offset)
        self.times_ns.add(event.time_ns)

    def behind(self, cursors: Iterable[str], last: int) -> dict[str, int]:
        """The first offset up to ``last`` that the consumers of each cursor have not got, if there is one."""
        lacking = {name: set(range(1, last + 1)) - self._handled[name] for name in cursors}
        return {name: min(offsets) for name, offsets in lacking.items() if offsets}

    def violations(self, cursors: Iterable[str] = (), last: int | None = None) -> list[str]:
        """The consumers of ``cursors`` must have got all records up to ``last``, which is where the log ended."""
        places: dict[str, list[int]] = defaultdict(list)
        for offset, (_, data) in sorted(self._records.items()):
            places[data].append(offset)
        found = [*self._found, *self._check_records(places), *self._check_order()]
        for append in self._appends.values():
            found += self._check_append(append, places)
        if last is not None:
            found += [f"consumer {name} never got offset {at}" for name, at in self.behind(cursors, last).items()]
            answers = (answer for each in self._appends.values() for answer in each.answers)
            found += [f"{each} is beyond the log's end at {last}" for each in answers if each.offset > last]
        return found

    def _check_records(self, places: dict[str, list[int]]) -> Iterator[str]:
        sent = {each.call.data(position) for each in self._appends.values() for position in range(each.call.records)}
        for data, offsets in places.items():
            if data not in sent:
                yield f"nobody appended {data!r}, which is at offset {offsets[0]}"
            if len(offsets) > 1:
                yield f"{data!r} is in the log more than once, at {offsets}"

    def _check_append(self, append: _Append, places: dict[str, list[int]]) -> Iterator[str]:
        call = append.call
        # Each acknowledgement and each record that was seen says at which offset the append begins.
        starts = {each.offset + 1 - call.records for each in append.answers if each.result == "appended"}
        starts |= {offset - at for at in range(call.records) for offset in places.get(call.data(at), ())[:1]}
        for each in append.answers:
            if each.result == "conflict" and (call.expected in (None, each.offset) or each.offset < append.floor):
                yield f"{call.name} expected {call.expected}, and got a false conflict with offset {each.offset}"
        if not starts:
            return
        start = min(starts)
        if append.is_refused:
            yield f"{call.name} was refused, but is at offset {start}"
        if len(starts) > 1:
            yield f"the answers and records of {call.name} disagree on where it begins: {sorted(starts)}"
        for at in range(call.records):
            if (record := self._records.get(start + at)) and record[1] != call.data(at):
                yield f"offset {start + at} holds {record[1]!r} instead of {call.data(at)!r}"
        if start <= append.floor:
            yield f"{call.name} is at offset {start}, although {append.floor} was known before its call"
        if call.expected not in (None, start - 1):
            yield f"{call.name} expected {call.expected}, but is at offset {start}"

    def _check_order(self) -> Iterator[str]:
        """Check that the appends of one event loop took effect in the order of their calls.

        An append with an unknown outcome is skipped, because it may take effect at any later time.
        """
        latest: dict[str, Answered] = {}
        for append in self._appends.values():
            if append.answers and (answer := append.answers[0]).result == "appended":
                if (earlier := latest.get(answer.user)) and earlier.offset > answer.offset:
                    yield f"{answer.name} has overtaken {earlier.name}, which was called earlier on the same loop"
                latest[answer.user] = answer


NEEDED = (
    "appends without an id",
    "appends of several records",
    "conditional appends",
    "conflict",
    "repeated ids",
    "reads",
    "cursors resumed elsewhere",
    "truncations",
    "truncated reads",
    "whole snapshots",
)


def check_coverage(counts: Counter[str], faults: Iterable[str], places: Iterable[str]) -> Iterator[str]:
    kinds = [*NEEDED, *faults, *(f"appends on {place}" for place in places)]
    yield from (f"the run shows too little: no {kind}" for kind in kinds if not counts[kind])
