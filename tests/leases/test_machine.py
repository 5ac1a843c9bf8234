"""The parts of coordination without I/O: the state machine, its snapshot, tokens and the timetable of deadlines."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fencepost import FencingToken, ScopeToken
from fencepost.base.errors import StorageCorrupt, StorageFormatUnknown, UnknownEntry
from fencepost.leases.state.codec import Checkpoint, Expire, Grant, Resign, Revoke, encode
from fencepost.leases.state.machine import CoordinationMachine
from fencepost.leases.state.state import State
from fencepost.leases.state.timetable import NEVER, Timetable
from fencepost.raft.core.entry import Entry, EntryKind


def grant(key, scope="s"):
    return Grant(1, key, scope, 1000, "holder", True)


def applied(*changes, machine=None):
    machine = machine or CoordinationMachine()
    for change in changes:
        machine.apply(Entry(machine.last_index + 1, 1, EntryKind.COORDINATION, 0, encode(change)))
    return machine


@pytest.mark.requirement(18, 35, 36)
def test_token_is_the_incarnation_and_log_index_of_the_grant():
    state = applied(grant(b"a"), grant(b"b"), grant(b"c"), grant(b"d"), Revoke(1, b"b"), Revoke(2, b"a")).state
    assert {key: lease.token for key, lease in state.leases.items()} == {b"c": "2.6", b"d": ""}


@pytest.mark.parametrize(
    "late",
    [
        grant(b"a"),
        grant(b"b"),
        Expire(1, b"a", created=1, term=1),
        Expire(1, b"a", created=3, term=0),
        Resign(1, b"a", "1.1"),
        Checkpoint(1, b"a", "1.1", 9, b"former holder"),
        Checkpoint(1, b"a", "1.3", 1, b"overtaken"),
        Checkpoint(1, b"b", "", 9, b"waiter"),
    ],
    ids=repr,
)
def test_a_repeated_or_outdated_entry_changes_nothing(late):
    log = grant(b"a"), Revoke(1, b"a"), grant(b"a"), grant(b"b"), grant(b"c"), Checkpoint(1, b"a", "1.3", 2, b"x")
    assert vars(applied(*log, late).state) == vars(applied(*log).state)


def test_an_unused_scope_leaves_nothing_behind():
    saves = Checkpoint(1, b"a", "1.1", 1, b"x"), Checkpoint(1, b"a", "1.1", 2, b"")
    assert vars(applied(grant(b"a"), grant(b"b"), *saves, Revoke(1, b"a"), Expire(1, b"b", 2, 1)).state) == vars(
        State()
    )


KEYS, TOKENS = st.sampled_from([b"a", b"b", b"c", b"d"]), st.sampled_from(["1.1", "1.2", "1.3"])
CHANGES = st.lists(
    st.builds(grant, KEYS, st.sampled_from("st"))
    | st.builds(Revoke, st.just(1), KEYS)
    | st.builds(Resign, st.just(1), KEYS, TOKENS)
    | st.builds(Checkpoint, st.just(1), KEYS, TOKENS, st.integers(1, 3), st.binary(max_size=2)),
    min_size=4,
)


@settings(max_examples=25)
@given(CHANGES, CHANGES)
def test_snapshot_holds_the_state_at_the_time_of_its_capture(before, after):
    machine = applied(*before)
    chunks = machine.snapshot()
    applied(*after, machine=machine)
    assert vars(State.load(chunks)) == vars(applied(*before).state)


def test_damaged_and_newer_data_is_refused():
    head, *chunks = applied(*(grant(b"%d" % number) for number in range(300))).snapshot()
    assert State.load([head, *chunks]).waiters == 299
    for damaged in ([], [head, chunks[0]], [head, chunks[0][:-1]]):
        with pytest.raises(StorageCorrupt):
            State.load(damaged)
    with pytest.raises(StorageFormatUnknown):
        State.load([b"\x02"])
    with pytest.raises(UnknownEntry):
        applied([6, 1, b"a"])


@pytest.mark.requirement(5)
def test_tokens_are_comparable_only_within_a_scope():
    token = ScopeToken.parse("c", "s", "1.10")
    assert ScopeToken("c", "s", 1, 9) < token < ScopeToken("c", "s", 2, 1)
    for other in (ScopeToken("c", "t", 1, 10), ScopeToken("d", "s", 1, 10), FencingToken(1, 10)):
        assert token != other
        with pytest.raises(TypeError):
            sorted([token, other])
    for text in ("", "1", "1.2.3", "1.-2", "1.²", f"1.{1 << 63}"):
        with pytest.raises(ValueError, match="not a token"):
            ScopeToken.parse("c", "s", text)


def test_timetable_of_deadlines_yields_each_key_once_and_never_before_its_deadline():
    table = Timetable(10)
    for key, at_ns in (("moved", 5), ("a", 11), ("removed", 12), ("moved", 25)):
        table.set(key, at_ns)
    table.discard("removed")
    assert [table.take_due(*each) for each in ((10, 9), (30, 1), (30, 9))] == [[], ["a"], ["moved"]]
    assert table.next_ns == NEVER
