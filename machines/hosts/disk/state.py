"""The work on the thread of a machine on disk: opening, applying batches, syncing and installing snapshots."""

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from itertools import islice
from typing import Any

from ....api.proposals.codec import Codec
from ....api.proposals.envelope import APPLIED, Status
from ....base.errors import NotFound, SnapshotFailed, StorageCorrupt
from ....base.logs import get_logger
from ....outbox.state.codec import Enqueued
from ....raft.core.entry import Entry
from ....raft.node.apply.plain_log import PlainLog
from ....storage.shortage import Doubts, patiently
from ...applying.applier import USUAL, WITHOUT_RESULT, Executed, ProposalApplier, has_effect
from ...applying.batches import Batch, Job, reaches_point, run_batch
from ...applying.dedupe import Ids
from ...applying.error_text import short_text
from ...applying.marks import NOT_EXECUTED, Marks, mark_of, mark_of_scan, without_result
from ...applying.program import Policy
from ...applying.snapshot_head import DiskHead, Head, Position, write_head
from ...applying.trials import Trial, Tried, run_trial
from ...engine import Engine
from ...protocols import DiskStateMachine
from .bookmarks import (
    Bookmark,
    CopyDamaged,
    Home,
    StateDamaged,
    check_belongs,
    decode_bookmark,
    encode_bookmark,
    mismatch,
)
from .sharing import SharedUse, StateCopy

_LOG = get_logger("fencepost.embedding")


_PARTIAL_DIGEST_VERSION = 0x81
"""The version of a digest that leaves out the application's state, because the machine's files are ahead of it.

Nodes compare only digests of the same version.
"""


class Closing(Exception):
    """Ends the thread's work early, because the node closes."""


class DiskApplier[C, R](ProposalApplier[C, R]):
    def __init__(
        self, machine: DiskStateMachine[C, R], commands: Codec[C], results: Codec[R], policy: Policy = USUAL
    ) -> None:
        super().__init__(machine, commands, results, policy)
        self._disk_errors = machine._disk_errors
        if type(machine).__str__ is not object.__str__:
            self.name = str(machine)


