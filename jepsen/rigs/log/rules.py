"""What must hold for the users of a log, in real processes and in the simulation alike."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import astuple

from .events import (
    Answered,
    Appending,
    BackingUp,
    Confirmed,
    Event,
    Failed,
    Gone,
    Got,
    Measured,
    ReadAll,
    Reading,
    Restored,
    Rewound,
    Saved,
    Saving,
    Selecting,
    Truncated,
    Truncating,
)
from .restore_rules import Restore
from .stream_rules import Selection, Streams, Told

_REFUSED_CALLS = {"follow": "follower", "record": "record", "offset": "bare offset"}


@dataclass(slots=True)
class _Append:
    call: Appending
    floor: int
    """The highest offset that anybody knew before the first call."""
    began: int
    """The number of the first call's event."""
    calls: int = 0
    answers: list[Answered] = field(default_factory=list)

    @property
    def is_refused(self) -> bool:
        """Whether the append can never take effect: all its calls were refused, or what it expects has passed."""
        call, refusals = self.call, [each for each in self.answers if each.result not in ("appended", "unknown")]
        return len(refusals) == self.calls or any(
            each.offset > (call.expected or 0) or each.version > call.versions.get(each.stream, 0) for each in refusals
        )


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
        self.acknowledged: dict[str, Appending] = {}
        """The acknowledged appends that have an id, including those that a restore has lost."""
        self._found: list[str] = []
        self._records: dict[int, Got] = {}
        self._keys: dict[str, int] = {}
        """The offset of each key. It is 0 if a restore has lost the record."""
        self._selections: dict[str, Selection] = {}
        self._versions: list[Told] = []
        self._restore = Restore()
        self._appends: dict[str, _Append] = {}
        self._readers: dict[str, _Reader] = {}
        self._handled: dict[str, set[int]] = defaultdict(set)
        self._savers: dict[str, dict[int, str]] = defaultdict(dict)
        """For each cursor, the offsets that somebody has tried to save, and who that was."""
        self._cursors: dict[str, int] = defaultdict(int)
        self._first = self._first_asked = 1

    def add(self, event: Event) -> None:
        self.events.append(event)
        self._found += [*self._restore.take(event), *self._take(event)]

    def _take(self, event: Event) -> Iterator[str]:
        match event:
            case Appending():
                append = self._appends.setdefault(event.name, _Append(event, self.last, len(self.events)))
                append.calls += 1
            case Answered():
                self._answered(event)
            case Selecting():
                lowest = self._cursors[event.cursor] + 1 if event.cursor else self._first
                self._selections[event.reader] = Selection(event, self.last, lowest, self._first)
            case Got() | ReadAll() | Gone() | Measured() if event.reader in self._selections:
                yield from self._selected(event, self._selections[event.reader])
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
            case Confirmed():
                if event.stands not in self._savers[event.cursor]:
                    yield f"cursor {event.cursor} stands at {event.stands} after its confirmation"
            case Rewound():
                self.counts[f"restored cursors that refuse a {_REFUSED_CALLS[event.call]}"] += 1
            case BackingUp():
                self._restore.begin_backup(Restored(event.user, self._first, self.last, dict(self._cursors)))
            case Restored():
                yield from self._go_back(event)
            case Truncating():
                self._first_asked = max(self._first_asked, event.before)
            case Truncated():
                self.counts["truncations"] += event.first > self._first
                self._first = max(self._first, event.first)
                if not event.before <= event.first <= self._first_asked:
                    yield f"the log begins at {event.first} after a truncation before {event.before}"
            case Failed():
                yield f"{event.user} failed: {event.error}"

    def _go_back(self, event: Restored) -> Iterator[str]:
        """Judge the history that ends here, and then forget only what is beyond the restored log."""
        yield from self._check(None)
        is_saved = all(offset in self._savers[name] for name, offset in event.cursors.items())
        if event.first > self._first_asked or event.last > self.last or not is_saved:
            yield f"the restored log has a state that the old one never had: {event}"
        kept = {each.data for offset, each in self._records.items() if offset <= event.last}
        before, self._appends = self._appends, {}
        for name, append in before.items():
            if append.call.data(0) in kept:
                self._appends[name] = append
                if append.call.data(append.call.records - 1) not in kept:
                    yield f"the restored log has only a part of {name}"
            else:
                self.counts["lost appends"] += any(each.result == "appended" for each in append.answers)
        self._records = {offset: each for offset, each in self._records.items() if offset <= event.last}
        self._keys = {key: offset if offset <= event.last else 0 for key, offset in self._keys.items()}
        for name, handled in self._handled.items():
            handled &= set(range(event.cursors.get(name, 0) + 1))
        self._cursors = defaultdict(int, event.cursors)
        self._savers = defaultdict(dict, {name: {offset: event.user} for name, offset in event.cursors.items()})
        self._readers, self._selections, self._versions = {}, {}, []
        self.last, self._first, self._first_asked = event.last, event.first, event.first

    def _answered(self, event: Answered) -> None:
        append = self._appends[event.name]
        append.answers.append(event)
        self.last = max(self.last, event.offset)
        self.counts[event.result] += 1
        call = append.call
        if event.stream:
            self.counts["conflicts in streams"] += 1
            self._versions.append(Told(call.name, event.stream, event.version, append.floor, len(self.events)))
        if event.result == "appended":
            if call.has_id:
                self.acknowledged[call.name] = call
            self.counts["appends to streams"] += bool(call.streams)
            self.counts["appends to several streams"] += len({*call.streams}) > 1
            self.counts["appends that expect a version"] += bool(call.versions)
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
        reader.next = offset + 1
        self._handled[cursor].add(offset)
        yield from self._seen(event)

    def _selected(self, event: Got | ReadAll | Gone | Measured, selection: Selection) -> Iterator[str]:
        call = selection.call
        if isinstance(event, Measured):
            self._versions.append(Told(call.reader, call.stream, event.version, selection.floor, len(self.events)))
            return
        if not selection.answers:
            saved = max(self._savers[call.cursor], default=0)
            selection.highest = saved + 1 if call.cursor else self._first_asked
        selection.answers.append(event)
        selection.first_asked = self._first_asked
        if isinstance(event, Got):
            self.counts["records read by stream"] += bool(call.stream)
            self.counts["records read backwards"] += call.backwards
            self.counts["records read by time"] += call.since_ns > 0
            self.counts["records of a stream after a cursor"] += bool(call.cursor)
            yield from self._seen(event)

    def _seen(self, event: Got) -> Iterator[str]:
        offset, known = event.offset, self._records.setdefault(event.offset, event)
        if (first := astuple(known)[3:]) != (second := astuple(event)[3:]):
            yield f"offset {offset} is both {first} and {second}"
        if (other := self._keys.setdefault(event.key, offset)) != offset:
            yield f"offset {offset} has the key {event.key!r} of {f'offset {other}' if other else 'a lost record'}"
        self.last = max(self.last, offset)
        self.times_ns.add(event.time_ns)

    def behind(self, cursors: Iterable[str], last: int) -> dict[str, int]:
        """The first offset up to ``last`` that the consumers of each cursor have not got, if there is one."""
        lacking = {name: set(range(1, last + 1)) - self._handled[name] for name in cursors}
        return {name: min(offsets) for name, offsets in lacking.items() if offsets}

    def violations(self, cursors: Iterable[str] = (), last: int | None = None) -> list[str]:
        """The consumers of ``cursors`` must have got all records up to ``last``, which is where the log ended."""
        found = [*self._found, *self._check(last)]
        if last is not None:
            found += [f"consumer {name} never got offset {at}" for name, at in self.behind(cursors, last).items()]
            answers = (answer for each in self._appends.values() for answer in each.answers)
            found += [f"{each} is beyond the log's end at {last}" for each in answers if each.offset > last]
        return list(dict.fromkeys(found))

    def _check(self, last: int | None) -> Iterator[str]:
        places: dict[str, list[int]] = defaultdict(list)
        for offset, record in sorted(self._records.items()):
            places[record.data].append(offset)
        yield from self._check_records(places)
        began = {each.call.data(at): each.began for each in self._appends.values() for at in range(each.call.records)}
        streams = Streams(self._records, began, last)
        yield from self._check_order(streams)
        yield from streams.check_versions()
        for append in self._appends.values():
            yield from self._check_append(append, places, streams, last)
        for told in self._versions:
            yield from streams.check_told(told)
        for selection in self._selections.values():
            yield from streams.check_selection(selection)

    def _check_records(self, places: dict[str, list[int]]) -> Iterator[str]:
        sent = {each.call.data(position) for each in self._appends.values() for position in range(each.call.records)}
        for data, offsets in places.items():
            if data not in sent:
                yield f"nobody appended {data!r}, which is at offset {offsets[0]}"
            if len(offsets) > 1:
                yield f"{data!r} is in the log more than once, at {offsets}"

    def _check_append(
        self, append: _Append, places: dict[str, list[int]], streams: Streams, last: int | None
    ) -> Iterator[str]:
        call = append.call
        # Each acknowledgement and each record that was seen says at which offset the append begins.
        starts = {each.offset + 1 - call.records for each in append.answers if each.result == "appended"}
        starts |= {offset - at for at in range(call.records) for offset in places.get(call.data(at), ())[:1]}
        for each in append.answers:
            if each.stream:
                if call.versions.get(each.stream) in (None, each.version):
                    yield f"{call.name} expected {call.versions}, and got a false conflict with version {each.version}"
            elif each.result == "conflict" and (call.expected in (None, each.offset) or each.offset < append.floor):
                yield f"{call.name} expected {call.expected}, and got a false conflict with offset {each.offset}"
        if not starts:
            return
        start = min(starts)
        if append.is_refused:
            yield f"{call.name} was refused, but is at offset {start}"
        if len(starts) > 1:
            yield f"the answers and records of {call.name} disagree on where it begins: {sorted(starts)}"
        for at in range(call.records):
            if (record := self._records.get(start + at)) and record.data != call.data(at):
                yield f"offset {start + at} holds {record.data!r} instead of {call.data(at)!r}"
        if last is not None and start <= last < start + call.records - 1:
            yield f"the log ends in the middle of {call.name}"
        yield from streams.check_append(call, start)
        if start <= append.floor:
            yield f"{call.name} is at offset {start}, although {append.floor} was known before its call"
        if call.expected not in (None, start - 1):
            yield f"{call.name} expected {call.expected}, but is at offset {start}"

    def _check_order(self, streams: Streams) -> Iterator[str]:
        """Check that the appends of one event loop took effect in the order of their calls.

        An append with an unknown outcome is skipped, because it may take effect at any later time. One may also be
        overtaken while it expects more than there is: it conflicts, that answer is lost, and its retry succeeds.
        """
        latest: dict[str, Answered] = {}
        for append in self._appends.values():
            if append.answers and (answer := append.answers[0]).result == "appended":
                earlier, before = latest.get(answer.user, answer), answer.offset - append.call.records
                if earlier.offset > answer.offset and not streams.is_ahead(self._appends[earlier.name].call, before):
                    yield f"{answer.name} has overtaken {earlier.name}, which was called earlier on the same loop"
                latest[answer.user] = answer


def is_explained(error: Mapping[str, Any], wiped: Iterable[str]) -> bool:
    """Whether a logged error only reports what waits after a restore, a command that a rebuild has given up, or that
    one of the ``wiped`` files is missing.

    So a node fails the run if its state differs, or if it gives way for any other reason.
    """
    reason = error.get("reason", "")
    # A command that ends in doubt or dead for another reason has a line of its own, which has no cause.
    if error.get("cause") in ("held", "restored", "in-doubt", "dead") or error.get("cancel_requested"):
        return True
    return any(f"{path}) is missing; this node waits" in reason for path in wiped)


NEEDED = (
    "appends to several streams",
    "appends that expect a version",
    "conflicts in streams",
    "records read by stream",
    "records read backwards",
    "records read by time",
    "records of a stream after a cursor",
    "lost appends",
    *(f"restored cursors that refuse a {call}" for call in _REFUSED_CALLS.values()),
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
