"""An id is recognised for its stated time at any rate, and not much longer."""

import random

import msgspec
import pytest

from fencepost import ProposalRejected, ProposalRetention
from fencepost.api.proposals.envelope import Resent, Status, encode_envelope
from fencepost.base.operation_ids import new_operation_id
from fencepost.machines.applying.applier import Orders
from fencepost.machines.applying.dedupe import Ids, Remembered
from fencepost.machines.applying.snapshot_head import write_head
from fencepost.raft.core import id_index
from fencepost.raft.node.apply.verdicts import Abandoned

from ..embedded.support import Add, Counters
from .applying import COMMANDS, S, embedded, proposal, say

FEW = ProposalRetention(ids=2, seconds=100)
NOON = 1_800_000_000 * S


class Picky(Counters):
    def apply(self, index: int, term: int, command: Add) -> int:
        if command.by < 0:
            raise ProposalRejected("too little")
        return super().apply(index, term, command)


def newest(snapshot=None):
    machine = embedded(Picky())
    machine.orders = Orders(rules=4)
    if snapshot is not None:
        machine.restore(snapshot)
    return machine


@pytest.mark.parametrize("seed", range(4))
def test_every_answer_is_that_of_a_table_of_all_ids(seed):
    chance, machine, twin, now, newest_ns = random.Random(seed), newest(), newest(), NOON, 0
    first: dict[str, tuple[int, int]] = {}
    for index in range(1, 800):
        now += chance.choice((0, 1, S // 3, 2 * S)) + 150 * S * (chance.random() < 0.003)
        name, by = str(chance.randrange(150)), chance.choice((-1, 1, 1, 2))
        told = say(machine, index, data := proposal("a", by, name, FEW), now)
        assert say(twin, index, data, now) == told
        first_by, first_ns = first.get(name, (0, 0))
        if told.index == index:
            assert newest_ns - first_ns > 100 * S or name not in first
            first[name], newest_ns = (by, now), now
        else:
            assert newest_ns - first_ns <= 101 * S
            applied = (Status.APPLIED, Status.RESULT_LOST)
            assert told.status in ((Status.REUSED,) if by != first_by else (Status.REJECTED,) if by < 0 else applied)
        if chance.random() < 0.05:
            twin = newest(list(twin.snapshot()))
            assert (list(twin.snapshot()), twin.state_digest()) == (list(machine.snapshot()), machine.state_digest())


@pytest.mark.parametrize(("error", "status"), [("KeyError", Status.ABANDONED), ("", Status.INVALID)])
def test_a_proposal_that_was_left_out_is_never_told_that_it_was_applied(error, status):
    machine = newest()
    machine.orders = Orders(rules=4, abandoned={1: Abandoned(index=1, error=error)})
    for index in range(1, 5):
        say(machine, index, proposal("a", 1, str(index), FEW))
    assert machine.ids.find("1") is None
    assert say(machine, 5, proposal("a", 1, "1", FEW)).status == status


def test_a_uuid7_and_a_resent_proposal_are_refused_only_once_ids_have_expired():
    def resent(name, after_index):
        return encode_envelope(Resent(name, FEW, COMMANDS.encode(Add("a", 1)), after_index))

    machine, (used, late, too_late) = newest(), (new_operation_id(NOON - S) for _ in range(3))
    for index, name in enumerate((used, "b", "c", "d"), 1):
        say(machine, index, proposal("a", 1, name, FEW), NOON)
    assert say(machine, 5, proposal("a", 1, used, FEW), NOON).status == Status.RESULT_LOST
    assert say(machine, 6, proposal("a", 1, late, FEW), NOON + 50 * S).status == Status.APPLIED
    assert say(machine, 7, resent("e", 0), NOON + 50 * S).status == Status.APPLIED
    say(machine, 8, proposal("a", 1, "f", FEW), NOON + 102 * S)
    for index, data in enumerate((proposal("a", 1, used, FEW), proposal("a", 1, too_late, FEW), resent("d", 3)), 9):
        assert say(machine, index, data, NOON + 102 * S).status == Status.EXPIRED
    assert say(machine, 12, resent("g", 4), NOON + 102 * S).status == Status.APPLIED


@pytest.mark.slow
def test_the_space_of_a_peak_is_given_back_under_a_light_load(monkeypatch):
    monkeypatch.setattr(id_index, "SHARD_IDS_MAX", 2048)
    ids, retention = Ids(), ProposalRetention(ids=1, seconds=1000)
    for index in range(40_000):
        ids.remember(Remembered(str(index), b"", index, 1, NOON, 0, b"", ""), retention, 4)
    for second in range(1, 2001):
        index += 1
        ids.remember(Remembered(str(index), b"", index, 1, NOON + second * S, 0, b"", ""), retention, 4)
        for _ in range(2 * (second > 1000)):
            index += 1
            ids.remember(Remembered(str(index), b"", index, 1, NOON + second * S, 0, b"", ""), retention, 4)
    assert ids.dropped.count < 11_000


def test_the_stored_form_of_both_indexes():
    ids = Ids()
    for index in (1, 2):
        ids.remember(Remembered(str(index), b"", index, 1, 7 * S, 5, b"", ""), ProposalRetention(ids=1), 4)
    head, _, dropped, commands = write_head(0, ids, 1).body
    assert head[:4] == b"fpm\x04"
    spans, indexes = [[93, 1, 1, 7 * S]], [[0, 2 * 10**15, 1], [0, 3 * 10**15, 1]]
    assert msgspec.msgpack.decode(head[4:]) == [0, 0, 3, 1, None, None, None, 0, spans, indexes]
    value = 93 << 30 | 1 << 28 | 0x3DCEFB7
    hashed = id_index.hash_of(b"1").to_bytes(8, "little")
    assert msgspec.msgpack.decode(dropped) == [0, 64, None, hashed + value.to_bytes(8, "little")]
    assert msgspec.msgpack.decode(commands) == [0, 64, None, b""]


def test_an_expired_uuid7_from_a_clock_that_was_ahead_is_not_applied_again():
    machine, early = newest(), new_operation_id(NOON + 30 * S)
    for index, name in enumerate((early, "b", "c", "d"), 1):
        say(machine, index, proposal("a", 1, name, FEW), NOON)
    say(machine, 5, proposal("a", 1, "e", FEW), NOON + 102 * S)
    assert say(machine, 6, proposal("a", 1, early, FEW), NOON + 102 * S).status == Status.EXPIRED
