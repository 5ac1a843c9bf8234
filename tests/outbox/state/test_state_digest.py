"""The state digest is equal for equal states, differs for different states, and is updated by every entry."""

import hashlib

import msgspec
import pytest

from fencepost.base.errors import StorageCorrupt
from fencepost.outbox.state.bookkeeping import HISTORY_ROWS_MAX
from fencepost.outbox.state.codec import Redrive, Retention, Tick, decode, encode
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.raft.core.entry import Entry

from .script import Script
from .walk_helpers import STEPS, Walk


def walked(seed: int) -> Walk:
    walk = Walk(seed)
    for _ in range(STEPS):
        walk.step(checked=False)  # test_walk checks every step of these seeds.
    return walk


def replayed(entries: list[Entry]) -> OutboxMachine:
    machine = OutboxMachine()
    for entry in entries:
        machine.apply(entry)
    return machine


@pytest.mark.parametrize("seed", range(5))
def test_the_same_log_gives_the_same_digest_also_through_a_snapshot(seed: int) -> None:
    walk = walked(seed)
    digest = walk.machine.state_digest()
    assert replayed(walk.entries).state_digest() == digest
    middle = replayed(walk.entries[:100])
    restored = OutboxMachine()
    restored.restore(middle.snapshot())
    assert restored.state_digest() == middle.state_digest() != digest
    for entry in walk.entries[100:]:
        restored.apply(entry)
    assert restored.state_digest() == digest


@pytest.mark.slow
def test_skipped_entry_changes_the_final_digest() -> None:
    """Leave out one entry at a time. The digests must differ exactly if the resulting states do."""
    walk = walked(3)
    hashes = []
    machine = OutboxMachine()
    for entry in walk.entries:
        machine.apply(entry)
        hashes.append(machine.state_hash())
    end, seen = walk.machine.state_digest(), 0
    for number in range(0, len(walk.entries), 2):
        other = replayed(walk.entries[:number])
        try:
            for entry in walk.entries[number + 1 :]:
                other.apply(entry)
        except KeyError:
            continue
        same = other.state_hash() == hashes[-1]
        assert (other.state_digest() == end) is same
        seen += not same
    assert seen > 15


def test_values_swapped_between_commands_change_the_digest() -> None:
    """CRCs are linear, so a plain sum of the commands' CRCs could miss the swap."""

    def sums(first: bytes, second: bytes) -> int:
        script = Script()
        script.activate(1)
        a, b = script.submit("a"), script.submit("b")
        script.dispatch((a, 1), (b, 1))
        script.succeed(a, 1, first)
        script.succeed(b, 1, second)
        return script.machine.hash_sum

    assert sums(b'{"rows":1}', b'{"rows":2}') != sums(b'{"rows":2}', b'{"rows":1}')


def test_trimmed_history_rows_are_removed_from_the_digest() -> None:
    script = Script()
    script.activate(1)
    command = script.submit("a")
    for attempt in range(1, HISTORY_ROWS_MAX):
        script.dispatch((command, attempt))
        script.outcome(command, attempt, AttemptVerdict.RETRY, error="503", next_try_ns=99)
    assert len(command.history) == HISTORY_ROWS_MAX
    check(script.machine)
    restored = OutboxMachine()
    restored.restore(script.machine.snapshot())
    assert restored.state_digest() == script.machine.state_digest()


@pytest.mark.parametrize("version", [1, 2])
def test_snapshot_of_an_earlier_version_loads_with_the_right_digest(version: int) -> None:
    """The test's state uses only features that the earlier versions had."""
    script = Script()
    script.activate(1)
    first, second = script.submit("a", lane="k"), script.submit("b")
    script.dispatch((first, 1), (second, 1))
    script.outcome(first, 1, AttemptVerdict.RETRY, error="503", next_try_ns=99)
    script.outcome(second, 1, AttemptVerdict.DEAD, error="gone")
    restored = OutboxMachine()
    restored.restore(as_written_by(version, list(script.machine.snapshot())))
    check(restored)
    assert restored.state_hash() == script.machine.state_hash()
    assert restored.state_digest() == script.machine.state_digest()


def as_written_by(version: int, chunks: list[bytes]) -> list[bytes]:
    head = msgspec.msgpack.decode(chunks[0][2:])[: 5 + version]
    records = [record[:19] for record in msgspec.msgpack.decode(chunks[1][1:])]
    return sealed([b"H" + bytes((version,)) + msgspec.msgpack.encode(head), b"O" + msgspec.msgpack.encode(records)])


def sealed(chunks: list[bytes]) -> list[bytes]:
    """Append a tail chunk with the correct checksum."""
    hasher = hashlib.blake2b(digest_size=16)
    for chunk in chunks:
        hasher.update(chunk)
    return [*chunks, b"T" + hasher.digest()]


@pytest.mark.parametrize("hash_sum", [[], [-1], [12345]], ids=["missing", "unknown", "other"])
def test_snapshot_with_a_wrong_hash_sum_is_refused(hash_sum: list[int]) -> None:
    walk = walked(1)
    head, *rest = list(walk.machine.snapshot())[:-1]
    fields = [*msgspec.msgpack.decode(head[2:])[:6], *hash_sum]
    before = OutboxMachine()
    digest = before.state_digest()
    with pytest.raises(StorageCorrupt):
        before.restore(sealed([head[:2] + msgspec.msgpack.encode(fields), *rest]))
    assert before.state_digest() == digest


@pytest.mark.scenario("S19")
def test_snapshot_that_missed_a_change_is_refused_on_load() -> None:
    """All checksums of the snapshot are correct.

    Only the digest copied from the live state reveals the missed change.
    """
    script = Script()
    script.activate(1)
    command = script.submit("a")
    chunks = script.machine.snapshot()
    script.machine.captures.active.clear()  # The snapshot gets no copy of the command from before its dispatch.
    script.dispatch((command, 1))
    written = list(chunks)
    with pytest.raises(StorageCorrupt, match="does not add up"):
        OutboxMachine().restore(written)


def test_entries_are_not_changed_by_being_decoded() -> None:
    """Nodes must reach the same digest whether their entries came from memory, from the network or from disk."""
    for entry in walked(2).entries:
        assert encode(decode(entry.data)) == entry.data


def test_hash_sum_is_correct_after_every_type_of_change() -> None:
    """Check the invariants on logs that change the state digest in every possible way."""
    script = Script()
    for term in range(1, 130):  # Write more activations than the state machine keeps.
        script.activate(term)
    command = script.submit("a")
    for attempt in (1, 2):
        script.dispatch((command, attempt))
        script.outcome(command, attempt, AttemptVerdict.RETRY, error="503")
    script.dispatch((command, 3))
    script.outcome(command, 3, AttemptVerdict.DEAD, error="503")
    script.write(Redrive("a", ""))
    script.write(Retention(100, 0))
    script.write(Retention(10, 0))
    script.succeed(command, 2)
    script.time_ns += 1000
    script.write(Tick())
    assert not script.machine.commands
    check(script.machine)
    for seed in range(6):
        check(walked(seed).machine)
