"""A state machine that compacts and archives commands behaves exactly like one that keeps them all in memory."""

import random

import pytest

from fencepost.base.errors import StorageCorrupt
from fencepost.base.token import FencingToken
from fencepost.outbox.state import archive, lifecycle
from fencepost.outbox.state.codec import Command, Outcome, Retention, Tick
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.listing import Filter, records_at, scan
from fencepost.outbox.state.machine import OutboxMachine, SubmitResult
from fencepost.raft.core.contents import Contents

from .archive_helpers import MINUTE_NS, BusyWalk, compact_machine, finish, write
from .steps import view


def restored(chunks):
    machine = OutboxMachine()
    machine.restore(list(chunks))
    return machine


def told(result):
    if isinstance(result, SubmitResult):
        return result.record.index, *result[1:]
    return [each.index for each in result] if isinstance(result, list) else result


def observed(machine):
    counts = {name: each for name, each in machine.counts.items() if any(each.values())}
    forgetting = machine.forgotten, machine.forgotten_ids_ns, machine.next_forgetting_ns(), machine.remembers_from()
    return view(machine), counts, forgetting, machine.done_watermark


def compare_listings(machine, full, chance):
    after, state = chance.choice([0, chance.randint(1, full.last_applied)]), chance.choice(["succeeded", "cancelled"])
    for wanted, matching in (
        (Filter(), full.in_order),
        (Filter(states=(state,), lane=""), [each for each in full.in_order if (each.state, each.lane) == (state, "")]),
    ):
        indexes = [each.index for each in matching]
        assert [found.index for _, found, _ in scan(machine, wanted, after) if found] == [
            i for i in indexes if i > after
        ]
        newest = [found.index for _, found, _ in scan(machine, wanted, after, newest_first=True) if found]
        assert newest == [i for i in indexes[::-1] if i < after or not after]
    odd = records_at(machine, list(range(1, full.last_applied + 1, 2)))
    assert sorted(each.index for each in odd) == [each.index for each in full.in_order if each.index % 2]


def compare(seed):
    """Compare a replica that applies single entries with a replica that applies batches and restarts.

    Odd seeds raise the feature level halfway through.
    """
    walk, chance = BusyWalk(seed), random.Random(seed)
    full, single, batched = OutboxMachine(), OutboxMachine(), OutboxMachine()
    for number in range(20):
        if number == seed % 2 * 10:
            single.level_raised(2, 0)
            batched.level_raised(2, 0)
        walk.entries.clear()
        for _ in range(chance.randint(1, 50)):
            walk.step(checked=False)
        before, capture = list(single.snapshot()), batched.snapshot()
        expected = [told(full.apply(entry)) for entry in walk.entries]
        assert [told(single.apply(entry)) for entry in walk.entries] == expected
        assert list(map(told, batched.apply_batch(walk.entries))) == expected
        assert list(capture) == before
        if chance.random() < 0.4:
            batched = restored(batched.snapshot())
        check(batched)
        assert observed(batched) == observed(full)
        assert batched.state_digest() == single.state_digest()
        compare_listings(batched, full, chance)
    return batched


@pytest.mark.slow
def test_archiving_and_in_memory_replicas_give_the_same_answers_and_state_on_random_logs():
    machines = [compare(seed) for seed in range(4)]
    assert any(each.archive.volumes for each in machines)
    assert any(each.archive.first for each in machines)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_erasing_forgotten_commands_keeps_replicas_equal_and_loses_no_other_command(seed):
    walk, chance = BusyWalk(seed), random.Random(seed)
    steady, restarting, purges = OutboxMachine(), OutboxMachine(), set()
    for machine in (steady, restarting):
        machine.level_raised(3, 0)
    for _ in range(40):
        walk.entries.clear()
        for _ in range(chance.randint(1, 40)):
            walk.step(checked=False)
        for entry in walk.entries:
            due = 0 < steady.next_forgetting_ns() <= entry.time_ns
            before, forgotten = {each.index: repr(each) for each in (steady.archive if due else ())}, steady.forgotten
            steady.apply(entry)
            if steady.purge.index == entry.index:
                purges.add(entry.index)
                assert steady.archive.skipped == 0
                left = [repr(each) for each in steady.archive if each.index in before]
                assert left == list(before.values())[steady.forgotten - forgotten :]
        restarting.apply_batch(walk.entries)
        restarting = restored(restarting.snapshot())
        check(restarting)
        assert (restarting.state_digest(), restarting.state_hash()) == (steady.state_digest(), steady.state_hash())
    assert purges


@pytest.mark.endure
def test_replicas_agree_on_many_random_logs(monkeypatch):
    monkeypatch.setattr(lifecycle, "_NO_ROWS", [])  # A planted fault may write to this shared list.
    for seed in range(4, 40):
        compare(seed)


