"""What a machine on disk has to equal: the same application in memory, which needs neither batches nor bookmarks."""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any

from ....machines.applying.applier import Orders, ProposalApplier
from ....machines.applying.snapshot_head import DiskHead, Position, read_head, write_head
from ....outbox.state.codec import Enqueued
from ....raft.core.contents import Contents
from ....raft.core.entry import Entry
from ....raft.node.apply.cluster import ClusterMachine
from ..application import CLUSTER_ID, FOR_REGISTERS, TEXT
from ..registers import Registers
from .rows import Row, Rows, decode_rows, encode_rows, enveloped

ANY_VERSION = 1000


class DiskModel(Registers):
    """A world with this application runs its nodes' machines on disk. It reads and writes their whole snapshots."""

    takes_volumes = True

    def __init__(self) -> None:
        self._state = Rows(ANY_VERSION)
        self.values = self._state.registers.values
        self.embedded = ProposalApplier[str, str](self._state, TEXT, TEXT)  # type: ignore[arg-type]  # Only applied to.
        self.embedded.cluster_id = CLUSTER_ID
        self.to_outbox: Callable[[Sequence[Enqueued]], None] = lambda enqueued: None
        self.cluster = ClusterMachine()
        """The cluster's state at the same index, which says what rules are in force."""

    @property
    def rows(self) -> list[Row]:
        return list(self._state.rows)

    @property
    def commands(self) -> list[tuple[int, str]]:
        """What subscribers get."""
        return [(index, text) for index, _, text in self.rows if not text.encode().startswith(FOR_REGISTERS)]

    def apply(self, entry: Entry) -> bytes:
        self._follow_rules()
        result = self.embedded.apply(enveloped(entry))
        self.to_outbox(self.embedded.enqueued)
        return result

    def _follow_rules(self) -> None:
        admitted = self.cluster.machine.admitted
        self.embedded.orders = Orders(rules=admitted.rules if admitted else 0)

    def state_digest(self) -> bytes:
        return self.embedded.state_digest()

    def snapshot(self) -> Iterable[bytes]:
        own = self.embedded
        head = write_head(own.applied, own.ids, own.version, DiskHead(Position(), True, 0, []))
        return Contents(head.volumes, chain(head.body, encode_rows(self.rows)))

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        contents = Contents.of(chunks)
        reading = iter(contents.body)
        return *read_head(reading, contents.volumes, self.embedded.program, on_disk=True), decode_rows(reading)

    def adopt(self, prepared: Any) -> None:
        head, self.embedded.ids, rows = prepared
        self.embedded.applied, self.embedded.version = (head.applied, head.version) if head else (0, 1)
        self._state.replace(rows)
        self.values = self._state.registers.values
