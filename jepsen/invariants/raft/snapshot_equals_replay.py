"""Restoring a snapshot gives the same state as applying the log up to the snapshot's index (thesis chapter 5)."""

from ....raft.core.entry import Snapshot
from ....raft.core.events import Actions, Event, SnapshotReceived, SnapshotTaken
from ....raft.core.invariants import Summary
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property
from ..reference import state_hash


class SnapshotEqualsReplay(Property):
    """Checks a node's state after it restores a snapshot, and compares snapshots of the same index across nodes."""

    name = "snapshot equals replay"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._labels: dict[int, Snapshot] = {}

    def started(self, node: ObservedNode) -> None:
        if node.raft.snapshot is not None:
            self._check_label(node, node.raft.snapshot)
        if node.applied:
            self._compare(node, node.applied, "has started from")

    def restored(self, node: ObservedNode, snapshot: Snapshot) -> None:
        applied = node.node.applier.last_applied
        if applied != snapshot.last_index:
            raise self.broken(f"{node} has restored a snapshot of {snapshot.last_index} and stands at {applied}")
        self._compare(node, applied, "has restored")

    def special(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        label = actions.take_snapshot
        # A follower may have postponed applying some entries. It applies them before it takes the snapshot.
        # So does a machine on disk with all the entries that wait for its thread.
        waiting = before.apply_reported if node.node.driver else node.node.loop.executor.postponed
        if label and label.last_index != max(actions.apply_to, node.applied, waiting):
            raise self.broken(f"{node} takes a snapshot of {label.last_index}, and its state is that of {node.applied}")
        if isinstance(event, SnapshotTaken | SnapshotReceived):
            self._check_label(node, event.snapshot)

    def _check_label(self, node: ObservedNode, snapshot: Snapshot) -> None:
        """Check that all nodes encode the snapshot at one index as the same bytes."""
        if (
            node.node.driver
        ):  # Its snapshots may or may not be whole, so their contents are compared when they are used.
            snapshot = snapshot._replace(size_bytes=0, checksum=0)
        known = self._labels.setdefault(snapshot.last_index, snapshot)
        if known != snapshot:
            raise self.broken(f"{node} has {snapshot}, and elsewhere the snapshot of {known.last_index} is {known}")
        entry = self.ledger.entry(snapshot.last_index)
        if entry is not None and (entry.term, entry.time_ns) != (snapshot.last_term, snapshot.last_time_ns):
            raise self.broken(f"{node} has {snapshot}, but the entry there is {entry}")

    def _compare(self, node: ObservedNode, index: int, what: str) -> None:
        wanted = self.ledger.reference.hash_at(index)
        held = state_hash(node.node.applier)
        if wanted is not None and held != wanted:
            raise self.broken(
                f"{node} {what} a snapshot of index {index} whose state is {held.hex()}; replaying the log gives "
                f"{wanted.hex()}"
            )
