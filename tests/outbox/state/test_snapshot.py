"""The outbox's snapshots are complete, unaffected by later entries, and refused if damaged."""

import pytest

from fencepost.base.errors import StorageCorrupt, StorageFormatUnknown
from fencepost.outbox.state.codec import Command, encode
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.snapshot import COMMANDS_PER_CHUNK, FORMAT_VERSION
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.raft.core.entry import Entry, EntryKind

from .script import Script
from .steps import view


@pytest.fixture
def script() -> Script:
    script = Script()
    script.activate(3)
    a, b, c = (script.submit(name, lane="k") for name in "abc")
    script.dispatch((a, 1), (b, 1))
    script.succeed(a, 1, b'{"rows":1}')
    script.outcome(b, 1, AttemptVerdict.RETRY, error="503", next_try_ns=99)
    script.dispatch((c, 1))
    return script


def test_empty_state_is_restored() -> None:
    machine = OutboxMachine()
    machine.restore(OutboxMachine().snapshot())
    assert machine.state_hash() == OutboxMachine().state_hash()


def test_replays_are_recognised_after_a_restore(script: Script) -> None:
    restored = OutboxMachine()
    restored.restore(script.machine.snapshot())
    again = encode(Command("a", "ledger", "credit", "k", b"{}"))
    result = restored.apply(Entry(script.index + 1, 9, EntryKind.OUTBOX, script.time_ns, again))
    assert (result.replayed, result.record.result) == (True, b'{"rows":1}')


def test_adopting_a_snapshot_swaps_the_states_so_the_old_state_can_be_freed_later(script: Script) -> None:
    """Freeing a large state is slow, so the node must be able to do that outside its event loop."""
    old, new = view(script.machine), OutboxMachine()
    prepared = new.prepare(new.snapshot())
    script.machine.adopt(prepared)
    assert view(script.machine) == view(new)
    assert view(prepared) == old
    kept = script.machine.state_hash()
    prepared.discard()
    assert not prepared.commands
    assert not prepared.by_index
    assert script.machine.state_hash() == kept


def test_capture_does_not_change_while_it_is_read(script: Script) -> None:
    """Chunks are read on another thread, while the loop keeps applying entries."""
    before, chunks = view(script.machine), script.machine.snapshot()
    command = script.machine.commands["c"]
    script.succeed(command, 1)
    script.submit("d")
    restored = OutboxMachine()
    restored.restore(chunks)
    assert view(restored) == before


def test_every_field_makes_a_difference_to_the_hash(script: Script) -> None:
    seen = {script.machine.state_hash()}
    command = script.machine.commands["b"]
    changes = {
        "operation_id": "x", "resource": "x", "effect": "x", "lane": "x", "payload": b"x", "stored_digest": b"x",
        "index": 77, "term": 77, "submitted_ns": 77, "state": "dead", "attempt": 77, "failures": 77,
        "lost_attempts": 77,
        "token": None, "result": b"x", "error": "x", "next_try_ns": 77, "finished_ns": 77, "rows": [],
        "lane_position": 77, "not_before_ns": 77, "deadline_ns": 77, "cancel_ns": 77, "maybe_applied": True,
    }  # fmt: skip
    assert set(changes) == set(command.__slots__)
    for name, value in changes.items():
        kept = getattr(command, name)
        setattr(command, name, value)
        seen.add(script.machine.state_hash())
        setattr(command, name, kept)
    assert len(seen) == 1 + len(changes)


def test_many_commands_take_many_chunks(script: Script) -> None:
    for number in range(2 * COMMANDS_PER_CHUNK):
        entry = encode(Command(f"op{number}", "ledger", "credit", "", b"{}"))
        script.index += 1
        script.machine.apply(Entry(script.index, 3, EntryKind.OUTBOX, script.time_ns, entry))
    chunks = list(script.machine.snapshot())
    assert len(chunks) == 1 + 3 + 1
    restored = OutboxMachine()
    restored.restore(chunks)
    assert restored.state_hash() == script.machine.state_hash()


def test_any_flipped_bit_is_found_and_the_old_state_stays(script: Script) -> None:
    chunks = list(script.machine.snapshot())
    machine = OutboxMachine()
    machine.restore(chunks)
    before = machine.state_hash()
    for number, chunk in enumerate(chunks):
        for position in range(0, len(chunk), 7):
            damaged = bytearray(chunk)
            damaged[position] ^= 0x10
            with pytest.raises((StorageCorrupt, StorageFormatUnknown)):
                machine.restore([*chunks[:number], bytes(damaged), *chunks[number + 1 :]])
    assert machine.state_hash() == before


@pytest.mark.parametrize(
    "mangle",
    [
        lambda chunks: [],
        lambda chunks: chunks[:-1],
        lambda chunks: chunks[1:],
        lambda chunks: [chunks[0], chunks[-1]],
        lambda chunks: [*chunks[:2], *chunks[1:]],
        lambda chunks: [*chunks, chunks[1]],
        lambda chunks: [chunks[0], b"?", *chunks[1:]],
    ],
    ids=["nothing", "no tail", "no head", "no operations", "operations twice", "more after the tail", "other kind"],
)
def test_missing_or_additional_chunks_are_found(script: Script, mangle: object) -> None:
    assert callable(mangle)
    with pytest.raises(StorageCorrupt):
        OutboxMachine().restore(mangle(list(script.machine.snapshot())))


def test_newer_format_is_refused_as_unknown(script: Script) -> None:
    head, *rest = script.machine.snapshot()
    with pytest.raises(StorageFormatUnknown):
        OutboxMachine().restore([head[:1] + bytes([FORMAT_VERSION + 1]) + head[2:], *rest])
