"""While the replicas are split, finds out how they differ, so that an operator can choose among them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any
from zlib import crc32

from ....outbox.health.facts import Drift, NodeFacts, Tables
from ....raft.core.entry import Entry, Snapshot
from ....raft.node.apply.verdicts import Scan, Scanned
from ....raft.node.observers import LoopObserver
from ..applying.marks import ENQUEUES, as_told, is_known
from .lookahead import verdicts_in
from .repair import StandingFile


class DriftWatch(LoopObserver):
    def __init__(self, file: StandingFile) -> None:
        self._file = file
        self.drift = file.standing.drift
        self.tables: Tables | None = None
        """The result of the last scan in which this node has hashed every slice."""
        self._pass: Tables | None = None
        self._slices: dict[int, int] = {}
        """This node's marks of the slices that are settled and not applied yet."""

    def compare(self, index: int, own: int, told: int, *, is_scan: bool) -> None:
        """Take this node's mark of an entry, and what the log says of the mark whose result the caller was told."""
        drift = self.drift
        if is_scan:
            self._slices[index] = own
        elif is_known(own) and told > ENQUEUES and index > drift.through:  # A restarted node meets some entries again.
            since, is_other = drift.since or index, as_told(own) != told
            self.drift = Drift(since, index, drift.count + is_other, drift.first or index * is_other)
            # Storing takes a sync. So it is done only when the count has doubled, and a crash leaves a lower bound.
            if not drift.since or self.drift.count.bit_length() > drift.count.bit_length():
                self._file.store(drift=self.drift)

    def begin_after(self, index: int) -> None:
        self.drift = Drift(through=index)
        self._file.store(drift=self.drift)

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        for entry, verdict in verdicts_in(entries) if self._slices or self._pass else ():
            if isinstance(verdict, Scanned):
                self.tables, self._pass = self._pass, None
            elif isinstance(verdict, Scan):
                if verdict == Scan():
                    self._pass = Tables(entry.index, {})
                if self._pass and (mark := self._slices.get(entry.index)):
                    self._pass.hashes[verdict.table] = crc32(mark.to_bytes(8), self._pass.hashes.get(verdict.table, 0))
                else:
                    self._pass = None
                self._slices.pop(entry.index, None)

    def restored(self, snapshot: Snapshot) -> None:
        self.tables, self._pass, self._slices = None, None, {}
        if self.drift.since:
            self.begin_after(snapshot.last_index)

    def stopped(self) -> None:
        self._file.store(drift=self.drift)


def latest_hashes(facts: Mapping[str, NodeFacts], split_index: int) -> dict[str, dict[str, int]]:
    """The tables' hashes on each node that has taken part in the latest scan since the split."""
    tables = {node: each.tables for node, each in sorted(facts.items()) if each.tables}
    latest = max([split_index, *(each.index for each in tables.values())])
    return {node: each.hashes for node, each in tables.items() if each.index == latest}


def differing_tables(hashes: Mapping[str, Mapping[str, int]]) -> Iterator[str]:
    for table in sorted({table for each in hashes.values() for table in each}):
        sides: dict[int | None, list[str]] = {}
        for node, each in hashes.items():
            sides.setdefault(each.get(table), []).append(node)
        if len(sides) > 1:
            subject = f"the table {table}" if table else "the schema"
            yield f"{subject} differs on {' and on '.join(map(', '.join, sides.values()))}"


def described(node: str, drift: Drift | None) -> str:
    """What the callers would lose with this node's state."""
    if drift is None or not drift.since:
        return f"it is not known which acknowledged proposals the state of {node} matches"
    if not drift.count:
        return f"the state of {node} matches every proposal that was acknowledged since entry {drift.since}"
    what = "1 acknowledged proposal" if drift.count == 1 else f"{drift.count:,} acknowledged proposals"
    return f"the state of {node} has other rows for at least {what}, from entry {drift.first} on"
