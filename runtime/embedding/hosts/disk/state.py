"""The work on the thread of a machine on disk: opening, applying batches, syncing and installing snapshots."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import islice
from typing import Any, Generic, TypeVar

from .....base.errors import NotFound, SnapshotFailed
from .....outbox.state.codec import Enqueued
from .....raft.core.entry import Entry, EntryKind
from .....raft.node.apply.plain_log import PlainLog
from .....raft.node.snapshot_format import decode_snapshot, skip
from ...applying.applier import SKIPPED, WITHOUT_RESULT, Executed, ProposalApplier, short_text
from ...applying.batches import Batch, Job, reaches_point, run_batch
from ...applying.dedupe import Ids
from ...applying.envelope import REJECTED
from ...applying.snapshot_head import DiskHead, Head, Position, write_head
from ...protocols import DiskStateMachine
from .bookmarks import Bookmark, Home, check_belongs, decode_bookmark, encode_bookmark, mismatch
from .sharing import SharedUse, StateCopy

C = TypeVar("C")
R = TypeVar("R")

_EMBEDDED = int(EntryKind.EMBEDDED)
_REPLAY_DIGEST_VERSION = 0x81
"""Marks a digest that lacks the application's part, because its files are ahead. Only equal versions are compared."""


class Closing(Exception):
    """Ends the thread's work early, because the node closes."""


class DiskState(Generic[C, R]):
    """A machine on disk together with its ids. Only the machine's thread changes it."""

    _home: Home

    def __init__(self, machine: DiskStateMachine[C, R], applier: ProposalApplier[C, R]) -> None:
        self._machine = machine
        self.applier = applier
        self.name = applier.name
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
        with self.applier.naming("open"):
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
            self.applier.program.require(newest.version, f"the state of {self.name}")
            if has_gap:
                raise mismatch(self.name, "is ahead of the data directory, which must be an older copy")
            self.stored = newest.position

    def adopt(self, head: Head | None, ids: Ids, body: Callable[[], Iterable[bytes]]) -> bool:
        """Go on from a snapshot, and install its ``body`` if the files are behind it. False if they stay behind."""
        if head is None or head.disk is None:
            return True
        self.applier.continue_from(head, ids)
        self.position, whole = head.disk[:2]
        if self.stored.index >= self.position.index:
            self._check_entry(self.position)
            return True
        if not whole:
            return False

        def install(chunks: Iterator[bytes]) -> None:
            bookmark = encode_bookmark(Bookmark(self._home, self.position.index, self.position, head.version, {}))
            with self._alone(), self.applier.naming("restore"):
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

    def apply_batch(self, job: Job) -> Batch:
        """Apply and commit a batch. After a failure, which may have left a part of a command, nothing is committed."""
        self._batch, self._last = {}, None
        first = job.entries[0].index
        if 0 <= (at := self.stored.index - first) < len(job.entries):
            self._check_entry(_position_of(job.entries[at]))
        batch = run_batch(self.applier, job, self._apply)
        if batch.failure is not None:
            return Batch(first - 1, failure=batch.failure)
        self._commit(job.snapshot_index, batch.enqueued)
        if reaches_point(job, batch):
            is_replay = self.stored != self.position
            batch.digest = self.applier.own_digest(_REPLAY_DIGEST_VERSION) if is_replay else self.applier.state_digest()
        return batch

    def _apply(self, entry: Entry) -> bytes:
        applier, index = self.applier, entry.index
        if index <= self.stored.index:
            result = applier.apply(entry, self._replayed.pop(index, WITHOUT_RESULT))
            applier.enqueued = self._replayed_enqueued.pop(index, ())
        else:
            result = applier.apply(entry)
            # A result without an id is never asked for again.
            if (executed := applier.executed) and (applier.had_id or executed is SKIPPED or executed[0] == REJECTED):
                self._batch[index] = executed
        if applier.executed:
            self._last = entry
        return result

    def _commit(self, snapshot_index: int, enqueued: dict[int, Sequence[Enqueued]]) -> None:
        if self.closing:  # The directory may have a new node by now.
            raise Closing
        if (last := self._last) is None:
            return
        position = self.position = _position_of(last)
        if position.index > self.stored.index:
            bookmark = encode_bookmark(
                Bookmark(self._home, self.stored.index, position, self.applier.version, self._batch, enqueued)
            )
            with self._committing:
                self._machine.commit(position.index, bookmark, min(snapshot_index + 1, position.index))
                self.stored = position
            self.bookmark_bytes += len(bookmark)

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
        applier = self.applier
        disk = DiskHead(self.position, copy is not None, *applier.tracked())
        return write_head(applier.applied, applier.ids, applier.version, disk), copy, disk.whole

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


def _position_of(entry: Entry) -> Position:
    return Position(entry.index, entry.term, entry.time_ns)
