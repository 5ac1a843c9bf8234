"""Faults in how a node carries out a step, encodes its snapshots and compares its state with its peers."""

from __future__ import annotations

from .....raft.node import snapshot_format
from .....raft.node.apply import digests
from .....raft.node.apply.digests import DigestLedger
from .....raft.node.apply.divergence import DivergenceWatch
from .....raft.node.apply.machines import Applier
from .....raft.node.snapshot_format import _Chunks
from .....raft.node.snapshots import SnapshotKeeper
from .....raft.node.step_executor import StepExecutor
from .....transport.peers.network import PeerTransport
from ..mutant import caught_by_tests

_mutant = caught_by_tests("node", "tests")

MUTANTS = (
    _mutant(
        "a snapshot is encoded on the event loop",
        SnapshotKeeper.take,
        "contents = self._applier.capture()",
        "contents = list(self._applier.capture())",
        "raft/node/test_snapshot_threads.py::test_taking_a_snapshot_reads_no_command_record_on_the_event_loop",
    ),
    _mutant(
        "a received snapshot is read on the event loop",
        SnapshotKeeper.store,
        "self._run(partial(self._receive, part), partial(self._received, part.snapshot))",
        "self._received(part.snapshot, self._receive(part), None)",
        "raft/node/test_snapshot_threads.py::test_taking_a_snapshot_reads_no_command_record_on_the_event_loop",
    ),
    _mutant(
        "a step's writes are skipped",
        StepExecutor.execute,
        "for write in effects.persist:",
        "for write in []:",
        "raft/node/test_step_executor.py::test_outputs_of_a_step_are_carried_out_in_a_fixed_order",
    ),
    _mutant(
        "entries are applied before a snapshot is restored",
        StepExecutor.execute,
        "if effects.restore is not None:",
        "if effects.apply_to:\n        self._backlog.up_to(effects.apply_to)\n    if effects.restore is not None:",
        "raft/node/test_step_executor.py::test_outputs_of_a_step_are_carried_out_in_a_fixed_order",
    ),
    _mutant(
        "a snapshot is taken before entries are applied",
        StepExecutor.execute,
        "if effects.apply_to:",
        "if effects.take_snapshot:\n        self._backlog.snapshot(effects.take_snapshot)\n    if effects.apply_to:",
        "raft/node/test_step_executor.py::test_outputs_of_a_step_are_carried_out_in_a_fixed_order",
    ),
    _mutant(
        "a message does not wait for its write",
        StepExecutor.execute,
        "if send.after > self.durable_sequence:",
        "if False:",
        "raft/node/test_step_executor.py::test_messages_and_snapshot_parts_wait_for_their_write",
    ),
    _mutant(
        "a part of a snapshot does not wait for its write",
        StepExecutor._move_chunks,
        "if chunk.after > self.durable_sequence:",
        "if False:",
        "raft/node/test_step_executor.py::test_messages_and_snapshot_parts_wait_for_their_write",
    ),
    _mutant(
        "a snapshot's digest is not compared",
        _Chunks.check_tail,
        "if digest != expected:",
        "if False:",
        "raft/node/test_snapshot_format.py::test_any_flipped_bit_is_found_and_the_old_state_stays",
    ),
    _mutant(
        "bytes after the end of a snapshot are ignored",
        _Chunks.check_tail,
        "if self._source.peek():",
        "if False:",
        "raft/node/test_snapshot_format.py::test_truncated_or_extended_snapshot_is_refused",
    ),
    _mutant(
        "chunks that a state machine leaves unread are ignored",
        snapshot_format.decode_snapshot,
        "if next(section, None) is not None:",
        "if False:",
        "raft/node/test_snapshot_format.py::test_chunks_assigned_to_the_wrong_state_machine_are_refused",
    ),
    _mutant(
        "a snapshot of other state machines is accepted",
        snapshot_format.decode_snapshot,
        "if not set(readers) - set(optional) <= set(kinds) <= set(readers):",
        "if False:",
        "raft/node/test_snapshot_format.py::"
        "test_snapshot_with_a_newer_format_or_different_state_machines_is_refused_before_any_change",
    ),
    _mutant(
        "a snapshot of a newer format is accepted",
        snapshot_format._read_head,
        "if version != FORMAT_VERSION:",
        "if False:",
        "raft/node/test_snapshot_format.py::"
        "test_snapshot_with_a_newer_format_or_different_state_machines_is_refused_before_any_change",
    ),
    _mutant(
        "a snapshot's state is captured only when it is read",
        Applier.capture,
        "machine.snapshot()",
        "(chunk for _ in (0,) for chunk in machine.snapshot())",
        "raft/node/test_snapshot_format.py::test_snapshot_holds_the_state_at_its_capture",
    ),
    _mutant(
        "a state machine is changed before all have loaded their parts",
        Applier.adopt,
        "if not isinstance(machine, PreparingMachine):",
        "if False:",
        "raft/node/test_snapshot_format.py::test_no_machine_changes_if_one_cannot_load_its_part",
    ),
    _mutant(
        "any one node counts as a majority for a digest",
        digests._is_majority,
        "dict.fromkeys(nodes, True)",
        "dict.fromkeys(configuration.members, True)",
        "raft/node/test_digests.py::test_equal_digests_are_agreed_on_once_a_majority_has_them",
    ),
    _mutant(
        "digests of different versions are compared",
        DigestLedger._judge,
        "and digest[:1] == own[kind][:1]",
        "",
        "raft/node/test_digests.py::"
        "test_digests_of_another_version_or_of_a_state_machine_that_only_one_node_has_are_not_compared",
    ),
    _mutant(
        "a digest mismatch is reported repeatedly",
        DigestLedger._differences,
        "if (index, kind, holders) in self._told:",
        "if False:",
        "raft/node/test_digests.py::test_digest_mismatch_is_reported_once_per_index",
    ),
    _mutant(
        "digests are kept after a snapshot is restored",
        DigestLedger.forget,
        "self._own.clear()",
        "pass",
        "raft/node/test_digests.py::test_digests_from_before_a_restored_snapshot_are_dropped",
    ),
    _mutant(
        "a digest is taken at the wrong index",
        Applier.apply,
        "entries[len(results) : point - first + 1]",
        "entries[len(results) :]",
        "raft/node/test_digests.py::test_digests_are_taken_at_fixed_indexes_for_any_batch_size",
    ),
    _mutant(
        "the newest digest is dropped instead of the oldest",
        digests._keep_highest,
        "del points[min(points)]",
        "del points[max(points)]",
        "raft/node/test_digests.py::test_lagging_node_compares_only_the_newest_digests",
    ),
    _mutant(
        "a digest is sent only once",
        DivergenceWatch.before_turn_ends,
        "if newest is not None:",
        "if False:",
        "jepsen/sim/test_divergence.py::test_isolated_diverged_node_stops_after_reconnecting",
    ),
    _mutant(
        "no digests are taken",
        Applier.apply,
        "self._points.append((point, self.digests()))",
        "pass",
        "jepsen/sim/test_divergence.py::test_healthy_nodes_agree_on_every_digest",
    ),
    _mutant(
        "digests are sent to an older peer",
        PeerTransport.send,
        "if type(message) is StateDigest and not path.takes_digests:",
        "if False:",
        "transport/peers/test_state_digests.py::test_older_peer_receives_everything_but_digests",
    ),
)
