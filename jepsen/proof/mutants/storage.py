"""Bugs in syncing, recovery and corruption detection."""

from ....storage import statefiles
from ....storage.log import chain, records, recovery
from ....storage.log import store as log_store
from ....storage.log.entry_reader import EntryIndex, EntryReader
from ....storage.log.recovery import Replay
from ....storage.log.segments import ActiveSegment
from ....storage.log.store import FileLogStore
from ....storage.log.tail import LogTail
from ....storage.snapshots.files import Draft
from ....storage.snapshots.volumes import VolumeFiles
from .mutant import mutants_of

_mutant = mutants_of("storage")


MUTANTS = (
    _mutant("a record is not synced", ActiveSegment.append, "self._file.sync_data()", "pass"),
    _mutant(
        "a failed sync counts as a success",
        ActiveSegment.append,
        "raise disk_failure(error, doing, self.path) from error",
        "written = sum(map(len, record))",
    ),
    _mutant(
        "term and vote are not read back",
        Replay._hard_state,
        "self.tracker.hard_state = HardState(term, voted_for)",
        "self.tracker.hard_state = HardState(term, '')",
    ),
    _mutant("a truncation is not read back", Replay._write, "self._truncate(truncate_from)", "pass"),
    _mutant(
        "corruption is treated as a torn write", recovery._require_torn_tail, "if following is not None:", "if False:"
    ),
    _mutant(
        "the checksum of a body is not compared",
        records.record_at,
        "if len(padded) != end - start or google_crc32c.value(padded) != header.body_check:",
        "if len(padded) != end - start:",
    ),
    _mutant(
        "a new segment is not named in the manifest",
        chain.roll,
        "    space.retry_if_full(lambda: write_manifest(disk, directory, header.instance, Manifest(first, number)))\n",
        "",
    ),
    _mutant("a name is not synced", statefiles.write_state, "disk.sync_directory(path.parent)", "pass"),
    _mutant("a failed sync is forgotten", FileLogStore._fail, "self._failure = error", "return"),
    _mutant("the cache is believed after a failed sync", log_store._sync_before_recovery, "file.drop_cache()", "pass"),
    _mutant(
        "compaction deletes a needed segment",
        LogTail._trim,
        "first = self._tracker.first_needed()",
        "first = min(self._tracker.first_needed() + 1, self.segment.header.number)",
    ),
    _mutant(
        "reading from disk starts one entry early", EntryReader._entries, "index = start", "index = max(start - 1, 1)"
    ),
    _mutant(
        "truncated entries are read back",
        EntryIndex.note,
        "if truncate_from or reset_to:",
        "if reset_to:",
    ),
    _mutant("a snapshot is not synced before it gets its name", Draft.publish, "self._file.sync()", "pass"),
    _mutant("a volume is not synced", VolumeFiles.write, "file.sync()", "pass"),
)
