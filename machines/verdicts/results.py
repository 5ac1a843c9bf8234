"""Compares the latest results of a machine that has no marks with those of the other members.

Nothing else shows that a release has changed ``apply`` without a version, unless the machine has a ``state_digest``.
The results travel in the nodes' reports, once a second, so under load they are a sample.
"""

from bisect import bisect_left
from collections import deque
from contextlib import suppress
from itertools import islice
from typing import Any

import msgspec

from ...outbox.health.node_facts import NodeFacts
from ...raft.core.entry import Entry, Snapshot
from ...raft.core.messages import NodeReport
from ..replays.first_results import Row, rows_of, shortened
from ..replays.likeness import change_between
from .parts import Part, Shared
from .repair import Repair

TOLD_RESULTS = 200
KEPT_RESULTS = 10_000
"""Of two nodes, the one that is further still has the results that the other tells, unless it is this far ahead."""
COMPARED_BYTES = 2048
"""How much of a report's unequal results is examined. One in another order takes milliseconds of the node's loop."""

_decode = msgspec.msgpack.Decoder(NodeFacts).decode


class ResultWatch(Part):
    def __init__(self, shared: Shared, repair: Repair) -> None:
        super().__init__(shared)
        self._repair, self._rows = repair, deque[Row](maxlen=KEPT_RESULTS)

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        # A replay's results may be those of a new release, whose state the snapshot of the last stop then replaces.
        if self._loop.raft.peers and (rows := rows_of(entries, results)):
            self._rows += shortened(rows[bisect_left(rows, (self._staging.replays_to + 1,)) :])

    def restored(self, snapshot: Snapshot) -> None:
        self._rows.clear()

    def add_to(self, facts: NodeFacts) -> None:
        facts.results = [*islice(reversed(self._rows), TOLD_RESULTS)][::-1]

    def heard(self, peer: str, report: NodeReport) -> None:
        if not self._rows or peer not in self._loop.raft.configuration.members:
            return
        with suppress(msgspec.DecodeError, UnicodeError):  # A malformed report must not stop the node.
            if index := self._first_difference(list(_decode(report.facts).results)):
                self._rows.clear()  # Otherwise the same results would bring the finding back after its dismissal.
                nodes = " and ".join(sorted((peer, self._loop.raft.node_id)))
                reason = f"{nodes} have other results for entry {index}, and each goes on with its own state"
                self._repair.overruled(index, reason, is_apart=True)

    def _first_difference(self, theirs: list[Row]) -> int:
        start = bisect_left(self._rows, theirs[0][:1]) if theirs else len(self._rows)
        own = {index: result for index, _, result in islice(self._rows, start, start + len(theirs))}
        first, size = 0, 0
        for index, _, result in reversed(theirs):
            if own.get(index, result) != result:
                if (size := size + len(result)) > COMPARED_BYTES:
                    break
                if change_between(result, own[index], self._staging.applier.results):
                    first = index
        return first
