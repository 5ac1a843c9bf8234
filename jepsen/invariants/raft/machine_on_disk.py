"""A machine on disk has each committed change once, and gives the same results however its state was recovered.

A snapshot, which lets the log be compacted, covers only what the machine has synced. The version rises only when
every member is connected and has the new one. Its indexes keep the order that docs/contributing/machines.md gives.
"""

from itertools import pairwise
from typing import Any

from msgspec.structs import replace

from ....api.proposals.envelope import APPLIED, decode_envelope, decode_result, decode_version
from ....base.errors import StateMismatch
from ....raft.core.entry import Entry
from ....raft.core.events import Actions, Event, Persist, Role, SnapshotTaken
from ....raft.core.invariants import Summary
from ...sim.on_disk.rows import Row
from ..observed import ObservedNode
from ..property import Property


class MachineOnDisk(Property):
    name = "machine on disk"

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        if (driver := node.node.driver) is None:
            return
        self._compare(node, _up_to(driver.store.committed.rows, entries[-1].index), driver.model.rows)
        for entry, result, wanted in driver.unchecked:
            if result != wanted and not _is_dispensable(node, entry, result, wanted):
                raise self.broken(f"{node} answers {entry} with {result!r}, and not with {wanted!r}")
        driver.unchecked.clear()
        self._check_indexes(node)

    def stepped(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        if actions.restore is None:  # The core has that snapshot a moment before the machines do.
            self._check_indexes(node)

    def _check_indexes(self, node: ObservedNode) -> None:
        if (driver := node.node.driver) is None:
            return
        raft, state = node.raft, driver.state
        position, staged = {"position": state.position.index}, {"staged_index": driver.staged_index}
        orders = [
            {
                "keep_from - 1": driver.store.keep_from - 1,
                "snapshot": raft.snapshot.last_index if raft.snapshot else 0,
                "last_applied": node.node.applier.last_applied,
                **staged,
                "apply_reported": raft.apply_reported,
                "commit_index": raft.commit_index,
            }
        ]
        if not driver.busy:  # Otherwise the machine's thread is ahead of what the loop knows.
            orders.append(position | staged)
            if not node.node.applier.stalled:  # Otherwise the files are behind the snapshot.
                orders.append(position | {"stored": state.stored.index})
        for order in orders:
            if any(lower > higher for lower, higher in pairwise(order.values())):
                raise self.broken(f"the indexes of {node} are out of order: {order}")

    def special(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        if (driver := node.node.driver) and isinstance(event, SnapshotTaken) and not event.whole:
            covered, synced = len(_up_to(driver.model.rows, event.snapshot.last_index)), driver.store.synced_rows
            if synced < covered:
                raise self.broken(f"the snapshot of {node} relies on {covered} rows, but only {synced} are synced")

    def wrote(self, node: ObservedNode, write: Persist, before: Summary) -> None:
        # Before its first command, a cluster does not wait for the members that it has never met.
        if node.raft.role is Role.LEADER and node.node.driver and node.node.driver.applier.applied:
            version = max((decode_version(entry.data) or 1 for entry in write.entries), default=1)
            for member in map(self.ledger.nodes.get, before.configuration.members):
                if member and member.node.driver and member.node.driver.applier.program.version < version:
                    raise self.broken(f"{node} raises the version to {version}, which {member} lacks")
            if version > node.node.driver.agreed_version:
                raise self.broken(f"{node} raises the version to {version} while a member is not connected")

    def ended(self, node: ObservedNode, why: str) -> None:
        if StateMismatch.code in why:
            raise self.broken(f"{node} refuses its own files: {why}")

    def finished(self) -> None:
        for node in self.ledger.members():
            if driver := node.node.driver:
                self._compare(node, driver.store.committed.rows, driver.model.rows)

    def _compare(self, node: ObservedNode, held: list[Row], wanted: list[Row]) -> None:
        if held != wanted:
            odd = sorted(row for row in {*held, *wanted} if held.count(row) != wanted.count(row))
            raise self.broken(f"{node} has {len(held)} rows, and the log gives {len(wanted)}; they differ in {odd}")


def _up_to(rows: list[Row], index: int) -> list[Row]:
    return [row for row in rows if row[0] <= index]


def _is_dispensable(node: ObservedNode, entry: Entry, result: bytes, wanted: bytes) -> bool:
    """Without an id, only the process that appended an entry can be asked for its value and its commands' ids."""
    envelope = decode_envelope(entry.data)
    if (envelope and envelope.operation_id) or entry.index > node.node.recovered_index:
        return False
    full = decode_result(wanted)
    return full.status == APPLIED and decode_result(result) == replace(full, result=b"", reason_or_ids="")
