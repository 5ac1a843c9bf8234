"""The log and a source each record only what is already durable at the other."""

from typing import Any

from ....raft.core.entry import Entry, EntryKind
from ....raft.node.apply.counterparts import Counterpart
from ...sim.table import SOURCE, Database
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property
from ..reference import Replay


class StampOrder(Property):
    """``confirmed <= stored <= issued``: the serial in the source lies between the two serials in the committed log.

    If one side has gone back, only the serials that it has lost are excused. The rule holds for every later stamp.
    """

    name = "stamp order"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._replay: Replay | None = None
        database = ledger.world.database
        self._inherited = database.serial() if database else 0
        """The serial that an earlier log has left in the source."""

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        if (database := self.ledger.world.database) and any(entry.kind == EntryKind.CLUSTER for entry in entries):
            self.stamped(database)

    def stamped(self, database: Database) -> None:
        self._replay = self.ledger.reference.caught_up(self._replay, self.ledger.last_index)
        record = self._replay.applier.cluster.counterparts.get(f"source {SOURCE}", Counterpart())
        stored = database.serial()
        if stored > record.issued and stored != self._inherited:
            raise self.broken(f"the source stores {stored}, and the committed log has issued only {record.issued}")
        if record.confirmed > stored and record.confirmed not in database.lost_serials:
            raise self.broken(f"the committed log confirms {record.confirmed}, and the source stores only {stored}")
