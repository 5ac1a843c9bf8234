"""Rebuilds the entries, term and vote from a log's files after a restart. This module only reads.

The node will vote and acknowledge on the basis of the result, so recovery must return every write that was ever synced,
or refuse to start. If it silently dropped one, the node could vote twice in a term, or help elect a leader that lacks a
committed entry. The only data that may be discarded is a torn last record: its sync never completed, so it was never
acknowledged. ``records`` explains how a torn write is distinguished from corruption.

The manifest says which segments must exist, which exposes a file missing at either end. Each segment's header records
where the previous segment ended and the log's state at that point, which exposes a segment that lost its tail. If the
log has been trimmed, replay starts from the state in the first remaining header.

Records are replayed in order. Within one write the order is truncation, reset, hard state, entries. A record with a
valid checksum is still rejected if it breaks a rule of Raft, for example by lowering the term, changing a vote or
truncating committed entries. ``FileLogStore.open`` syncs the files beforehand and removes a torn tail afterwards.
"""

from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from ...raft.core.entry import Entry, EntryKind, HardState
from ...raft.core.log import OlderEntries, RaftLog
from ..disk import Disk
from ..failures import corrupt, corrupt_file, disk_failure, format_unknown
from .chain import Manifest, last_segment, read_manifest
from .entry_reader import EntryIndex, IndexPoint
from .progress import ReadingProgress
from .records import Record, RecordType, UnknownRecord, header_after, is_zero_from, record_at, torn_bytes
from .segments import HEADER_BYTES, SegmentHeader, decode_segment_header, segment_name
from .state import EMPTY, LogState, LogStateTracker


class Window(NamedTuple):
    """How many of the newest entries to keep in memory. Uncommitted entries are always kept."""

    entries: int = 0
    """0 for no bound."""
    payload_bytes: int = 0
    """0 for no bound."""


ALL = Window()


class Recovered(NamedTuple):
    """The result of recovering a log."""

    hard_state: HardState
    """Term 0 and no vote only in a log that has never held anything."""
    entries: list[Entry]
    """Consecutive entries that follow ``older`` if it is set, and ``previous_index`` otherwise."""
    commit_index: int
    """The highest commit index recorded: a lower bound of what is committed, never above the last index."""
    torn_bytes: int
    """The size of a torn last record, which opening the log removes; 0 if there is none."""
    previous_index: int = 0
    """The index before the first entry, covered by a snapshot; 0 for a complete log."""
    previous_term: int = 0
    older: OlderEntries | None = None
    """A summary of the entries before ``entries`` that were not loaded into memory."""

    @property
    def last_index(self) -> int:
        before = self.previous_index if self.older is None else self.older.last_index
        return before + len(self.entries)

    @property
    def last_term(self) -> int:
        if self.entries:
            return self.entries[-1].term
        return self.previous_term if self.older is None or not self.older.terms else self.older.terms[-1][1]


class LoadedLog(NamedTuple):
    """A recovered log, and where it ends on disk."""

    recovered: Recovered
    path: Path
    header: SegmentHeader
    end: int
    """The byte offset at which the last segment's last intact record ends."""
    size: int
    """The size of the last segment's file."""
    sealed: bool
    """True if the log is empty or ends with a seal, the record that is appended on open, on close and when idle."""
    raised: bool
    """``recovered.hard_state`` was raised because the entries have a higher term."""
    manifest: Manifest
    tracker: LogStateTracker
    """The state from which the writer continues."""
    entry_index: EntryIndex
    """The location of entries in the segments."""


class _Invalid(Exception):
    """A record that is intact but does not fit what came before it."""