def test_state_digests_of_both_feature_levels_never_change():
    """Nodes of different releases compare these digests. Release 0.1.0 computed the first pair."""
    machines = finish(OutboxMachine(), 100), finish(compact_machine(), 100)
    assert [(each.state_digest().hex(), each.state_hash().hex()) for each in machines] == [
        ("025346c7f8c9263ef0", "2fba9b6a5fdfdc107bf913eec814e983"),
        ("03a785fce844790666", "f11f26e51d6b007435d3ad64e682860b"),
    ]


def test_state_hash_of_commands_archived_after_an_upgrade_never_changes():
    machine = finish(OutboxMachine(), 20)
    machine.level_raised(2, 0)
    assert finish(machine, 5).state_hash().hex() == "f520314c0c63bb33c3c9cc00bc6f9d25"


def test_large_payload_after_an_upgrade_does_not_cause_all_old_commands_to_be_archived_at_once():
    machine = finish(OutboxMachine(), 2000, batch=100)
    machine.level_raised(2, 0)
    assert finish(machine, 1, batch=1, payload=bytes(1 << 20)).archive.count == 1100


def test_listing_a_page_does_not_load_archive_blocks_that_hold_no_command_of_that_page():
    machine = compact_machine()
    write(machine, *[Command(f"slow{index}", "ledger", "credit", "", b"") for index in range(1, 21)])
    for index in range(1, 21):
        write(machine, Outcome("ledger", FencingToken(1, 1), [(index, 1, 0, b"", "", 0)]))
        finish(machine, 30, batch=30)
    assert next(scan(machine, Filter(), 25))[0] == 26
    assert len(machine.archive._heads) == 1


def test_new_id_needs_no_disk_read():
    machine = finish(compact_machine(), 100)
    for volume in machine.archive.volumes:
        volume.read = None
    assert len(finish(machine, 100).commands) == 200
    assert not any(f"no{number}" in machine.commands for number in range(200))


def test_id_greater_than_all_archived_ids_needs_no_lookup():
    kept = finish(compact_machine(), 100).archive
    assert [kept.get(name).index for name in ("op9", "op99", "op100")] == [9, 99, 100]
    kept._buckets = None
    assert kept.get("op200") is None


def test_ids_with_equal_hashes_are_told_apart(monkeypatch):
    monkeypatch.setattr(archive, "hash", len, raising=False)
    compare(0)


def test_forgotten_id_is_not_found_even_if_an_archived_id_has_the_same_hash(monkeypatch):
    monkeypatch.setattr(archive, "hash", len, raising=False)
    kept = finish(compact_machine(), 4, batch=2).archive
    assert kept.forget_oldest() == (["op1", "op2"], None)
    assert (kept.get("op1"), kept.get("op5").index) == (None, 5)


def test_any_damaged_byte_is_an_error_and_never_an_unknown_id():
    machine = finish(compact_machine(), 10)
    catalog, volume, *body = machine.snapshot()
    for at in range(len(volume)):
        damaged = volume[:at] + bytes([volume[at] ^ 1]) + volume[at + 1 :]
        with pytest.raises(StorageCorrupt):
            list(map(restored([catalog, damaged, *body]).commands.get, ["op1", "op8"]))
    with pytest.raises(StorageCorrupt, match="volumes"):
        machine.restore(Contents([], body))


def test_commands_finished_before_an_upgrade_are_archived_a_few_at_a_time():
    machine = finish(OutboxMachine(), 1000)
    machine.level_raised(2, 0)
    assert finish(machine, 5).archive.count == 40
    assert len(finish(machine, 250).by_id) < 60


def test_large_payloads_get_their_own_archive_blocks_and_volumes_stay_within_their_size_limit(monkeypatch):
    monkeypatch.setattr(archive, "VOLUME_BYTES", 300_000)
    machine = finish(compact_machine(), 20, batch=20, payload=bytes(100_000))
    assert (len(machine.by_id), len(machine.archive.blocks)) == (0, 20)
    assert max(each.name.size for each in machine.archive.volumes) < 400_000


def test_id_forgotten_during_a_batch_counts_as_a_new_command_later_in_that_batch():
    machine = finish(compact_machine(), 100)
    write(machine, Retention(MINUTE_NS, 0))
    commands = [Command(name, "ledger", "credit", "", b"{}") for name in ("a", "b", "op134")]
    assert "op134" in machine.commands
    assert not write(machine, *commands, time_ns=2 * MINUTE_NS)[-1].replayed


def test_commands_are_forgotten_gradually_and_completely():
    machine = finish(compact_machine(), 100)
    write(machine, Retention(1, 0), time_ns=MINUTE_NS)
    assert machine.forgotten == 65
    write(machine, Tick())
    kept = machine.archive
    assert not any([machine.commands, kept.volumes, kept.loose, kept.blocks, *kept._buckets])
