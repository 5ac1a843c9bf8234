"""The entries of feature level 8 for many commands."""

import pytest
from msgspec.structs import astuple, replace

from fencepost.base.errors import UnknownEntry
from fencepost.base.token import FencingToken
from fencepost.outbox.state import operator_requests
from fencepost.outbox.state.cancelling import is_being_cancelled
from fencepost.outbox.state.codec import (
    CANCEL,
    REDRIVE,
    BeginCancel,
    Cancel,
    Discard,
    EndCancel,
    Many,
    Redrive,
    Resolve,
    encode,
)
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.level import FLOOR_LEVEL

from .archive_helpers import write
from .ended_helpers import at_level, attempt, restored
from .walk_helpers import RepairWalk


def contents(machine):
    """Commands are archived between entries, and one that leaves the archive to be amended gets a new finish time."""
    commands = {name: (*astuple(replace(each, finished_ns=0)), each.history) for name, each in machine.commands.items()}
    return commands, list(machine.index_queue.items()), machine.counts, machine.losses.by_number


@pytest.mark.slow
def test_one_entry_for_many_ids_equals_a_single_entry_for_each():
    changed_several = set()
    for seed in range(25):
        walk = RepairWalk(seed)
        walk.machine.level_raised(FLOOR_LEVEL, 0)
        for _ in range(12):
            for _ in range(25):
                walk.step(checked=False)
            if any(walk.machine.retention):
                break
            chance = walk.random
            token = FencingToken(1, walk.term - (chance.random() < 0.1))
            ids = chance.choices([*walk.machine.commands, "nobody"], k=20)
            for request in (
                Cancel("", token, chance.random() < 0.5, "wrong file"),
                Resolve("", chance.randint(0, 1), 0, None, b"done", "looked"),
                Discard("", "of no use"),
            ):
                joint, single = restored(walk.machine.snapshot()), restored(walk.machine.snapshot())
                entry = Entry(walk.index + 1, walk.term, EntryKind.OUTBOX, walk.time_ns + 1, b"")
                changed = joint.apply(replace(entry, data=encode(Many.of(request, ids))))
                expected = []
                for name in ids:
                    single.last_applied = walk.index  # The histories are equal only if all entries have one index.
                    expected += single.apply(replace(entry, data=encode(request._replace(operation_id=name))))
                check(joint)
                restored(joint.snapshot())  # This verifies the digest.
                assert [each.finished_ns for each in changed] == [each.finished_ns for each in expected], seed
                assert [each.operation_id for each in changed] == [each.operation_id for each in expected], seed
                assert contents(joint) == contents(single), seed
                if len(changed) > 1:
                    changed_several.add(type(request))
    assert changed_several == {Cancel, Resolve, Discard}


@pytest.mark.parametrize("count", [2, 30])
def test_cancelling_untouched_commands_together_gives_the_same_digest_as_the_plain_rule(count, monkeypatch):
    """Two commands stay in memory, and thirty go into the archive at once."""

    def cancelled():
        script = at_level(FLOOR_LEVEL)
        names = [script.submit(f"op{number}").operation_id for number in range(count + 1)]
        script.write(Many.of(Cancel("", script.token, False, "wrong file"), names[1:]))
        assert script.machine.archive.count == (count if count > 2 else 0)
        return script.machine.state_digest(), list(script.machine.snapshot())

    with monkeypatch.context() as patch:
        patch.setitem(operator_requests._SINGLE_RULES, CANCEL, None)
        together = cancelled()
    monkeypatch.setattr(operator_requests, "cancel_untouched", lambda *_: [])
    assert together == cancelled()


@pytest.mark.parametrize("waiting", ["", "d"])
@pytest.mark.parametrize("order", ["abc", "acb", "bac", "cba"])
def test_dead_letters_that_are_redriven_in_place_are_pending_in_log_order(order, waiting):
    script = at_level(FLOOR_LEVEL)
    for name in "abc" + waiting:
        script.submit(name)
    for name in "abc":
        attempt(script, name, AttemptVerdict.DEAD)
    write(script.machine, *[Redrive(name, "", in_place=True) for name in order])
    assert "".join(each.operation_id for each in script.machine.pending["ledger"].values()) == "abc" + waiting


def test_a_snapshot_in_progress_does_not_see_later_cancels():
    script = at_level(FLOOR_LEVEL)
    script.submit("a")
    earlier = script.machine.snapshot()
    script.write(Many.of(Cancel("", script.token, False, ""), ["a"]))
    assert restored(earlier).commands["a"].state == "committed"


def test_the_bytes_of_the_entries_never_change():
    assert encode(Many.of(Discard("", "x"), ["a", "b"])) == b"\x01\x15\x93\x09\xc4\x04\x92\xa0\xa1x\x92\xa1a\xa1b"
    assert encode(BeginCancel([2, 4], "x")) == b"\x01\x17\x92\x92\x02\x04\xa1x"
    assert encode(EndCancel(5)) == b"\x01\x18\x91\x05"


def test_an_entry_for_many_redrives_is_unknown():
    with pytest.raises(UnknownEntry):
        at_level(FLOOR_LEVEL).write(Many(REDRIVE, encode(Redrive("", ""))[2:], ["a"]))


def test_a_selection_covers_its_ranges_until_it_ends_and_survives_a_snapshot():
    script = at_level(FLOOR_LEVEL)
    a, _, c, d, _ = (script.submit(name).index for name in "abcde")
    attempt(script, "d", AttemptVerdict.DEAD)

    def selected():
        machine = restored(script.machine.snapshot())
        assert machine.state_digest() == script.machine.state_digest()
        return "".join(name for name, each in machine.commands.items() if is_being_cancelled(machine, each))

    script.write(BeginCancel([a, a + 1, c, d + 1], ""))
    begun_at = script.index
    assert selected() == "acd"
    script.write(Redrive("d", ""))
    script.write(EndCancel(begun_at - 1))
    assert selected() == "ac"
    script.write(EndCancel(begun_at))
    assert selected() == ""
