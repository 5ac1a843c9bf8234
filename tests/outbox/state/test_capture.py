"""A snapshot holds the state of exactly one index, whatever is applied while its chunks are being read."""

import sys
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from fencepost.outbox.state import capture, snapshot
from fencepost.outbox.state.codec import Command, Dispatch, DispatchRow, encode
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.record import CommandRecord
from fencepost.outbox.state.snapshot import CHUNK_BYTES
from fencepost.raft.core.entry import Entry, EntryKind

from .script import Script
from .walk_helpers import STEPS, Walk


@pytest.fixture
def one_a_chunk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Put each command in its own chunk, so that entries can be applied between any two commands."""
    monkeypatch.setattr(snapshot, "COMMANDS_PER_CHUNK", 1)


def drawing(machine: OutboxMachine) -> int:
    return len(machine.captures.active)


@pytest.mark.scenario("S19")
@pytest.mark.usefixtures("one_a_chunk")
@pytest.mark.parametrize("seed", range(20))
def test_applying_between_chunks_does_not_change_the_snapshot(seed: int) -> None:
    walk = Walk(seed)
    open_captures: list[tuple[list[bytes], list[bytes], Iterator[bytes]]] = []
    ended = 0
    for _ in range(STEPS):
        walk.step(checked=False)
        if walk.random.random() < 0.1:
            open_captures.append((list(walk.machine.snapshot()), [], walk.machine.snapshot()))
        for captured in list(open_captures):
            expected, drawn, chunks = captured
            if walk.random.random() < 0.6:
                chunk = next(chunks, None)
                if chunk is not None:
                    drawn.append(chunk)
                    continue
                assert drawn == expected
                ended += 1
                open_captures.remove(captured)
    assert ended > 5
    for expected, drawn, chunks in open_captures:
        assert [*drawn, *chunks] == expected
    walk.machine.captures.keep(next(iter(walk.machine.commands.values())))
    assert drawing(walk.machine) == 0


@pytest.mark.scenario("S19")
def test_restore_and_replay_give_the_original_state() -> None:
    walk = Walk(1)
    for _ in range(STEPS // 2):
        walk.step(checked=False)
    chunks, applied = walk.machine.snapshot(), len(walk.entries)
    for _ in range(STEPS // 2):
        walk.step(checked=False)
    restored = OutboxMachine()
    restored.restore(chunks)
    for entry in walk.entries[applied:]:
        restored.apply(entry)
    assert restored.state_hash() == walk.machine.state_hash()


@pytest.mark.scenario("S19")
def test_snapshot_in_progress_is_unaffected_when_the_state_is_replaced() -> None:
    walk = Walk(2)
    for _ in range(STEPS):
        walk.step(checked=False)
    expected, chunks = list(walk.machine.snapshot()), walk.machine.snapshot()
    prepared = OutboxMachine.prepare(OutboxMachine().snapshot())
    walk.machine.adopt(prepared)
    prepared.discard()
    assert list(chunks) == expected


def test_snapshot_being_read_is_unaffected_by_installing_another_snapshot() -> None:
    """A follower installs a snapshot while a backup is being downloaded from it."""
    follower, leader = Script(), Script()
    for script in (follower, leader):
        script.activate(1)
        command = script.submit("a")
    expected, chunks = list(follower.machine.snapshot()), follower.machine.snapshot()
    leader.dispatch((command, 1))
    follower.machine.restore(leader.machine.snapshot())
    leader.machine = follower.machine
    leader.succeed(command, 1)
    assert list(chunks) == expected


@pytest.mark.scenario("S19")
def test_torn_read_of_a_command_is_discarded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another thread may change a command after half of its fields have been read."""
    script = Script()
    script.activate(1)
    command = script.submit("a")
    script.dispatch((command, 1))
    expected = list(script.machine.snapshot())
    chunks = script.machine.snapshot()
    whole = capture.record_of
    cut = False

    def reading(of: CommandRecord) -> Any:
        nonlocal cut
        before = whole(of)
        if cut:  # This call comes from the state machine, which copies the command before changing it.
            return before
        cut = True
        script.succeed(command, 1, b"later")
        return replace(before, result=of.result, rows=of.rows[:])

    monkeypatch.setattr(capture, "record_of", reading)
    assert list(chunks) == expected
    assert cut


