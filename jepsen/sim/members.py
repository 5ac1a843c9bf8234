"""The outcome of a membership change or a leadership transfer."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from ...raft.core.events import Refused


class End(StrEnum):
    """How a question ended."""

    OPEN = "open"
    DONE = "done"
    REFUSED = "refused"
    """Certainly not done."""
    LOST = "lost"
    """Certainly not done, though it had begun."""
    UNKNOWN = "unknown"


@dataclass(slots=True, eq=False)
class Question:
    """A change of members (``ChangeSink``) or a transfer (``TransferSink``), and what became of it."""

    asked_ns: int
    end: End = End.OPEN
    refusal: Refused | None = None
    index: int = 0
    """Of the configuration that was committed."""
    leader: str = ""
    """Who leads after a transfer."""
    reason: str = ""

    @property
    def open(self) -> bool:
        return self.end is End.OPEN

    def _set(self, end: End) -> None:
        if self.end is not End.OPEN:
            raise AssertionError(f"a question was answered twice: {self.end}, then {end}")
        self.end = end

    def refused(self, refusal: Refused) -> None:
        self._set(End.REFUSED)
        self.refusal = refusal

    def committed(self, index: int, term: int) -> None:
        self._set(End.DONE)
        self.index = index

    def done(self, leader: str, term: int) -> None:
        self._set(End.DONE)
        self.leader = leader

    def ended(self, reason: str) -> None:
        self._set(End.LOST)
        self.reason = reason

    def lost(self) -> None:
        self._set(End.LOST)

    def unknown(self) -> None:
        self._set(End.UNKNOWN)

    def died(self) -> None:
        """The process that was asked is gone."""
        if self.open:
            self._set(End.UNKNOWN)