class Replay:
    """Rebuilds a log's state record by record, starting at segment ``number``."""

    def __init__(self, state: LogState = EMPTY, number: int = 1, window: Window = ALL) -> None:
        self.log = RaftLog([], state.last_index, state.last_term)
        self.entry_index = EntryIndex()
        self.tracker = LogStateTracker(state, number)
        self.sealed = True
        self._window = window
        self._noted: list[Entry] = []
        self._sizes: list[tuple[int, int]] = []

    @property
    def entries(self) -> list[Entry]:
        """The entries that are kept in memory."""
        return self.log.slice(self.log.window_start, self.log.last_index)

    @property
    def next_index(self) -> int:
        return self.tracker.last_index + 1

    def enter(self, path: Path, header: SegmentHeader) -> None:
        """Continue in the next segment. Raises StorageCorrupt if its header does not match the log so far."""
        here = self.tracker.state
        if header.state not in (None, here):
            what = f"it starts at log state {header.state}, but the previous segment ends at {here}"
            raise corrupt(path, 0, self.next_index, what)
        self.tracker.begin_segment(header.number, can_start=header.state is not None)

    def apply(self, path: Path, record: Record) -> None:
        """Replay one record. Raises StorageCorrupt with its location."""
        index = self.next_index
        try:
            body = msgpack.unpackb(record.body, use_list=False, strict_map_key=True, max_map_len=0, max_ext_len=0)
            if record.type == RecordType.SEAL:
                self._seal(body)
            else:
                for skip, write in enumerate(_tuple(body)):
                    self._write(write, IndexPoint(self.next_index, self.tracker.number, record.offset, skip))
                self._leave_on_disk()
        except _Invalid as error:
            raise corrupt(path, record.offset, self.next_index, str(error)) from error
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise corrupt(path, record.offset, index, f"a malformed record ({error})") from error

    def _seal(self, body: Any) -> None:
        term, voted_for, last_index, commit_index = _tuple(body)
        tracker = self.tracker
        here = (*tracker.hard_state, tracker.last_index, tracker.commit_index)
        if here != (term, voted_for, last_index, commit_index):
            raise _Invalid(f"the log was sealed as {body} (term, vote, last index, commit index) and now reads {here}")
        self.sealed = True

    def _leave_on_disk(self) -> None:
        window = self._window
        gone = self.log.shed(self.tracker.commit_index, window.entries, window.payload_bytes)
        if gone:
            self._noted += [entry for entry in gone if entry.kind in (EntryKind.CONFIGURATION, EntryKind.CLUSTER)]
            self._sizes.append((gone[-1].index, sum([len(entry.data) for entry in gone])))

    def _write(self, write: Any, point: IndexPoint) -> None:
        _, hard_state, truncate_from, rows, commit_index, *rest = _tuple(write)
        # Version 1 had no snapshots, so its writes lack these two fields.
        reset, compact_to = rest or (None, 0)
        self.sealed = False
        tracker = self.tracker
        if _number(truncate_from):
            self._truncate(truncate_from)
        if reset is not None:
            self._reset(reset)
        if hard_state is not None:
            self._hard_state(hard_state)
        self._append(_tuple(rows))
        first = rows[0][0] if rows else 0
        self.entry_index.note(point._replace(first=first), truncate_from, 0 if reset is None else reset[0])
        if _number(commit_index) > tracker.last_index:
            raise _Invalid(f"index {commit_index} was known to be committed and the log ends at {tracker.last_index}")
        tracker.commit_index = max(tracker.commit_index, commit_index)
        # The compaction is checked but not repeated. Recovery returns every entry that is still in the files, and the
        # core counts on reading them until it compacts the log again. So the writer must not delete them before that.
        if _number(compact_to) > tracker.commit_index:
            raise _Invalid(f"entries up to {compact_to} were compacted, but the commit index is {tracker.commit_index}")

    def _hard_state(self, hard_state: Any) -> None:
        term, voted_for = _tuple(hard_state)
        if not isinstance(voted_for, str):
            raise _Invalid("a vote that is not a string")
        was = self.tracker.hard_state
        if _number(term) < was.term:
            raise _Invalid(f"the term goes back from {was.term} to {term}")
        if term == was.term and was.voted_for and voted_for != was.voted_for:
            raise _Invalid(f"the vote of term {term} changes from {was.voted_for!r} to {voted_for!r}")
        self.tracker.hard_state = HardState(term, voted_for)

    def _truncate(self, truncate_from: int) -> None:
        tracker = self.tracker
        if truncate_from <= tracker.commit_index:
            raise _Invalid(f"it deletes from index {truncate_from}, which is committed (up to {tracker.commit_index})")
        if truncate_from > self.next_index:
            raise _Invalid(f"it deletes from index {truncate_from} and the log ends at {tracker.last_index}")
        if truncate_from <= tracker.previous_index:
            raise _Invalid(f"it deletes from index {truncate_from} and the log starts after {tracker.previous_index}")
        self.log.truncate_from(truncate_from)
        tracker.truncate(truncate_from)

    def _reset(self, reset: Any) -> None:
        last_index, last_term, *_ = _tuple(reset)
        if _number(last_index) < self.tracker.commit_index:
            raise _Invalid(f"it resets to index {last_index}, but the commit index is {self.tracker.commit_index}")
        self.log.reset(last_index, _number(last_term), 0)
        self._noted, self._sizes = [], []
        self.tracker.reset(last_index, last_term)

    def _append(self, rows: tuple[Any, ...]) -> None:
        if not rows:
            return
        made: list[Entry] = []
        index = self.tracker.last_index
        term = self.tracker.last_term
        for row in rows:
            entry = Entry(*row)
            index += 1
            if not (
                type(entry.index) is int
                and type(entry.term) is int
                and type(entry.kind) is int
                and type(entry.time_ns) is int
                and type(entry.data) is bytes
            ):
                raise _Invalid("a malformed entry")
            if entry.index != index:
                raise _Invalid(f"found entry {entry.index}, expected {index}")
            if entry.term < term:
                raise _Invalid(f"the term of entry {index} is {entry.term}, below {term} before it")
            term = entry.term
            made.append(entry)
        self.log.append(made)
        self.tracker.append(made)

    def recovered(self, torn_bytes: int) -> Recovered:
        log, tracker = self.log, self.tracker
        return Recovered(
            self.start_state(),
            self.entries,
            tracker.commit_index,
            torn_bytes,
            tracker.previous_index,
            tracker.previous_term,
            log.older(self._noted, self._sizes),
        )

    def start_state(self) -> HardState:
        """The initial term and vote, never below the log's last term.

        A term is saved before its entries, so a lower saved term should not occur. If it does, the vote in the log's
        last term is unknown, and only the next term is safe.
        """
        last_term = self.tracker.last_term
        if self.tracker.hard_state.term >= last_term:
            return self.tracker.hard_state
        return HardState(last_term + 1, "")