class DiskState[C, R]:
    """A machine on disk together with its ids. Only the machine's thread changes it."""

    _home: Home

    def __init__(self, machine: DiskStateMachine[C, R], applier: DiskApplier[C, R]) -> None:
        self._machine = machine
        engine = self._engine = applier.program.engine
        self.applier = applier
        self.name = applier.name
        self.interrupt_query, self.file_bytes = machine.interrupt_query, machine._file_bytes
        self.inbox = None if engine is None else engine._inbox_for_copies()
        self.position = Position()
        """The last entry that has reached the machine, as far as this process has followed the log."""
        self.stored = Position()
        """The position of the machine's files. After a start it can be ahead of ``position``."""
        self.bookmark_bytes = 0
        """The size of the bookmarks since the last capture."""
        self.closing = False
        self.is_open = False
        self.was_empty = True
        """Whether the files held no entry when they were opened."""
        self.damage: StorageCorrupt | None = None
        """Why nothing may use the files until a copy has replaced them. Any thread may set it."""
        self._forget_bookmarks()
        self._comparing: Engine | None = None
        """The engine, while the nodes compare the rows that the current batch writes."""
        self.has_copied_edit = False
        """Whether the last capture found that another program had written to the file. The next batch says so too."""
        self._doubts = Doubts()
        self._batch, self._executed = Batch(0), dict[int, Executed]()
        self._last: Entry | None = None
        self._committing = threading.Lock()
        self._readers = SharedUse()
        self._copies: list[StateCopy] = []

    # -- opening and installing ---------------------------------------------------------------------

    def open(self, home: Home, last_index: int, snapshot_position: Position) -> None:
        """Open the files and read their bookmarks. Raises :class:`StateMismatch`."""
        self._home, reached, newest, has_gap = home, snapshot_position.index, None, False
        with self._noticing_damage(), self.applier.naming("open"):
            stored = patiently(self._machine.open)
            self.is_open, self.damage = True, None
            for newest in map(decode_bookmark, stored):
                if newest.position.index > reached:
                    has_gap |= newest.after > reached
                    reached = newest.position.index
                    self._replayed |= newest.results
                    self._replayed_enqueued |= newest.enqueued or {}
                    is_own = newest.build == self.applier.program.build
                    marks = newest.marks or {}
                    self._replayed_marks |= marks if is_own else {at: without_result(marks[at]) for at in marks}
        self.was_empty = newest is None and self.damage is None
        if newest is not None:
            check_belongs(self.name, newest, home, last_index)
            self.applier.program.require(newest.version, f"the state of {self.name}")
            if has_gap:
                raise mismatch(self.name, "is ahead of the data directory, which must be an older copy")
            self.stored = newest.position

    def reopen(self, last_index: int, snapshot_position: Position) -> None:
        """Close the machine, which rolls back the open batch, and open it again."""
        self.close()
        self.position = self.stored = Position()
        self.applier.continue_from(None, Ids())
        self._forget_bookmarks()
        self.open(self._home, last_index, snapshot_position)

    @contextmanager
    def _noticing_damage(self) -> Iterator[None]:
        try:
            yield
        except StateDamaged as error:
            self.notice(error)

    def notice(self, error: BaseException) -> None:
        """Record the error if it means that the files are damaged. Any thread may call this."""
        if isinstance(error, StateDamaged) and self.damage is None:
            self.damage = error
            self._machine._mark_damaged()
            _LOG.error("state_damaged", reason=error.message, next_step=error.next_step)

    def _forget_bookmarks(self) -> None:
        self._replayed: dict[int, Executed] = {}
        self._replayed_enqueued: dict[int, Sequence[Enqueued]] = {}
        self._replayed_marks: Marks = {}

    def adopt(
        self, head: Head | None, ids: Ids, read: Callable[[Callable[[Iterator[bytes]], None]], None], is_wrong: bool
    ) -> bool:
        """Go on from a snapshot, and ``read`` it if the files are behind or wrong. False means a copy is needed."""
        is_wrong |= self.damage is not None
        if head is None or head.disk is None:
            return not is_wrong
        self.applier.continue_from(head, ids)
        self.position, whole = head.disk[:2]
        bookmark = self.bookmark_of(head)
        has_copy = self.inbox is not None and self.inbox.holds(bookmark)
        may_be_received = has_copy or (whole and self.inbox is None)
        # The snapshot may cover verdicts against these files that this node will never read, so replace them too.
        is_wrong |= may_be_received and self.stored == self.position and self.applier.program.votes
        if self.stored.index >= self.position.index and not is_wrong:
            self._check_entry(self.position)
            if has_copy:  # Sync, because the snapshot relies on the inbox's copy until the files are durable.
                patiently(self._machine.sync)
            return True

        def restore(chunks: Iterator[bytes]) -> None:
            own = self._until_closing(islice(chunks, 1 + head.id_chunks, None))
            self._replace_files(partial(self._machine.restore, own, self.position.index, bookmark))

        try:
            if whole:
                patiently(partial(read, restore))
            elif self.inbox is not None and has_copy:
                self._replace_files(self.inbox.install)
            else:
                return False
        except NotFound:  # Newer snapshots have displaced this one.
            return False
        except (CopyDamaged, StateDamaged) as error:
            self.refuse_copy(error)
            return False
        return True

    def refuse_copy(self, error: StorageCorrupt) -> None:
        """Count a damaged copy as damage, so that the node waits for a sound one. Any thread may call this."""
        _LOG.error("copy_refused", reason=error.message)
        self.damage = error

    def bookmark_of(self, head: Head) -> bytes:
        """The bookmark that this node gives to the copy that follows ``head``. Any thread may call this."""
        assert head.disk is not None
        return encode_bookmark(Bookmark(self._home, head.disk.position.index, head.disk.position, head.version, {}))

    def _replace_files(self, replace: Callable[[], None]) -> None:
        with self._alone(), self.applier.naming("restore"):
            replace()
            self.stored, self.is_open, self.damage = self.position, True, None
            self._forget_bookmarks()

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

    def without_queries(self, wait_s: float) -> AbstractContextManager[None]:
        """Entering it raises TimeoutError if a query lasts for longer."""
        return self._readers.excluded(wait_s)

    def close(self) -> None:
        with self._alone():
            try:
                if self.is_open:
                    self._machine.close()
            finally:
                self.is_open = False

    # -- applying -----------------------------------------------------------------------------------

    def apply_batch(self, job: Job) -> Batch:
        """Apply and commit a batch. If a failure may have left a part of a command, nothing is committed."""
        if self.damage is None:
            try:
                with self._noticing_damage():
                    return self._apply_batch(job)
            except Exception as error:
                if not self._doubts.excuse(error):
                    raise
                return Batch(job.entries[0].index - 1, lost_to=error)
        return Batch(job.entries[0].index - 1)

    def try_out(self, trial: Trial) -> Tried:
        assert self._engine is not None
        if self.damage is None and self.stored == self.position:
            try:
                with self._noticing_damage():
                    entries = run_trial(self.applier, self._engine, trial)
                    return Tried(entries, self._notice_edit())
            except Exception as error:
                if not self._doubts.excuse(error):
                    raise
                return Tried(lost_to=error)
        return Tried()

    def _apply_batch(self, job: Job) -> Batch:
        self._executed, self._last = {}, None
        self._comparing = self._engine if job.orders.votes and self.applier.program.compares else None
        first = job.entries[0].index
        if 0 <= (at := self.stored.index - first) < len(job.entries):
            self._check_entry(_position_of(job.entries[at]))
        batch = self._batch = Batch(job.entries[-1].index)
        run_batch(self.applier, job, batch, self._apply, partial(self._scan, batch), 1, isolates_migrations=True)
        if batch.failure is not None and not batch.failure.is_clean:
            return Batch(first - 1, failure=batch.failure)
        batch.is_edited = self._comparing is not None and self._notice_edit()
        self._commit(job.snapshot_index, batch)
        if reaches_point(job, batch):
            is_partial = self.stored != self.position
            batch.digest = (
                self.applier.own_digest(_PARTIAL_DIGEST_VERSION) if is_partial else patiently(self.applier.state_digest)
            )
        return batch

    def _notice_edit(self) -> bool:
        noticed, self.has_copied_edit = self.has_copied_edit, False
        return (self._engine is not None and self._engine._notice_edit()) or noticed

    def _apply(self, entry: Entry) -> bytes:
        applier, batch, index = self.applier, self._batch, entry.index
        if index <= self.stored.index:
            return self._replay(entry, batch)
        result = applier.apply(entry)
        if (executed := applier.executed) is None:
            if self._comparing is not None:
                batch.marks[index] = NOT_EXECUTED
            return result
        self._last, is_applied = entry, executed[0] == APPLIED or has_effect(executed)
        if applier.had_id or not is_applied:  # Other results are not stored, since nobody can ask for them.
            self._executed[index] = executed
        if self._comparing is not None:
            batch.marks[index] = mark_of(is_applied, self._comparing._written(), executed[1], applier.enqueued)
        return result

    def _replay(self, entry: Entry, batch: Batch) -> bytes:
        applier, index = self.applier, entry.index
        result = applier.apply(entry, self._replayed.pop(index, WITHOUT_RESULT))
        applier.recall(self._replayed_enqueued.pop(index, ()))
        if mark := self._replayed_marks.pop(index, 0):
            batch.marks[index] = mark
        if executed := applier.executed:
            self._last = entry
            if executed[0] in (Status.ABANDONED, Status.INVALID):
                batch.left_out.append(index)
            elif index in applier.orders.abandoned:
                batch.contradicted = batch.contradicted or index
        return result

    def _scan(self, batch: Batch, entry: Entry) -> None:
        """Hash the scan's slice, unless the files are ahead of its entry and so may hold other rows by now."""
        scan = self.applier.orders.scans.get(entry.index)
        if scan and self._comparing is not None and entry.index > self.stored.index:
            hashed, cursor = self._comparing._scan(scan.table, scan.after)
            batch.marks[entry.index], batch.scanned = mark_of_scan(hashed), (entry.index, cursor)

    def verify(self, ends: Callable[[], bool]) -> None:
        """Verify all checksums of a machine that has any. If one is wrong, ``damage`` is set."""
        if self.is_open and self.damage is None and self._engine is not None:
            with self._noticing_damage():
                patiently(partial(self._engine._verify, lambda: self.closing or ends()))

    def _commit(self, snapshot_index: int, batch: Batch) -> None:
        if self.closing:  # Do not commit, because a new node may be using the directory by now.
            raise Closing
        if (last := self._last) is None:
            return
        position = self.position = _position_of(last)
        if position.index > self.stored.index:
            applier, marks = self.applier, None if self._comparing is None else batch.marks
            fields = self._home, self.stored.index, position, applier.version, self._executed, batch.enqueued
            bookmark = encode_bookmark(Bookmark(*fields, marks, applier.program.build))
            with self._committing:
                self._machine.commit(position.index, bookmark, min(snapshot_index + 1, position.index))
                self.stored = position
            self.bookmark_bytes += len(bookmark)
            self._doubts = Doubts()

    # -- capturing and reading ----------------------------------------------------------------------

    def capture(self, whole: bool) -> tuple[Iterable[bytes], StateCopy | None, bool]:
        """Sync the files. Returns the head of a snapshot, the copy that follows it, and whether the two are whole."""
        if not self.position.index:
            return PlainLog().snapshot(), None, True  # Every feature level has this form of the initial state.
        with self._noticing_damage():
            if self.damage is None:
                patiently(self._machine.sync)
        if self.damage is not None:
            raise self._copy_failed(self.damage)
        copy = None
        if whole and self.stored == self.position:  # Files that are ahead cannot give the state at this index.
            self._copies.append(copy := StateCopy(self._machine.snapshot, self._copy_failed))
            with self._noticing_damage():
                self.has_copied_edit = self.applier.program.compares and self._notice_edit()
        self.bookmark_bytes = 0
        applier = self.applier
        disk = DiskHead(self.position, copy is not None, *applier.tracked())
        return write_head(applier.applied, applier.ids, applier.version, disk), copy, disk.whole

    def _copy_failed(self, error: Exception) -> SnapshotFailed:
        self.notice(error)
        return SnapshotFailed(
            f"the state of {self.name} could not be copied: {type(error).__name__}: {short_text(error)}",
            next_step="remove the cause; until then there are no backups, and no member can get the state from here",
        )

    def release(self, copy: StateCopy) -> None:
        if copy in self._copies:
            self._copies.remove(copy)
            copy.close()

    @contextmanager
    def view(self, share: ExitStack, *, with_index: bool) -> Iterator[tuple[Any, int]]:
        """On any thread, the machine's view, and an index that it is not ahead of.

        ``with_index`` waits for a running commit, and makes that index exact. Closing ``share`` early lets the
        machine be replaced or closed without waiting for this view.
        """
        with share:
            share.enter_context(self._readers.shared())
            if self.closing or self.damage is not None:
                raise Closing
            try:
                with ExitStack() as stack:
                    with self._committing if with_index else ExitStack():
                        view = stack.enter_context(self._machine.view())
                        index = self.stored.index if with_index else max(self.stored.index, self.position.index)
                    yield view, index
            except StateDamaged as error:
                self.notice(error)
                raise


def _position_of(entry: Entry) -> Position:
    return Position(entry.index, entry.term, entry.time_ns)
