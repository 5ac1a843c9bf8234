"""Linearizable reads that wait for a quorum's confirmation, and then for their index to be applied."""

from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

from ...core.events import ReadReady, ReadRefused
from ...core.step import NEVER


class ReadSink(Protocol):
    """Receives the result of one read. Called on the node's loop; must not raise."""

    def ready(self) -> None:
        """Read now: the state machines have applied everything that was committed when the read was requested."""

    def refused(self, leader: str) -> None:
        """This node knows no leader, or has just been deposed."""

    def expired(self) -> None:
        """The read timed out before a quorum confirmed it or before its index was applied."""


@dataclass(slots=True)
class _Group:
    """The reads that have arrived between two turns. They share one confirmation."""

    sinks: deque[ReadSink]
    expires_at: int
    read_index: int = 0


class Reads:
    """Pending reads. All have the same timeout, so the oldest expires first."""

    def __init__(self) -> None:
        self._groups: dict[int, _Group] = {}
        self._last_id = 0
        self._asked: dict[bool, list[int]] = {False: [], True: []}
        """With and without a lease, the groups that the core does not have yet."""
        self._confirmed: list[int] = []
        """Confirmed groups that wait for their index to be applied."""

    def __len__(self) -> int:
        return sum([len(group.sinks) for group in self._groups.values()]) if self._groups else 0

    def join(self, sink: ReadSink, lease: bool) -> bool:
        """Add the read to a group whose confirmation has not begun. Returns False if there is none."""
        if asked := self._asked[lease]:
            self._groups[asked[-1]].sinks.append(sink)
        return bool(asked)

    def ask(self, sink: ReadSink, *, lease: bool, expires_at: int) -> None:
        """Begin a group."""
        self._last_id += 1
        self._asked[lease].append(self._last_id)
        self._groups[self._last_id] = _Group(deque((sink,)), expires_at)

    def take_asked(self, lease: bool) -> list[int]:
        """Close the groups that the core does not have yet, and return their ids. It gets them as one event."""
        asked, self._asked[lease] = self._asked[lease], []
        return asked

    def answered(self, answers: Sequence[ReadReady | ReadRefused], last_applied: int) -> None:
        """Process the core's answers. A sink may start another read from ``ready``."""
        for answer in answers:
            if (group := self._groups.get(answer.request_id)) is None:
                continue  # The group has already expired.
            if isinstance(answer, ReadRefused):
                for sink in self._end(answer.request_id):
                    sink.refused(answer.leader)
            else:
                group.read_index = answer.read_index
                self._confirmed.append(answer.request_id)
        self.applied(last_applied)

    def applied(self, last_applied: int) -> None:
        if not self._confirmed:
            return
        confirmed, self._confirmed = self._confirmed, []
        for request_id in confirmed:
            if (group := self._groups.get(request_id)) is None:
                continue
            if group.read_index <= last_applied:
                for sink in self._end(request_id):
                    sink.ready()
            else:
                self._confirmed.append(request_id)

    def _end(self, request_id: int) -> Iterator[ReadSink]:
        """Remove the reads one at a time. If a sink raises, the others can still be answered when the node stops."""
        sinks = self._groups[request_id].sinks
        while sinks:
            yield sinks.popleft()
        self._groups.pop(request_id, None)

    def deadline(self) -> int:
        return next(iter(self._groups.values())).expires_at if self._groups else NEVER

    def expire(self, now: int) -> None:
        while self.deadline() <= now:
            request_id = next(iter(self._groups))
            self._asked = {lease: [at for at in asked if at != request_id] for lease, asked in self._asked.items()}
            for sink in self._end(request_id):
                sink.expired()

    def abandon(self) -> None:
        """End all pending reads, because the node is stopping."""
        self._asked, self._confirmed = {False: [], True: []}, []
        for request_id in list(self._groups):
            for sink in self._end(request_id):
                sink.refused("")
