"""An id is refused after its command is forgotten, unless a setting allows its reuse."""

from uuid import uuid4

import pytest

from fencepost.base.levels import FORGOTTEN_IDS_LEVEL
from fencepost.base.operation_ids import new_operation_id
from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import SUSPENDED, Activation, Command, Retention, Tick, decode, encode
from fencepost.outbox.state.enqueued import default_id
from fencepost.outbox.state.forgotten_ids import DAY_NS, could_return
from fencepost.outbox.state.machine import Expired, OutboxMachine, SubmitResult
from fencepost.outbox.state.operation_id import FUTURE_NS_MAX
from fencepost.outbox.state.phrases import UNRECORDED
from fencepost.outbox.state.record import HistoryRow
from fencepost.outbox.state.related_ids import derived_id
from fencepost.outbox.state.retention import is_expired, prunable_below
from fencepost.outbox.state.reuse import reuse_of
from fencepost.outbox.state.state import ActivationRecord
from fencepost.outbox.state.uncertainty import IncarnationStart

from .archive_helpers import finish, write

HOUR_NS = DAY_NS // 24
NOON_NS = 20_000 * DAY_NS + 12 * HOUR_NS


def having(count, retention=Retention(HOUR_NS), level=FORGOTTEN_IDS_LEVEL):  # noqa: B008 - immutable
    """A machine whose commands have finished at noon, and their ids."""
    machine = OutboxMachine()
    machine.level_raised(level, 0)
    write(machine, retention, time_ns=NOON_NS)
    return finish(machine, count), list(machine.commands)


def wait_until(machine, time_ns):
    """Append the ticks that an idle leader would."""
    while 0 < machine.next_forgetting_ns() <= time_ns:
        write(machine, Tick(), time_ns=time_ns)


def submit(machine, names, **times):
    return write(machine, *[Command(name, "ledger", "credit", "", b"{}", **times) for name in names])


def restarted(machine):
    copy = OutboxMachine()
    copy.restore(iter(list(machine.snapshot())))
    return copy


@pytest.mark.parametrize("times", [{}, {"not_before_ns": 1}])
@pytest.mark.parametrize("count", [5, 600])
def test_forgotten_ids_are_refused_for_good(count, times):
    machine, names = having(count)
    wait_until(machine, NOON_NS + 3000 * DAY_NS)
    assert (len(machine.commands), machine.next_forgetting_ns()) == (0, 0)
    for each in (restarted(machine), machine):
        *old, new = submit(each, [*names, "new"], **times)
        assert old == [Expired(name) for name in names]
        assert type(new) is SubmitResult
        assert list(each.commands) == ["new"]


def test_ids_that_the_count_limit_removes_are_refused_too():
    machine, names = having(600, Retention(0, 100))
    wait_until(machine, NOON_NS + HOUR_NS)
    assert [is_expired(machine, name) for name in names] == [True] * 500 + [False] * 100


def test_node_that_restarts_while_it_forgets_has_the_same_state():
    machine, _ = having(600)
    other = restarted(machine)
    while machine.commands:
        for each in (machine, other):
            write(each, Tick(), time_ns=NOON_NS + 2 * HOUR_NS)
        other = restarted(other)
        assert (other.state_hash(), other.state_digest()) == (machine.state_hash(), machine.state_digest())
    assert machine.forgotten_ids.count == 600
    assert machine.forgotten_ids.volumes


def test_older_level_keeps_no_ids_so_that_it_agrees_with_older_nodes():
    machine, names = having(5, level=FORGOTTEN_IDS_LEVEL - 1)
    wait_until(machine, NOON_NS + DAY_NS)
    assert {type(each) for each in submit(machine, names)} == {SubmitResult}
    assert encode(Retention(5, 6))[2:] == b"\x92\x05\x06"
    assert decode(encode(Retention(5, 6, 7))) == (5, 6, 7)


@pytest.mark.parametrize(
    ("name", "needs_hash"),
    [
        ("order-1", True),
        (str(uuid4()), True),
        ("entry-1-2-3", True),
        (new_operation_id(NOON_NS + 2 * FUTURE_NS_MAX), True),
        (new_operation_id(NOON_NS)[:19] + "0000-000000000000", True),
        (new_operation_id(NOON_NS) + "~r1", True),
        (new_operation_id(NOON_NS), False),
        (default_id(1, NOON_NS, 0), False),
        (derived_id("a"), False),
        ("on-end-" + "0" * 32, False),
        (f"proposal-1-{NOON_NS:x}-0", False),
    ],
    ids=range(11),
)
def test_only_ids_that_could_return_unnoticed_need_a_hash(name, needs_hash):
    assert could_return(name, NOON_NS) is needs_hash


