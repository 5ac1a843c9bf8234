"""Membership changes that wait for their entry to be applied."""

from collections.abc import Sequence
from typing import Any, Protocol

from ...core.entry import Entry
from ...core.events import Refused
from .proposals import ProposalSink


class ChangeSink(Protocol):
    """Receives the result of one membership change. Called on the node's loop; must not raise."""

    def refused(self, refusal: Refused) -> None:
        """The change was not appended."""

    def committed(self, index: int, term: int) -> None:
        """The configuration at ``index`` is committed, and applied here."""

    def lost(self) -> None:
        """Another leader overwrote the change."""

    def unknown(self) -> None: ...


class ChangeWaiter(ProposalSink):
    """Lets a membership change wait like an ordinary proposal. The change's sink is used as the proposal's key."""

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
