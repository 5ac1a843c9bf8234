"""The work on the thread of a machine on disk: opening, applying batches, syncing and installing snapshots."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import islice
from typing import Any, NamedTuple, TypeVar

from .....base.errors import NotFound, ProposalRejected, SnapshotFailed
from .....outbox.state.codec import Enqueued
from .....raft.core.entry import Entry, EntryKind
from .....raft.node.apply.plain_log import PlainLog
from .....raft.node.snapshot_format import decode_snapshot, skip
from ...applying.applier import Executed, ProposalApplier, short_text
from ...applying.dedupe import Ids
from ...applying.envelope import REJECTED, Envelope, Status
from ...applying.snapshot_head import DiskHead, Head, Position, write_head
from ...codec import Codec
from ...protocols import DiskStateMachine
from .bookmarks import Bookmark, Home, check_belongs, decode_bookmark, encode_bookmark, mismatch
from .sharing import SharedUse, StateCopy

C = TypeVar("C")
R = TypeVar("R")

BATCH_RESULT_BYTES = 4 << 20
"""A batch ends once its results and the payloads that it has enqueued have this size."""
_EMBEDDED = int(EntryKind.EMBEDDED)
_WITHOUT_ID: Executed = (Status.APPLIED, b"", "")
_SKIPPED: Executed = (Status.INVALID, b"", "")
_REPLAY_DIGEST_VERSION = 0x81
"""Marks a digest that lacks the application's part, because its files are ahead. Only equal versions are compared."""


class Closing(Exception):
    """Ends the thread's work early, because the node closes."""


class Batch(NamedTuple):
    last_index: int
    results: list[bytes]
    """One for each of the machine's entries."""
    digest: bytes
    enqueued: dict[int, Sequence[Enqueued]]
    """By log index."""


