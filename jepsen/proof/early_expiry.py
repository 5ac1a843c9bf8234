"""Ends a run in which a majority of wrong clocks has made the cluster take a client's retry for a new command.

Retention is measured in cluster time, which follows the majority of the clocks. If they step forward, the cluster
forgets early. Below feature level 9 it can then refuse a retry only if its id holds a time, and the simulated clients'
ids hold none. All properties assume that one id is one command, so none of them can judge the rest of such a run.
"""

from typing import Any

from ...base.levels import FORGOTTEN_IDS_LEVEL
from ...outbox.state.operation_id import time_in_id_ns
from ...raft.core.entry import Entry
from ...raft.core.events import Persist, Role
from ...raft.core.invariants import Summary
from ...raft.core.quorum import quorum_value
from ..invariants.ledger import Ledger
from ..invariants.observed import ObservedNode
from ..invariants.property import Property


class EarlyExpiry(Property):
    """The clocks themselves must have stepped, and a whole retention must have passed in cluster time.

    So it excuses neither a node that follows one wrong clock, nor one that forgets too soon.
    """

    name = "observed.early-expiry"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._lowest_ns: int | None = None
        self._step_ns = 0
        """The furthest that the majority of the clocks has moved forward, relative to true time."""

    def wrote(self, node: ObservedNode, write: Persist, before: Summary) -> None:
        if node.raft.role is Role.LEADER and self.ledger.world.retention.window_ns:
            skews = {name: each.node.host.skew_ns for name, each in self.ledger.nodes.items()}
            skew_ns = quorum_value(before.configuration, skews)
            self._lowest_ns = skew_ns if self._lowest_ns is None else min(self._lowest_ns, skew_ns)
            self._step_ns = max(self._step_ns, skew_ns - self._lowest_ns)

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        if self.ledger.world.level >= FORGOTTEN_IDS_LEVEL:
            return
        window_ns = self.ledger.world.retention.window_ns
        if self._step_ns <= window_ns // 2:
            return
        for entry in entries:
            command = self.ledger.commands.get(entry.index)
            first = self.ledger.entry(self.ledger.first_index[command.operation_id]) if command else None
            if command and first and entry.time_ns - first.time_ns >= window_ns:
                record = node.node.machine.commands.get(command.operation_id)
                if record and record.index == entry.index and not time_in_id_ns(command.operation_id):
                    raise self.broken(f"{command.operation_id!r} was forgotten because most clocks stepped forward")