def _tuple(value: Any) -> tuple[Any, ...]:
    if not isinstance(value, tuple):
        raise TypeError(f"{type(value).__name__} instead of a list")
    return value


def _number(value: Any) -> int:
    if type(value) is not int or value < 0:
        raise TypeError(f"{value!r} instead of a count")
    return value


def load_log(disk: Disk, directory: Path, instance: bytes, window: Window = ALL) -> LoadedLog:
    """Read and verify a whole log, keeping in memory only the entries within ``window``. Writes nothing.

    Raises StorageCorrupt naming file, offset and index; StorageFormatUnknown; StorageError.
    """
    manifest, last = _count_segments(disk, directory, instance)
    if not manifest.last <= last <= manifest.last + 1:
        missing = directory / segment_name(min(manifest.last, last + 1))
        raise corrupt_file(missing, f"segments up to {manifest.last} have been in use and the last one found is {last}")
    replay = None
    previous_end = 0
    progress = ReadingProgress(directory, last + 1 - manifest.first)
    for number in range(manifest.first, last + 1):
        path = directory / segment_name(number)
        # The index is unknown if the first segment of a trimmed log is damaged.
        index = replay.next_index if replay else int(number == 1)
        data = _read(disk, path, index)
        header = decode_segment_header(path, data, index)
        _check_identity(path, header, number, instance, index)
        if replay is None:
            replay = _begin(path, header, window)
        else:
            _check_continuity(path, header, previous_end, index)
            replay.enter(path, header)
        replay.entry_index.begin_segment(number, header.seed)
        previous_end, torn = _load_segment(path, data, header, replay, progress, is_last=number == last)
        progress.segment_read()
    assert replay is not None
    tracker = replay.tracker
    if last > manifest.last and previous_end > HEADER_BYTES and read_manifest(disk, directory, instance).last < last:
        raise corrupt(path, HEADER_BYTES, replay.next_index, "the segment is not in the manifest")
    if tracker.commit_index < tracker.previous_index:
        # Segments are trimmed only once their entries are durably committed.
        what = f"it starts after index {tracker.previous_index}, with {tracker.commit_index} the last known committed"
        raise corrupt(path, previous_end, replay.next_index, what)
    recovered = replay.recovered(torn)
    raised = recovered.hard_state != tracker.hard_state
    entry_index = replay.entry_index
    return LoadedLog(
        recovered, path, header, previous_end, len(data), replay.sealed, raised, manifest, tracker, entry_index
    )