class DiskState(ProposalApplier[C, R]):
    """A machine on disk together with its ids. Only the machine's thread changes it."""

    _machine: DiskStateMachine[C, R]
    _home: Home

    def __init__(
        self, machine: DiskStateMachine[C, R], commands: Codec[C], results: Codec[R], skipped: Collection[int] = ()
    ) -> None:
        super().__init__(machine, commands, results, skipped)
        self._disk_errors = machine._disk_errors
        self._passed_on = (*self._disk_errors, ProposalRejected)
        self.name = type(machine).__name__ if type(machine).__str__ is object.__str__ else str(machine)
        self.position = Position()
        """The last entry that has reached the machine, as far as this process has followed the log."""
        self.stored = Position()
        """The position of the machine's files. After a start it can be ahead of ``position``."""
        self.bookmark_bytes = 0
        """The size of the bookmarks since the last capture."""
        self.closing = False
        self.is_open = False
        self._replayed: dict[int, Executed] = {}
        self._replayed_enqueued: dict[int, Sequence[Enqueued]] = {}
        self._batch: dict[int, Executed] = {}
        self._last: Entry | None = None
        self._committing = threading.Lock()
        self._readers = SharedUse()
        self._copies: list[StateCopy] = []

    # -- opening and installing ---------------------------------------------------------------------

    def open(self, home: Home, last_index: int, snapshot_position: Position) -> None:
        """Open the files and read their bookmarks. Raises :class:`StateMismatch`."""
        self._home, reached, newest, has_gap = home, snapshot_position.index, None, False
        with self._naming("open"):
            stored = self._machine.open()
            self.is_open = True
            for newest in map(decode_bookmark, stored):
                if newest.position.index > reached:
                    has_gap |= newest.after > reached
                    reached = newest.position.index
                    self._replayed |= newest.results
                    self._replayed_enqueued |= newest.enqueued or {}
        if newest is not None:
            check_belongs(self.name, newest, home, last_index)
            self.program.require(newest.version, f"the state of {self.name}")
            if has_gap:
                raise mismatch(self.name, "is ahead of the data directory, which must be an older copy")
            self.stored = newest.position

    def adopt(self, head: Head | None, ids: Ids, body: Callable[[], Iterable[bytes]]) -> bool:
        """Go on from a snapshot, and install its ``body`` if the files are behind it. False if they stay behind."""
        if head is None or head.disk is None:
            return True
        self.ids, self.applied, self.version = ids, head.applied, head.version
        self.position, whole, self._tracked_from, self._unapplied = head.disk
        if self.stored.index >= self.position.index:
            self._check_entry(self.position)
            return True
        if not whole:
            return False

        def install(chunks: Iterator[bytes]) -> None:
            bookmark = encode_bookmark(Bookmark(self._home, self.position.index, self.position, self.version, {}))
            with self._alone(), self._naming("restore"):
                own = self._until_closing(islice(chunks, 1 + head.id_chunks, None))
                self._machine.restore(own, self.position.index, bookmark)
                self.stored, self._replayed, self._replayed_enqueued = self.position, {}, {}

        readers = {int(kind): install if kind == _EMBEDDED else skip for kind in EntryKind}
        try:
            decode_snapshot(body(), readers, optional=readers.keys() - {_EMBEDDED})
        except NotFound:  # Newer snapshots have displaced this one.
            return False
        return True

    def _check_entry(self, entry: Position) -> None:
        if entry.index == self.stored.index and entry != self.stored:
            raise mismatch(self.name, f"has applied another entry {entry.index} than this log holds")

    def _until_closing(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            if self.closing:
                raise Closing
            yield chunk

    @contextmanager
    def _alone(self) -> Iterator[None]:
        """End all copies, and keep readers out."""
        for copy in list(self._copies):
            self.release(copy)
        with self._readers.excluded():
            yield

    def close(self) -> None:
        with self._alone():
            try:
                if self.is_open:
                    self._machine.close()
            finally:
                self.is_open = False

    # -- applying -----------------------------------------------------------------------------------

    def apply_batch(
        self, entries: list[Entry], ends_at_point: bool, snapshot_index: int, has_time: Callable[[], bool]
    ) -> Batch:
        """Apply and commit at least the first entry. The bookmarks up to ``snapshot_index`` are no longer needed."""
        results, enqueued, size = [], {}, 0
        self._batch, self._last = {}, None
        for entry in entries:
            if entry.index == self.stored.index:
                self._check_entry(Position(entry.index, entry.term, entry.time_ns))
            if entry.kind == _EMBEDDED:
                results.append(result := self.apply(entry))
                size += len(result)
                if made := self.enqueued or self._replayed_enqueued.pop(entry.index, ()):
                    enqueued[entry.index] = made
                    size += sum([len(each.payload) for each in made])
                if size > BATCH_RESULT_BYTES or not has_time():
                    break
        self._commit(snapshot_index, enqueued)
        digest = self.state_digest() if ends_at_point and entry is entries[-1] else b""
        return Batch(entry.index, results, digest, enqueued)

    def _commit(self, snapshot_index: int, enqueued: dict[int, Sequence[Enqueued]]) -> None:
        if self.closing:  # The directory may have a new node by now.
            raise Closing
        if (last := self._last) is None:
            return
        position = self.position = Position(last.index, last.term, last.time_ns)
        if position.index > self.stored.index:
            bookmark = encode_bookmark(
                Bookmark(self._home, self.stored.index, position, self.version, self._batch, enqueued)
            )
            with self._committing:
                self._machine.commit(position.index, bookmark, min(snapshot_index + 1, position.index))
                self.stored = position
            self.bookmark_bytes += len(bookmark)

    def _skips(self, entry: Entry) -> bool:
        """For an entry that the files have passed, their bookmark decides, because ``skip_entries`` may differ now."""
        if entry.index <= self.stored.index:
            skips = self._replayed.get(entry.index) == _SKIPPED
        elif skips := entry.index in self._skipped:
            self._batch[entry.index] = _SKIPPED
        if skips:
            self._last = entry
            self._unapplied.append(entry.index)
        return skips

    def _apply(self, entry: Entry, envelope: Envelope) -> Executed:
        self._last = entry
        if entry.index <= self.stored.index:
            executed = self._replayed.pop(entry.index, _WITHOUT_ID)
            self.applied += executed[0] != REJECTED
        else:
            try:
                executed = super()._apply(entry, envelope)
            except ProposalRejected as error:
                executed = REJECTED, b"", short_text(error.message)
            if envelope.operation_id or executed[0] == REJECTED:
                self._batch[entry.index] = executed
        if executed[0] == REJECTED:
            self._unapplied.append(entry.index)
        return executed

    def _migrate(self, entry: Entry, version: int) -> None:
        self._last = entry
        if entry.index > self.stored.index:
            super()._migrate(entry, version)

    def state_digest(self) -> bytes:
        return super().state_digest() if self.stored == self.position else self._own_digest(_REPLAY_DIGEST_VERSION)

    def was_applied(self, index: int, envelope: Envelope) -> bool | None:
        return self._was_tracked_as_applied(index)

    # -- capturing and reading ----------------------------------------------------------------------

    def capture(self, whole: bool) -> tuple[Iterable[bytes], StateCopy | None, bool]:
        """Sync the files. Returns the head of a snapshot, the copy that follows it, and whether the two are whole."""
        if not self.position.index:
            return PlainLog().snapshot(), None, True  # Every feature level has this form of the initial state.
        self._machine.sync()
        copy = None
        if whole and self.stored == self.position:  # Files that are ahead cannot give the state at this index.
            self._copies.append(copy := StateCopy(self._machine.snapshot, self._copy_failed))
        self.bookmark_bytes = 0
        unapplied = list(self._unapplied)  # Before ``_tracked_from``, because the node's loop may be trimming both.
        disk = DiskHead(self.position, copy is not None, self._tracked_from, unapplied)
        return write_head(self.applied, self.ids, self.version, disk), copy, disk.whole

    def _copy_failed(self, error: Exception) -> SnapshotFailed:
        return SnapshotFailed(
            f"the state of {self.name} could not be copied: {type(error).__name__}: {short_text(error)}",
            next_step="remove the cause; until then there are no backups, and no member can get the state from here",
        )

    def release(self, copy: StateCopy) -> None:
        if copy in self._copies:
            self._copies.remove(copy)
            copy.close()

    @contextmanager
    def view(self, *, with_index: bool) -> Iterator[tuple[Any, int]]:
        """On any thread, the machine's view. ``with_index`` waits for a running commit to learn the view's position."""
        with self._readers.shared(), ExitStack() as stack:
            if self.closing:
                raise Closing
            with self._committing if with_index else ExitStack():
                opened = stack.enter_context(self._machine.view()), self.stored.index
            yield opened
