"""Linearizable reads that wait for a quorum's confirmation, and then for their index to be applied."""

from __future__ import annotations

from collections.abc import Sequence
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
class _Read:
    sink: ReadSink
    expires_at: int
    read_index: int = 0


class Reads:
    """Pending reads. All have the same timeout, so the oldest expires first."""

    def __init__(self) -> None:
        self._reads: dict[int, _Read] = {}
        self._last_id = 0
        self._asked: dict[bool, list[int]] = {False: [], True: []}
        self._confirmed: list[int] = []
        """Confirmed reads that wait for their index to be applied."""

    def __len__(self) -> int:
        return len(self._reads)

    def ask(self, sink: ReadSink, *, lease: bool, expires_at: int) -> None:
        self._last_id += 1
        self._reads[self._last_id] = _Read(sink, expires_at)
        self._asked[lease].append(self._last_id)

    def take_asked(self, lease: bool) -> list[int]:
        """Remove and return the ids of the reads not yet passed to the core, which gets them as one event."""
        asked = self._asked[lease]
        if asked:
            self._asked[lease] = []
        return asked

    def answered(self, answers: Sequence[ReadReady | ReadRefused], last_applied: int) -> None:
        """Process the core's answers. A sink may start another read from ``ready``."""
        for answer in answers:
            read = self._reads.get(answer.request_id)
            if read is None:
                continue  # The read has already expired.
            if isinstance(answer, ReadRefused):
                del self._reads[answer.request_id]
                read.sink.refused(answer.leader)
            elif answer.read_index <= last_applied:
                del self._reads[answer.request_id]
                read.sink.ready()
            else:
                read.read_index = answer.read_index
                self._confirmed.append(answer.request_id)

    def applied(self, last_applied: int) -> None:
        if not self._confirmed:
            return
        confirmed, self._confirmed = self._confirmed, []
        for request_id in confirmed:
            read = self._reads.get(request_id)
            if read is None:
                continue
            if read.read_index <= last_applied:
                del self._reads[request_id]
                read.sink.ready()
            else:
                self._confirmed.append(request_id)

    def deadline(self) -> int:
        return next(iter(self._reads.values())).expires_at if self._reads else NEVER

    def expire(self, now: int) -> None:
        while self._reads:
            request_id, read = next(iter(self._reads.items()))
            if read.expires_at > now:
                return
            del self._reads[request_id]
            read.sink.expired()

    def abandon(self) -> None:
        """End all pending reads, because the node is stopping."""
        reads, self._reads = self._reads, {}
        self._asked, self._confirmed = {False: [], True: []}, []
        for read in reads.values():
            read.sink.refused("")
