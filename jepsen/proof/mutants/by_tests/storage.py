"""Faults in the log and the snapshot store, and in the checker of crash states."""

from __future__ import annotations

from .....storage import disk, statefiles
from .....storage.directory.identity import DataDirectory
from .....storage.log import chain, records, recovery, segments
from .....storage.log.entry_reader import EntryIndex
from .....storage.log.recovery import Replay
from .....storage.log.spare import Spare
from .....storage.log.state import LogStateTracker
from .....storage.log.store import FileLogStore
from .....storage.snapshots import store
from .....storage.snapshots.files import Draft
from .....storage.snapshots.receiver import SnapshotReceiver
from .....storage.snapshots.store import FileSnapshotStore
from .....storage.snapshots.volumes import VolumeFiles
from ....crashes import judge
from ....crashes.workload import Workload
from .. import MUTANTS as SIMULATED
from ..mutant import caught_by_tests

_mutant = caught_by_tests("storage", "tests/storage")
_CRASH_STATES = ("tests/storage/test_crash_states.py::test_sampled_crash_states_keep_all_acknowledged_data",)
_ALSO_SIMULATED = (
    "a record is not synced",
    "term and vote are not read back",
    "a truncation is not read back",
    "the checksum of a body is not compared",
    "a new segment is not named in the manifest",
    "a name is not synced",
    "compaction deletes a needed segment",
    "a snapshot is not synced before it gets its name",
)
"""These faults must be found by the crash states as well as by simulated runs."""

