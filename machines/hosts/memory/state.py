"""An application's state machine in memory together with its ids, and the snapshots of both."""

import inspect
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any

from ....api.proposals.codec import Codec
from ....api.proposals.envelope import Delivery, Envelope
from ....base.errors import SnapshotFailed
from ....raft.core.contents import Contents
from ....raft.core.entry import Entry
from ....raft.node.apply.machines import PreparingMachine
from ...applying.applier import USUAL, ProposalApplier, own_bytes
from ...applying.dedupe import Ids
from ...applying.error_text import short_text
from ...applying.program import Policy
from ...applying.snapshot_head import Head, read_head, write_head
from ...protocols import AnyMachine
from .preparing import prepare_state


class EmbeddedMachine[C, R](ProposalApplier[C, R]):
    """Applies proposals on the node's loop, and puts the whole state into each snapshot."""

    snapshot_bytes = 0
    """The size of the application's chunks in the last snapshot that was written or read."""
    has_snapshot = False
    """Whether a snapshot of the application's state was adopted."""
    reads_at_once = False
    """Whether the chunks must be read at once on the node's loop, as those of a ``sqlite3`` cursor must."""
    intercept: Callable[[Entry], bytes] | None = None
    """Called instead of :meth:`apply`, until a snapshot replaces the state."""

    def __init__(
        self, machine: AnyMachine[C, R], commands: Codec[C], results: Codec[R], policy: Policy = USUAL
    ) -> None:
        super().__init__(machine, commands, results, policy)
        self._undone: list[int] = []
        """The rejected and abandoned entries, in the form of ``Head.undone``."""

    def _note_undone(self, index: int) -> None:
        self._undone += [index] if self._undone else [0, index]

    def was_applied(self, index: int, envelope: Envelope) -> bool | None:
        if (tracked := self._was_tracked_as_applied(index)) is not None or isinstance(envelope, Delivery):
            return tracked
        # A snapshot has covered this entry, so the answer must come from what that snapshot holds.
        if index in self._undone[1:] or (index in self.skip_entries and index not in self.orders.unskipped):
            return False
        if self._undone and index < self._undone[0]:
            return None
        if not envelope.operation_id or envelope.retention is None:
            return True
        return self.ids.was_applied(envelope.operation_id, index)

    def log_starts_at(self, index: int) -> None:
        if len(self._undone) > 1 and self._undone[1] < index:
            self._undone = [index, *self._undone[bisect_left(self._undone, index, 1) :]]
        if self._unapplied:
            super().log_starts_at(index)

    def continue_from(self, head: Head | None, ids: Ids) -> None:
        super().continue_from(head, ids)
        self._undone = list(head.undone or ()) if head else []

    def snapshot(self) -> Iterable[bytes]:
        """Capture the current state. This call, and reading its result, raise :class:`SnapshotFailed`."""
        head, chunks = self.snapshot_parts()
        return Contents(head.volumes, chain(head.body, chunks))

    def snapshot_parts(self) -> tuple[Contents, Iterable[bytes]]:
        """The same in two parts: the head with the ids, and the application's chunks."""
        head = write_head(self.applied, self.ids, self.version, undone=list(self._undone))
        try:
            given = self._machine.snapshot()
        except Exception as error:
            raise self._snapshot_failed("raised", error) from error
        chunks: Iterable[bytes] = self._measured(self._as_bytes(given))
        if self.reads_at_once or isinstance(given, list | tuple) or inspect.isgeneratorfunction(self._machine.snapshot):
            # Run a generator and copy buffers now. Later, they would show a newer state.
            chunks = list(chunks)
        return head, chunks

    def _as_bytes(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        try:
            yield from map(own_bytes, chunks)
        except Exception as error:
            raise self._snapshot_failed("gave no chunks of bytes:", error) from error

    def _snapshot_failed(self, what: str, error: Exception) -> SnapshotFailed:
        return SnapshotFailed(
            f"{type(self._machine).__name__}.snapshot() {what} {type(error).__name__}: {short_text(error)}",
            next_step="correct the program; until then the log is not compacted, and there are no backups",
        )

    def _measured(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        size = 0
        for chunk in chunks:
            size += len(chunk)
            self.snapshot_bytes = max(self.snapshot_bytes, size)  # A reader may never run this loop to its end.
            yield chunk
        self.snapshot_bytes = size

    def prepare(self, chunks: Iterable[bytes]) -> Prepared:
        """Decode a snapshot on any thread. Raises :class:`StorageCorrupt` or :class:`StorageFormatUnknown`."""
        contents = Contents.of(chunks)
        reading = iter(contents.body)
        head, ids = read_head(reading, contents.volumes, self.program, on_disk=False)
        if head is not None and isinstance(self._machine, PreparingMachine):
            with self.naming("prepare"):
                return Prepared(head, ids, prepare_state(self._machine, self._measured(reading)))
        return Prepared(head, ids, list(self._measured(reading)))

    def adopt(self, prepared: Prepared) -> None:
        """Replace the state with ``prepared``, and move the old ids into ``prepared``. An exception stops the node."""
        machine, head = self._machine, prepared.head
        if head is not None:
            self.has_snapshot, self.intercept = True, None
            if isinstance(machine, PreparingMachine):
                with self.naming("prepare"):
                    state = prepared.state()
                with self.naming("adopt"):
                    machine.adopt(state)
            else:
                with self.naming("restore"):
                    machine.restore(prepared.state)
        replaced = self.ids
        self.continue_from(head, prepared.ids)
        prepared.ids = replaced

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))

    def restore_application(self, chunks: list[bytes]) -> None:
        """Replace only the application's state."""
        if isinstance(self._machine, PreparingMachine):
            self._machine.adopt(self._machine.prepare(iter(chunks)))
        else:
            self._machine.restore(list(chunks))

    def take_ids(self, head: Head, ids: Ids) -> None:
        """Take the ids of a snapshot at the present index. If no entry's fate differs, subscribers still get all."""
        is_counted_alike = (head.applied, head.version) == (self.applied, self.version)
        if is_counted_alike and {*self._undone[1:]} <= {*(head.undone or ())}:
            self.ids = ids
        else:
            self.continue_from(head, ids)

    def forget_entries(self) -> None:
        """Return to the ids and the version from before the first entry."""
        self.adopt(Prepared(None, Ids(), None))


@dataclass
class Prepared:
    """A decoded snapshot. After ``adopt``, this object holds the replaced ids, so another thread can free them."""

    head: Head | None
    ids: Ids
    state: Any
    """The application's chunks, or the result of :func:`prepare_state`."""

    def discard(self) -> None:
        """Free the contents. Call it off the event loop, since there may be many ids."""
        self.ids, self.state = Ids(), None