@pytest.mark.parametrize("after_ns", [1, HOUR_NS])
def test_id_can_be_reused_as_soon_as_it_is_forgotten_if_the_setting_is_within_the_retention(after_ns):
    machine, names = having(100, Retention(HOUR_NS, 0, after_ns))
    wait_until(machine, NOON_NS + HOUR_NS + 1000)
    assert (machine.forgotten_ids.count, machine.next_forgetting_ns()) == (0, 0)
    assert {type(each) for each in submit(machine, names)} == {SubmitResult}


def test_id_is_refused_until_the_stated_age_and_free_within_a_day_after_it():
    machine, names = having(100, Retention(HOUR_NS, 0, 10 * DAY_NS))
    write(machine, Tick(), time_ns=NOON_NS + 5 * DAY_NS)
    later = set(finish(machine, 100).commands) - set(names)
    wait_until(machine, NOON_NS + 10 * DAY_NS)
    assert all(is_expired(machine, name) for name in [*names, *later])
    wait_until(machine, NOON_NS + 11 * DAY_NS)
    machine = restarted(machine)
    assert {name for name in [*names, *later] if is_expired(machine, name)} == later
    wait_until(machine, NOON_NS + 16 * DAY_NS)
    assert (machine.forgotten_ids.count, machine.forgotten_ids.volumes, machine.next_forgetting_ns()) == (0, [], 0)


def test_setting_frees_ids_that_were_kept_before_it_and_its_removal_keeps_new_ones():
    machine, names = having(100)
    wait_until(machine, NOON_NS + 2 * HOUR_NS)
    write(machine, Retention(SUSPENDED, 0, 1))
    assert is_expired(machine, names[0]), "nothing expires by age while the clocks disagree"
    later = list(finish(machine, 5).commands)
    write(machine, Retention(100 * DAY_NS, 0, 1), time_ns=NOON_NS + 50 * DAY_NS)
    assert not is_expired(machine, names[0])
    write(machine, Retention(HOUR_NS))
    assert all(is_expired(machine, name) for name in later)


def test_ledgers_keep_what_the_count_limit_forgets_for_as_long_as_a_backup_may_bring_it_back():
    machine, _ = having(100, Retention(30 * DAY_NS, 10))
    last_indexes = []
    for day in range(1, 20):
        last_indexes.append(machine.last_applied)
        wait_until(machine, NOON_NS + day * DAY_NS)
        machine = finish(restarted(machine), 100)
        below = prunable_below(machine, machine.remembers_from())
        assert below <= (last_indexes[-8] if day > 7 else 0)
        assert below >= (last_indexes[-15] - 20 if day > 14 else 0)
    write(machine, Retention(7 * DAY_NS, 10))
    assert prunable_below(machine, machine.remembers_from()) == machine.lowest_remembered


@pytest.mark.parametrize(
    ("retention", "days"),
    [(Retention(HOUR_NS, 0, 1), 1), (Retention(3 * DAY_NS, 0, 1), 3), (Retention(HOUR_NS, 0, 9 * DAY_NS), 9),
     (Retention(0, 10, 1), 7)],
)  # fmt: skip
def test_ledger_keeps_records_from_before_a_restore_for_as_long_as_clients_may_resubmit(retention, days):
    machine, _ = having(0, retention)
    submit(machine, ["nightly", unique := derived_id("a")])
    command = machine.commands["nightly"]
    old = IncarnationStart(2, 1, command.submitted_ns - 100 * DAY_NS)
    assert reuse_of(machine, command, old) == (2, 2, command.index)  # The cluster has been held for all that time.
    release = Activation("ledger", FencingToken(2, 1), "n1", "fenced")
    machine.activations.append(ActivationRecord(1, command.submitted_ns - days * DAY_NS, release, 0, 0))
    assert reuse_of(machine, command, old) == (2, 2, command.index)
    machine.activations[-1] = ActivationRecord(1, command.submitted_ns - days * DAY_NS - 1, release, 0, 0)
    assert reuse_of(machine, command, old) == (0, 2, command.index)
    assert reuse_of(machine, machine.commands[unique], old) is None
    command.rows = [HistoryRow(command.index, 0, "committed", 0, None, UNRECORDED)]
    assert reuse_of(machine, command, old) == (2, 2, command.index)
    write(machine, retention._replace(reuse_after_ns=0))
    assert reuse_of(machine, command, old) is None
