"""What must hold for the targets of deliveries, in real processes and in the simulation alike."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import zip_longest

from msgspec.structs import replace

from .events import (
    PREFIXES,
    PROJECTION,
    Confirming,
    Event,
    Looked,
    Projected,
    Rebuilt,
    Restored,
    Row,
    Settled,
    Stored,
    Taken,
)

NEEDED = (
    "records taken by the stub",
    "repeated requests",
    "records that retention has taken",
    "truncations that a delivery has refused",
    "rebuilds of the projection",
    "rebuilds for the stub",
    "lost records",
    "records to deliver again after the restore",
)
_HOOKS = [name for name in PREFIXES if name != PROJECTION]


class History:
    """Give it every event in order. A target can get a record before its writer has the answer, so most rules wait for
    ``Settled``.
    """

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.counts: Counter[str] = Counter()
        self.violations: list[str] = []
        self._stored: dict[int, Stored] = {}
        self._taken: list[tuple[int, Taken]] = []
        self._rebuilds: list[tuple[int, Rebuilt]] = []
        """These two have the number of each event."""
        self._projected: list[list[Row]] = []
        self._names: dict[str, str] = {}
        """The record of each key, including those that a restore has lost."""
        self._unconfirmed: set[str] = set()

    def add(self, event: Event) -> None:
        self.events.append(event)
        self.violations += self._take(event)

    def _take(self, event: Event) -> Iterator[str]:
        match event:
            case Stored():
                if (other := self._stored.setdefault(event.offset, event)) is not event:
                    yield f"offset {event.offset} was given to {other.name} and to {event.name}"
            case Taken():
                self._taken.append((len(self.events), event))
                self.counts["records taken by the stub"] += 1
                if event.delivery in self._unconfirmed:
                    yield f"{event.delivery} delivered {event.row.name} after the restore, without a confirmation"
            case Projected():
                self._projected.append(event.rows)
            case Looked():
                for name in PREFIXES:
                    if event.first > (offset := event.offsets.get(name, 0)) + 1:
                        yield f"the log begins at {event.first}, although {name} has passed only {offset}"
            case Rebuilt():
                self._rebuilds.append((len(self.events), event))
                self.counts[
                    "rebuilds of the projection" if event.delivery == PROJECTION else "rebuilds for the stub"
                ] += 1
            case Restored():
                self._go_back(event.last)
            case Confirming():
                self._unconfirmed.discard(event.delivery)
            case Settled():
                yield from self._check(event)

    def _go_back(self, last: int) -> None:
        """The lost records have been judged. If one takes effect again, it counts as a record that the log lacks."""
        self.counts["lost records"] += len(self._stored) - last
        self._stored = {offset: each for offset, each in self._stored.items() if offset <= last}
        self._taken = [(number, each) for number, each in self._taken if each.row.offset <= last]
        self._rebuilds = [(number, replace(each, last=min(each.last, last))) for number, each in self._rebuilds]
        self._unconfirmed = set(_HOOKS)

    def _check(self, end: Settled) -> Iterator[str]:
        if sorted(self._stored) != list(range(1, end.last + 1)):
            yield f"the log ends at {end.last}, but its writers were given {len(self._stored)} offsets"
            return
        log, projected, self._projected = self._fold(), self._projected, []
        got = [*end.rows, *(row for rows in projected for row in rows), *(each.row for _, each in self._taken)]
        for row in dict.fromkeys(got):
            if (own := log.get(row.offset)) is None or own._replace(key=own.key or row.key) != row:
                yield f"a target got {row}, but the log has {own}"
            else:
                log[row.offset] = row  # If its writer has missed the key, the targets must at least agree.
            if (name := self._names.setdefault(row.key, row.name)) != row.name:
                yield f"{name} and {row.name} have the same key {row.key}"
        for rows in projected:
            yield from _check_projection(rows, log.values(), is_whole=False)
        yield from _check_projection(end.rows, log.values(), is_whole=True)
        for delivery in _HOOKS:
            yield from self._check_stub(delivery, log.values())
        yield from (f"at the end, the status says: {each}" for each in end.findings)

    def _fold(self) -> dict[int, Row]:
        versions, log = Counter[str](), dict[int, Row]()
        for offset, each in sorted(self._stored.items()):
            versions[each.stream] += bool(each.stream)
            log[offset] = Row(offset, each.name, each.stream, versions[each.stream], each.key)
        return log

    def _check_stub(self, delivery: str, log: Iterable[Row]) -> Iterator[str]:
        takes, newest = defaultdict[str, list[int]](list), dict[tuple[str, str], Row]()
        for number, each in self._taken:
            if each.delivery == delivery:
                row = each.row
                takes[row.name].append(number)
                # The ids of one round differ only in the key. A late request of an earlier round has no place in it.
                lane = each.id.replace(row.key, ""), row.stream
                if (before := newest.get(lane)) is not None and before.offset > row.offset:
                    yield f"{delivery} delivered offset {row.offset} of stream {row.stream!r} after {before.offset}"
                newest[lane] = row
        for row in log:
            numbers, what = takes[row.name], f"offset {row.offset} ({row.name})"
            rebuilds = [
                at for at, each in self._rebuilds if each.delivery == delivery and each.start <= row.offset <= each.last
            ]
            if not row.stream.startswith(PREFIXES[delivery]):
                if numbers:
                    yield f"{delivery} delivered {what}, whose stream {row.stream!r} lacks its prefix"
            elif not numbers:
                yield f"{delivery} never delivered {what}"
            elif len(numbers) > 1 + len(rebuilds):
                yield f"{delivery} delivered {what} under {len(numbers)} ids, with {len(rebuilds)} rebuilds"
            elif rebuilds and numbers[-1] < rebuilds[-1]:
                yield f"{delivery} did not deliver {what} again after its rebuild"


def _check_projection(rows: list[Row], log: Iterable[Row], *, is_whole: bool) -> Iterator[str]:
    """Each stream's rows must be its records in their order, or unless ``is_whole`` the first of them."""
    has, wanted = _by_stream(rows), _by_stream(log)
    for stream in sorted({*has, *wanted}):
        for row, record in zip_longest(has[stream], wanted[stream]):
            if row != record and (row is not None or is_whole):
                yield f"in stream {stream!r}, the projection has {row} where the log has {record}"
                break


def _by_stream(rows: Iterable[Row]) -> defaultdict[str, list[str]]:
    streams = defaultdict[str, list[str]](list)
    for row in rows:
        streams[row.stream].append(f"offset {row.offset} ({row.name})")
    return streams


def check_coverage(counts: Counter[str], faults: Iterable[str]) -> Iterator[str]:
    yield from (f"the deliveries show too little: no {kind}" for kind in (*NEEDED, *faults) if not counts[kind])
