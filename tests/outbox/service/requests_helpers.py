"""A sink that records the result of a read, a leadership transfer or a membership change."""

from typing import Any

from fencepost.raft.core.events import Refused


class Sink:
    """Implements ``ReadSink``, ``TransferSink`` and ``ChangeSink``. A second result fails the test."""

    def __init__(self) -> None:
        self.heard = ""

    def _hear(self, what: str) -> None:
        assert not self.heard, f"heard {self.heard}, then {what}"
        self.heard = what

    def ready(self) -> None:
        self._hear("ready")

    def refused(self, why: Any) -> None:
        self._hear(f"refused {why.code if isinstance(why, Refused) else why}".rstrip())

    def expired(self) -> None:
        self._hear("expired")

    def done(self, leader: str, term: int) -> None:
        self._hear(f"done {leader} {term}")

    def ended(self, reason: str) -> None:
        self._hear(f"ended {reason}")

    def unknown(self) -> None:
        self._hear("unknown")

    def committed(self, index: int, term: int) -> None:
        self._hear("committed")

    def lost(self) -> None:
        self._hear("lost")