def _begin(path: Path, header: SegmentHeader, window: Window) -> Replay:
    """Start the replay at the first segment that the manifest lists."""
    if header.number == 1:
        if header.previous_end != 0 or header.state not in (None, EMPTY):
            raise corrupt(path, 0, 1, "it is the first segment but its header refers to an earlier one")
        return Replay(window=window)
    if header.state is None:
        raise corrupt(path, 0, 0, "the segments before it were deleted and its header does not say what they held")
    return Replay(header.state, header.number, window)


def _count_segments(disk: Disk, directory: Path, instance: bytes) -> tuple[Manifest, int]:
    """Read the manifest and the last segment number consistently, even if another process is writing."""
    manifest = read_manifest(disk, directory, instance)
    while True:
        last = last_segment(disk, directory)
        again = read_manifest(disk, directory, instance)
        if again == manifest:
            return manifest, last
        manifest = again


def _read(disk: Disk, path: Path, index: int) -> bytes:
    try:
        return disk.read(path)
    except FileNotFoundError as error:
        raise corrupt(path, 0, index, "the segment is missing") from error
    except OSError as error:
        raise disk_failure(error, "reading", path) from error


def _check_identity(path: Path, header: SegmentHeader, number: int, instance: bytes, index: int) -> None:
    if header.number != number:
        raise corrupt(path, 0, index, f"it is segment {header.number} but is named {number}")
    if header.instance != instance:
        raise corrupt(path, 0, index, "it belongs to another data directory")


def _check_continuity(path: Path, header: SegmentHeader, previous_end: int, index: int) -> None:
    if header.previous_end != previous_end:
        what = f"the segment before it ends at {previous_end} and ended at {header.previous_end} when this one began"
        raise corrupt(path.with_name(segment_name(header.number - 1)), previous_end, index, what)


def _load_segment(
    path: Path, data: bytes, header: SegmentHeader, replay: Replay, progress: ReadingProgress, *, is_last: bool
) -> tuple[int, int]:
    """Replay one segment. Returns the end of its last intact record, and the number of torn bytes after it."""
    seed = header.seed
    offset = HEADER_BYTES
    try:
        while (record := record_at(data, seed, offset)) is not None:
            replay.apply(path, record)
            offset = record.end
            progress.at(offset / len(data), replay.tracker.last_index)
    except UnknownRecord as error:
        raise format_unknown(path, f"{error} at offset {offset}") from error
    if is_zero_from(data, offset):
        return offset, 0
    _require_torn_tail(path, data, seed, offset, replay.next_index, is_last=is_last)
    return offset, torn_bytes(data, seed, offset)


def _require_torn_tail(path: Path, data: bytes, seed: int, offset: int, index: int, *, is_last: bool) -> None:
    """Raise StorageCorrupt unless what is at ``offset`` can be a torn write."""
    if not is_last:
        raise corrupt(path, offset, index, "there is no intact record, and a later segment exists")
    # Search from the next byte instead of skipping the record, because its length field may be corrupt.
    following = header_after(data, seed, offset + 1)
    if following is not None:
        raise corrupt(path, offset, index, f"there is no intact record, but a later one exists at {following}")
