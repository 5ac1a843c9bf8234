"""Proposals that wait for their entries to be applied.

A batch has consecutive indexes in one term. Each entry is reported once: ``applied``, ``lost`` (another entry was
committed at its index, or it is void) or ``unknown`` (this node can no longer tell).
"""

from collections import deque
from collections.abc import Iterator, MutableSequence, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from ...core.entry import Entry


class Void(bytes):
    """The empty result of an entry that was committed but had no effect, so that its proposal can be made again."""


class ProposalSink(Protocol):
    """Receives the results of proposals. Called on the node's loop; must not raise."""

    def accepted(self, keys: Sequence[Any], first_index: int, term: int) -> None:
        """The entries were appended, starting at ``first_index``. They are not committed yet."""
        return

    def refused(self, keys: Sequence[Any], code: str, leader: str) -> None:
        """The entries were certainly not appended. ``code`` is ``NOT_LEADER`` or ``BUSY``."""

    def applied(self, keys: Sequence[Any], entries: Sequence[Entry], results: Sequence[Any]) -> None: ...

    def lost(self, keys: Sequence[Any]) -> None: ...

    def unknown(self, keys: Sequence[Any]) -> None: ...


class Unawaited(ProposalSink):
    """For a proposal whose result nobody needs, because its proposer looks at the state again however it ends."""

    pending = False
    """The proposer may set this, and it is cleared when the proposal has ended."""

    def refused(self, keys: Sequence[Any], code: str = "", leader: str = "") -> None:
        self.pending = False

    lost = unknown = refused

    def applied(self, keys: Sequence[Any], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self.pending = False


@dataclass(slots=True, eq=False)
class _Batch:
    sink: ProposalSink
    keys: Sequence[Any]
    first_index: int
    term: int
    expires_at: int = 0


class Waiters:
    """Waiting batches, in index order and without overlap."""

    def __init__(self) -> None:
        self._batches: deque[_Batch] = deque()
        self._overtaken: list[_Batch] = []
        """Batches that this node proposed in earlier terms, at indexes where it has since appended other entries."""

    def __len__(self) -> int:
        return sum(len(batch.keys) for batch in self._batches) + sum(len(batch.keys) for batch in self._overtaken)

    def add(self, sink: ProposalSink, keys: Sequence[Any], first_index: int, term: int) -> None:
        """Wait for ``len(keys)`` entries from ``first_index`` on, appended in ``term``."""
        if not keys:
            return
        # A waiting batch from an earlier term may have the same indexes. That batch was overwritten in this node's log,
        # but another node may still commit it. So it counts as lost only once other entries are committed at its
        # indexes.
        batches = self._batches
        while batches and batches[-1].first_index + len(batches[-1].keys) > first_index:
            overtaken = batches[-1]
            kept = max(first_index - overtaken.first_index, 0)
            if not kept:
                self._overtaken.append(batches.pop())
                continue
            rest = replace(overtaken, keys=overtaken.keys[kept:], first_index=first_index)
            self._overtaken.append(rest)
            overtaken.keys = overtaken.keys[:kept]
        batches.append(_Batch(sink, keys, first_index, term))

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        """Resolve the waiters of these consecutive entries."""
        if self._batches or self._overtaken:
            start = entries[0].index
            for batch in self._take(entries[-1].index):
                part = slice(batch.first_index - start, batch.first_index - start + len(batch.keys))
                self._decide(batch, batch.keys, entries[part], results[part])

    def _take(self, last_index: int) -> Iterator[_Batch]:
        """Remove the waiters up to ``last_index``, splitting batches that reach beyond it.

        Batches are removed one at a time. If a sink raises, the remaining batches can then still be answered when the
        node stops.
        """
        for batch in [each for each in self._overtaken if each.first_index <= last_index]:
            yield self._split_off(self._overtaken, batch, last_index)
        while self._batches and self._batches[0].first_index <= last_index:
            yield self._split_off(self._batches, self._batches[0], last_index)

    @staticmethod
    def _split_off(batches: MutableSequence[_Batch], batch: _Batch, last_index: int) -> _Batch:
        count = last_index - batch.first_index + 1
        if count >= len(batch.keys):
            batches.remove(batch)
            return batch
        head = _Batch(batch.sink, batch.keys[:count], batch.first_index, batch.term)
        batch.keys, batch.first_index = batch.keys[count:], last_index + 1
        return head

    @staticmethod
    def _decide(batch: _Batch, keys: Sequence[Any], entries: list[Entry], results: list[Any]) -> None:
        if Void in map(type, results):
            for key, entry, result in zip(keys, entries, results, strict=True):
                if type(result) is Void or entry.term != batch.term:
                    batch.sink.lost([key])
                else:
                    batch.sink.applied([key], [entry], [result])
            return
        if entries[-1].term == batch.term:
            # The last entry has the batch's term, so it is the batch's own. By log matching, so are the earlier ones.
            batch.sink.applied(keys, entries, results)
            return
        ours = sum(1 for entry in entries if entry.term == batch.term)
        if ours:
            batch.sink.applied(keys[:ours], entries[:ours], results[:ours])
        batch.sink.lost(keys[ours:])

    def superseded(self, last_index: int) -> None:
        """A snapshot covers the log up to ``last_index``, so the results up to there are unknown."""
        for batch in self._take(last_index):
            batch.sink.unknown(batch.keys)

    def leadership_lost(self, expires_at: int) -> None:
        """Give every waiting batch a deadline."""
        for batch in (*self._batches, *self._overtaken):
            if not batch.expires_at:
                batch.expires_at = expires_at

    def expire(self, now: int) -> None:
        """Report overdue batches as unknown."""
        expired = [batch for batch in (*self._overtaken, *self._batches) if 0 < batch.expires_at <= now]
        if not expired:
            return
        self._batches = deque(batch for batch in self._batches if not 0 < batch.expires_at <= now)
        self._overtaken = [batch for batch in self._overtaken if not 0 < batch.expires_at <= now]
        for batch in expired:
            batch.sink.unknown(batch.keys)

    def abandon(self) -> None:
        """Report every waiting batch as unknown, because the node is stopping."""
        batches = [*self._overtaken, *self._batches]
        self._batches, self._overtaken = deque(), []
        for batch in batches:
            batch.sink.unknown(batch.keys)
