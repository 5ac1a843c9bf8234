"""Appending the leader's own outbox entries."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from ..core.entry import Entry, EntryKind
from ..outbox.codec import OutboxEntry, encode


class Proposer(Protocol):
    """The part of the node's loop that effects need."""

    def propose_internal(self, kind: int, data: Sequence[bytes], sink: Any, keys: Sequence[Any]) -> None: ...

    def wake(self) -> None: ...


def propose(
    proposer: Proposer,
    *entries: OutboxEntry,
    applied: Callable[[], None] = lambda: None,
    failed: Callable[[], None] = lambda: None,
) -> None:
    """Append ``entries``. Calls ``applied`` when the last one is applied, or ``failed`` if leadership ends first."""
    is_last = [False] * (len(entries) - 1) + [True]
    proposer.propose_internal(EntryKind.OUTBOX, [encode(entry) for entry in entries], _Sink(applied, failed), is_last)


@dataclass(slots=True)
class _Sink:
    """Implements ``raft.node.waiters.proposals.ProposalSink``."""

    on_applied: Callable[[], None]
    on_failed: Callable[[], None]

    def accepted(self, keys: Sequence[bool], first_index: int, term: int) -> None:
        pass

    def applied(self, keys: Sequence[bool], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        if any(keys):
            self.on_applied()

    def refused(self, keys: Sequence[bool], code: str = "", leader: str = "") -> None:
        if any(keys):
            self.on_failed()

    lost = unknown = refused
