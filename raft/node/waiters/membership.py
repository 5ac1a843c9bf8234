"""Questions that the core answers in the step in which it is asked: for a change of members, for a transfer."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from ...core.entry import Entry
from ...core.events import Refused
from .proposals import ProposalSink


class ChangeSink(Protocol):
    """What hears of one change of members. Called on the node's loop; must not raise."""

    def refused(self, refusal: Refused) -> None:
        """Certainly not made, and why."""

    def committed(self, index: int, term: int) -> None:
        """The configuration at ``index`` is committed, and applied here."""

    def lost(self) -> None:
        """Certainly not made: another leader wrote something else in its place."""

    def unknown(self) -> None: ...


class ChangeWaiter(ProposalSink):
    """Waits for the entry of a change like for any other (``waiters.ProposalSink``); the keys are its sinks."""

    def refused(self, keys: Sequence[Any], code: str, leader: str) -> None:
        for sink in keys:
            sink.refused(Refused(code, leader))

    def applied(self, keys: Sequence[Any], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        for sink, entry in zip(keys, entries, strict=True):
            sink.committed(entry.index, entry.term)

    def lost(self, keys: Sequence[Any]) -> None:
        for sink in keys:
            sink.lost()

    def unknown(self, keys: Sequence[Any]) -> None:
        for sink in keys:
            sink.unknown()
