"""While the replicas are split, finds out how they differ, so that an operator can choose among them."""

from collections.abc import Iterator, Mapping
from zlib import crc32

from ...outbox.health.node_facts import Drift, NodeFacts, Tables
from ...raft.node.apply.verdicts import MachineRecord, Scan
from ..applying.marks import ENQUEUES, as_told, is_known
from .standing import StandingFile


class DriftWatch:
    def __init__(self, file: StandingFile) -> None:
        self._file = file
        self.drift = file.standing.drift
        self._running: Tables | None = None
        """The hashes of the latest scan so far. None if this node has missed one of its slices."""
        self._ended: Tables | None = None

    def compare(self, index: int, own: int, told: int, scan: Scan | None) -> None:
        """Compare this node's mark of an entry with ``told``, the mark of the leader that answered the caller."""
        drift = self.drift
        if scan == Scan():
            self._ended, self._running = self._running, Tables(index, {})
        if scan and self._running and is_known(own):
            self._running.hashes[scan.table] = crc32(own.to_bytes(8), self._running.hashes.get(scan.table, 0))
        elif scan:
            self._running = None
        elif index > drift.through:  # After a restart, the node replays entries that it has already counted.
            is_unknown = told <= ENQUEUES or not is_known(own)
            is_other = not is_unknown and as_told(own) != told
            counts = drift.count + is_other, drift.first or index * is_other, drift.unknown + is_unknown
            self.drift = Drift(drift.since or index, index, *counts)
            # Storing takes a sync. So it is done only when the count has doubled, and a crash leaves a lower bound.
            if not drift.since or (is_other and counts[0].bit_count() == 1) or (is_unknown and not drift.unknown):
                self._file.store(drift=self.drift)

    def tables(self, applied: MachineRecord) -> Tables | None:
        """The result of the last scan that has ended."""
        has_ended = self._running and self._running.index == applied.pass_index and not applied.scan
        return self._running if has_ended else self._ended

    def begin_after(self, index: int) -> None:
        """Forget the differences up to this index, because the state was replaced or chosen there."""
        self._running = self._ended = None
        if self.drift.since:
            self.drift = Drift(through=index)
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
    """Say how many acknowledged proposals this node's state contradicts."""
    if drift is None or not drift.since:
        return f"it is not known which acknowledged proposals the state of {node} matches"
    if not drift.count:
        but = f", except perhaps {drift.unknown:,} or more that could not be compared" if drift.unknown else ""
        return f"the state of {node} matches every proposal that was acknowledged since entry {drift.since}{but}"
    what = "1 acknowledged proposal" if drift.count == 1 else f"{drift.count:,} acknowledged proposals"
    return f"the state of {node} has other rows for at least {what}, from entry {drift.first} on"
