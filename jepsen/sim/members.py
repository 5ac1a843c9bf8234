"""The outcome of a membership change or a leadership transfer."""

from dataclasses import dataclass
from enum import StrEnum

from ...raft.core.events import Refused


class End(StrEnum):
    OPEN = "open"
    DONE = "done"
    REFUSED = "refused"
    """The change or transfer was refused, and never started."""
    LOST = "lost"
    """The change or transfer started, and certainly failed."""
    UNKNOWN = "unknown"


@dataclass(slots=True, eq=False)
class Question:
    """A ``ChangeSink`` and ``TransferSink`` that records the result."""

    asked_ns: int
    end: End = End.OPEN
    refusal: Refused | None = None
    leader: str = ""
    """The leader after a transfer."""

    @property
    def open(self) -> bool:
        return self.end is End.OPEN

    def _set(self, end: End) -> None:
        if self.end is not End.OPEN:
            raise AssertionError(f"a request was answered twice: {self.end}, then {end}")
        self.end = end

    def refused(self, refusal: Refused) -> None:
        self._set(End.REFUSED)
        self.refusal = refusal

    def committed(self, index: int, term: int) -> None:
        self._set(End.DONE)

    def done(self, leader: str, term: int) -> None:
        self._set(End.DONE)
        self.leader = leader

    def ended(self, reason: str) -> None:
        self._set(End.LOST)

    def lost(self) -> None:
        self._set(End.LOST)

    def unknown(self) -> None:
        self._set(End.UNKNOWN)

    def died(self) -> None:
        """The process that took the request has ended."""
        if self.open:
            self._set(End.UNKNOWN)