@pytest.mark.scenario("S19")
def test_snapshot_read_on_a_thread_ignores_concurrent_applies() -> None:
    script = Script()
    script.activate(1)
    commands = [script.machine.apply(_submitted(script, f"op{number}")).record for number in range(3000)]
    expected = list(script.machine.snapshot())
    interval = sys.getswitchinterval()
    drawn: list[bytes] = []
    chunks = script.machine.snapshot()
    thread = threading.Thread(target=lambda: drawn.extend(chunks))
    try:
        sys.setswitchinterval(1e-6)
        thread.start()
        for number, command in enumerate(commands):
            script.machine.apply(_dispatched(script, command))
            script.machine.apply(_submitted(script, f"later{number}"))
        thread.join()
    finally:
        sys.setswitchinterval(interval)
    assert drawn == expected


def _submitted(script: Script, operation_id: str, payload: bytes = b"{}") -> Entry:
    return _entry(script, encode(Command(operation_id, "ledger", "credit", "", payload)))


def _dispatched(script: Script, command: CommandRecord) -> Entry:
    return _entry(script, encode(Dispatch("ledger", script.token, [DispatchRow(command.index, 1)])))


def _entry(script: Script, data: bytes) -> Entry:
    """Make the script's next entry. The caller applies it directly, to skip the slow invariant checks."""
    script.index += 1
    return Entry(script.index, script.term, EntryKind.OUTBOX, script.time_ns, data)


def test_starting_a_snapshot_reads_no_command(monkeypatch: pytest.MonkeyPatch) -> None:
    """A snapshot starts on the node's loop. Reading 100,000 commands there would block the loop for 0.1 seconds."""
    script = Script()
    script.submit("a")

    def reads(command: CommandRecord) -> Any:
        raise AssertionError("read while it was captured")

    monkeypatch.setattr(capture, "record_of", reads)
    chunks = script.machine.snapshot()
    next(chunks)
    with pytest.raises(AssertionError, match="read while"):
        next(chunks)


def test_state_machine_stops_tracking_finished_and_abandoned_snapshots() -> None:
    script = Script()
    a = script.submit("a")
    drawn, given_up, begun = (script.machine.snapshot() for _ in range(3))
    assert drawing(script.machine) == 3
    list(drawn)
    del given_up
    next(begun)
    script.activate(1)
    script.dispatch((a, 1))
    assert drawing(script.machine) == 1
    del begun
    script.succeed(a, 1)
    assert drawing(script.machine) == 0


def test_commands_submitted_after_a_snapshot_began_are_not_copied_for_it() -> None:
    script = Script()
    script.submit("a")
    chunks = script.machine.snapshot()
    script.activate(1)
    later = script.submit("b")
    script.dispatch((later, 1))
    (captured,) = script.machine.captures.active
    assert not captured.kept
    restored = OutboxMachine()
    restored.restore(chunks)
    assert list(restored.commands) == ["a"]


@pytest.mark.usefixtures("one_a_chunk")
def test_snapshot_in_progress_keeps_copies_only_of_commands_that_it_has_not_yet_read() -> None:
    """A snapshot in progress never holds more copies of commands than it has commands left to read."""
    script = Script()
    script.activate(1)
    commands = [script.submit(f"op{number}") for number in range(20)]
    expected = list(script.machine.snapshot())
    chunks = script.machine.snapshot()
    (captured,) = script.machine.captures.active
    drawn = [next(chunks) for _ in range(1 + 10)]  # Read the head chunk and half of the commands.
    script.dispatch(*[(command, 1) for command in commands])
    assert list(captured.kept) == [command.index for command in commands[10:]]
    for left in range(9, -1, -1):
        drawn.append(next(chunks))
        script.succeed(commands[19 - left], 1)
        assert len(captured.kept) == left
    assert [*drawn, *chunks] == expected


def test_a_chunk_is_bounded_in_bytes() -> None:
    """Each chunk is encoded in one call. The byte limit keeps that call short even if payloads are large."""
    script = Script()
    for number in range(8):
        script.machine.apply(_submitted(script, f"op{number}", b"x" * (CHUNK_BYTES // 2)))
    chunks = list(script.machine.snapshot())
    assert len(chunks) == 1 + 4 + 1
    assert max(map(len, chunks)) < 2 * CHUNK_BYTES
    restored = OutboxMachine()
    restored.restore(chunks)
    assert restored.state_hash() == script.machine.state_hash()