MUTANTS = (
    _mutant(
        "a short write is not continued",
        disk.write_fully,
        "while written < total:",
        "written = total\n    while False:",
        "log/test_contract.py::test_contract_holds_with_short_writes[a_large_write_survives]",
    ),
    _mutant(
        "all damage is taken for a torn write",
        recovery._require_torn_tail,
        "header_after(data, seed, offset + 1)",
        "None",
        "log/test_contract.py::test_contract_holds_on_the_simulated_disk[thread-damage_in_the_middle_is_refused]",
    ),
    _mutant(
        "a write is acknowledged before it is made",
        FileLogStore._turn,
        "tail = self._tail",
        "tail, tell = self._tail, self._on_durable\n"
        "    tell(sequence)\n"
        '    self._on_durable = lambda _: setattr(self, "_on_durable", tell)',
        "log/test_contract.py::test_contract_holds_on_the_simulated_disk[thread-write_is_durable_when_acknowledged]",
    ),
    _mutant(
        "closing drops the queued writes",
        FileLogStore._collect,
        "closing = False",
        "closing, budget = self._closed, 0",
        "log/test_contract.py::test_contract_holds_on_the_simulated_disk[thread-close_finishes_what_was_queued]",
    ),
    _mutant(
        "recovery ignores a bare truncation",
        Replay._write,
        "self._truncate(truncate_from)",
        "pass",
        "log/test_contract.py::test_contract_holds_on_the_simulated_disk[thread-a_bare_truncation_survives_a_crash]",
    ),
    _mutant(
        "the directory is not locked",
        vars(DataDirectory)["open"].__func__,
        "take_lock(disk, root)",
        'type("NoLock", (), {"release": lambda self: None})()',
        "log/test_contract.py::test_contract_holds_on_the_simulated_disk[thread-an_open_directory_is_locked]",
    ),
    _mutant(
        "a damaged record is accepted",
        records.record_at,
        " or google_crc32c.value(padded) != header.body_check",
        "",
        "log/test_every_bit.py::test_sampled_bit_flips_and_truncations_are_refused_or_repaired",
    ),
    _mutant(
        "the entry index ignores truncations",
        EntryIndex.note,
        "points = self._points",
        "points, truncate_from = self._points, 0",
        "log/test_entry_reader.py::test_reading_contract_holds_on_the_simulated_disk",
    ),
    _mutant(
        "the entry index ignores resets",
        EntryIndex.note,
        "points = self._points",
        "points, reset_to = self._points, 0",
        "log/test_entry_reader.py::test_reading_contract_holds_on_the_simulated_disk",
    ),
    _mutant(
        "the entry index keeps deleted segments",
        EntryIndex.drop_before,
        "with self._lock:",
        "if False:",
        "log/test_entry_reader.py::test_reading_contract_holds_on_the_simulated_disk",
    ),
    _mutant(
        "the entry index takes a record for a single write",
        EntryIndex.note,
        "points = self._points",
        "points, point = self._points, point._replace(skip=0)",
        "log/test_entry_reader.py::test_entries_replaced_within_one_record_are_read_correctly",
    ),
    _mutant(
        "segments are deleted before the manifest is written",
        chain.trim,
        "space.retry_if_full(",
        "remove_before(disk, directory, manifest.first, spare)\n    space.retry_if_full(",
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "compaction does not write the manifest",
        chain.trim,
        "write_manifest(disk, directory, instance, manifest)",
        "None",
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "compaction keeps only the last segment",
        LogStateTracker.first_needed,
        "return max(",
        "return self.number\n    max(",
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "compaction ignores a later truncation",
        LogStateTracker.truncate,
        "while self._starts and",
        "while False and",
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "segments are deleted before the compaction is durable",
        FileLogStore._turn,
        "tail = self._tail",
        "tail = self._tail\n    if self._tracker.freed:\n        tail._trim()",
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "recovery ignores resets",
        Replay._write,
        "self._reset(reset)",
        "pass",
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "a recycled segment keeps its salt",
        Spare.draw_salt,
        "return salt",
        'return b"salt" * 4',
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "a recycled segment is named before it is synced",
        Spare.become,
        "file.sync_data()",
        "pass",
        "test_crash_lives.py::test_log_with_compactions_and_resets_survives_a_crash_at_any_step",
    ),
    _mutant(
        "older snapshots are deleted before the new one has its name",
        Draft.publish,
        'doing, place = "writing", self._path',
        'doing, place = "writing", self._path\n'
        "    for name in filter(parse_snapshot_name, self._disk.list_directory(path.parent)):\n"
        "        self._disk.unlink(path.parent / name)\n"
        "    self._disk.sync_directory(path.parent)",
        "test_crash_snapshots.py::test_log_and_snapshots_survive_a_crash_at_any_step",
    ),
    _mutant(
        "a snapshot is named before it is synced",
        Draft.publish,
        "self._file.sync()",
        "pass",
        "test_crash_snapshots.py::test_log_and_snapshots_survive_a_crash_at_any_step",
    ),
    _mutant(
        "the oldest snapshot is taken for the newest",
        store.find_newest,
        "max(names)",
        "min(names)",
        "test_crash_snapshots.py::test_log_and_snapshots_survive_a_crash_at_any_step",
    ),
    _mutant(
        "old snapshots are never deleted",
        FileSnapshotStore._publish,
        "self._prune(file, self._newest)",
        "pass",
        "snapshots/test_contract.py::test_snapshot_contract_holds_on_the_simulated_disk[the_two_newest_are_kept]",
    ),
    _mutant(
        "only one snapshot is kept",
        FileSnapshotStore._prune,
        "-self._kept :",
        "-1:",
        "snapshots/test_contract.py::"
        "test_snapshot_contract_holds_on_the_simulated_disk[the_two_newest_can_be_read_until_a_newer_one_is_whole]",
    ),
    _mutant(
        "a chunk is stored whatever its offset",
        FileSnapshotStore.store_chunk,
        "offset == receiver.offset and offset + len(data) <= snapshot.size_bytes",
        "True",
        "snapshots/test_contract.py::"
        "test_snapshot_contract_holds_on_the_simulated_disk[chunk_at_the_wrong_offset_is_ignored]",
    ),
    _mutant(
        "a received snapshot is not verified",
        FileSnapshotStore.finish,
        "not receiver.complete or draft.checksum != snapshot.checksum",
        "False",
        "snapshots/test_contract.py::"
        "test_snapshot_contract_holds_on_the_simulated_disk[snapshot_damaged_in_transit_is_discarded]",
    ),
    _mutant(
        "a snapshot is sent without being verified",
        FileSnapshotStore.read,
        "_verify_own(self._disk, file)",
        "pass",
        "snapshots/test_contract.py::"
        "test_snapshot_contract_holds_on_the_simulated_disk[damage_is_found_before_the_last_part]",
    ),
    _mutant(
        "a partly written snapshot gets its name",
        FileSnapshotStore.write,
        "draft.discard()",
        "draft.publish()",
        "snapshots/test_contract.py::"
        "test_snapshot_contract_holds_on_the_simulated_disk[failing_content_source_leaves_nothing]",
    ),
    _mutant(
        "a volume is not synced",
        VolumeFiles.write,
        "file.sync()",
        "pass",
        "snapshots/test_volumes.py::test_a_crash_at_any_step_leaves_a_whole_snapshot",
    ),
    _mutant(
        "a volume is deleted while it is in use",
        VolumeFiles.prune,
        "in self._in_use",
        "in ()",
        "snapshots/test_volumes.py::test_a_volume_is_deleted_once_no_snapshot_or_reader_needs_it",
    ),
    _mutant(
        "a volume's checksum is not compared",
        VolumeFiles.read,
        "if whole and",
        "if False and",
        "snapshots/test_volumes.py::test_a_transfer_keeps_intact_volumes_across_a_restart",
    ),
    _mutant(
        "a volume that was damaged in transit is accepted",
        SnapshotReceiver._volume,
        "self._intact = False",
        "pass",
        "snapshots/test_volumes.py::test_damage_in_transit_is_refused",
    ),
    _mutant(
        "taking a snapshot deletes the volumes of a transfer",
        FileSnapshotStore._prune_volumes,
        "self._receiving is not None",
        "False",
        "snapshots/test_volumes.py::test_taking_a_snapshot_during_a_transfer_keeps_the_received_volumes",
    ),
    _mutant(
        "the name of a new segment is not synced",
        segments.create_segment,
        "disk.sync_directory(directory)",
        "pass",
        "test_crash_states.py::test_sampled_crash_states_keep_all_acknowledged_data",
    ),
    _mutant(
        "a recycled segment is not synced",
        Spare.become,
        "file.sync_data()",
        "pass",
        "test_crash_states.py::test_sampled_crash_states_keep_all_acknowledged_data",
    ),
    _mutant(
        "a state file gets its name before it is synced",
        statefiles.write_new_file,
        "file.sync()",
        "pass",
        "test_crash_states.py::test_sampled_crash_states_keep_all_acknowledged_data",
    ),
    _mutant(
        "the name of a snapshot is not synced",
        Draft.publish,
        "self._disk.sync_directory(path.parent)",
        "pass",
        "test_crash_states.py::test_sampled_crash_states_keep_all_acknowledged_data",
    ),
    _mutant(
        "the workload expects one acknowledgement too many",
        Workload._on_durable,
        "while self._acknowledged < sequence:",
        "while self._acknowledged <= sequence:",
        "test_crash_states.py::test_sampled_crash_states_keep_all_acknowledged_data",
    ),
    _mutant(
        "the checker expects one write too many",
        judge.known_after,
        "plan.states[acknowledged :",
        "plan.states[acknowledged + 1 :",
        "test_crash_states.py::test_sampled_crash_states_keep_all_acknowledged_data",
    ),
    *(SIMULATED[name]._replace(tests=_CRASH_STATES) for name in _ALSO_SIMULATED),
)
