"""No submitted command is lost in silence, and a log and a source that agree raise no alarm."""

from typing import Any

from ....raft.core.entry import Entry, EntryKind
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property
lazy from ...sim.world import World


def reports_disagreement(world: World) -> bool:
    """Whether the leader's health says that the log or a source has forgotten something."""
    leader = world.leader()
    return leader is not None and any(each.cause == "disagreement" for each in leader.health.findings())


class NothingVanishes(Property):
    """Every row ends up in the last incarnation's log, as does every command that a pipelining client sent to it.

    Without ``keep_rows``, a restore loses the rows that were taken since the backup. Health must then report that.
    """

    name = "nothing vanishes"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._first = ledger
        self._abandoned: set[str] = set()
        """The commands of clients that ended with the old cluster."""
        self._not_kept: set[str] = set()

    def incarnation_began(self, kept_index: int) -> None:
        database = self.ledger.world.database
        self._abandoned = set(self.ledger.world.submitted).difference(database.inserted if database else ())
        if database and not database.keep_ns:
            self._not_kept = database.inserted.intersection(self._first.first_index) - database.commands()

    def finished(self) -> None:
        ledger, world = self.ledger, self.ledger.world
        inherited = {name for name, index in self._first.first_index.items() if index <= ledger.base}
        withdrawn = world.database.withdrawn if world.database else ()
        missing = set(world.submitted).difference(ledger.first_index, inherited, self._abandoned, withdrawn)
        if lost := missing - self._not_kept:
            raise self.broken(f"these commands were submitted and are not in the log: {sorted(lost)}")
        if missing and not reports_disagreement(world):
            raise self.broken(f"the restore lost the rows {sorted(missing)}, and health does not say so")


class NoFalseAlarm(Property):
    """The log records a disagreement only after one side has lost something, and halts only on the wrong disks."""

    name = "no false alarm"

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        if not self.ledger.world.wrong_disks and any(entry.kind == EntryKind.CLUSTER for entry in entries):
            database = self.ledger.world.database
            expected = database and (database.restored or (self.ledger.incarnation > 1 and not database.keep_ns))
            for each in node.node.sources.records.disagreements():
                if each.halts or each.subject != "source" or not expected:
                    raise self.broken(f"{node} reports that {each.message}")
