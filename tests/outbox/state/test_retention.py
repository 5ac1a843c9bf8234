"""Which commands are forgotten and when, and the answer to a resubmission of a forgotten id."""

from uuid import UUID

import pytest

from fencepost.outbox.state.codec import Command, Redrive, Retention, Tick
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import Expired, OutboxMachine, SubmitResult
from fencepost.outbox.state.operation_id import FUTURE_NS_MAX, time_in_id_ns
from fencepost.outbox.state.retention import COUNT_AGE_NS, FORGOTTEN_AT_ONCE, is_expired
from fencepost.outbox.state.transitions import AttemptVerdict

from .script import RESOURCE, SECOND_NS, Script

HOUR_NS = 3600 * SECOND_NS
MILLISECOND_NS = 1_000_000


def id_made_at(time_ns: int, number: int = 0) -> str:
    """Return a UUIDv7 with the timestamp ``time_ns``."""
    return str(UUID(int=(time_ns // MILLISECOND_NS) << 80 | 7 << 76 | 2 << 62 | number))


@pytest.fixture
def script() -> Script:
    script = Script()
    script.time_ns = 1_000_000 * SECOND_NS
    script.activate(1)
    script.write(Retention(HOUR_NS, 0))
    return script


def done(script: Script, name: str) -> None:
    script.succeed(script.submit(name), 1)


def test_time_is_read_only_from_a_uuid7() -> None:
    assert time_in_id_ns(id_made_at(1_234_567 * MILLISECOND_NS)) == 1_234_567 * MILLISECOND_NS
    assert time_in_id_ns("order-1001") == 0
    assert time_in_id_ns("0193a2b4-c5d6-4e1f-8a2b-3c4d5e6f7a8b") == 0
    assert time_in_id_ns("0193a2b4-c5dx-7e1f-8a2b-3c4d5e6f7a8b") == 0


def test_finished_command_is_forgotten_exactly_after_its_retention(script: Script) -> None:
    done(script, "a")
    ended_ns = script.time_ns
    script.time_ns = ended_ns + HOUR_NS - 2
    script.write(Tick())
    assert "a" in script.machine.commands
    assert script.machine.next_forgetting_ns() == ended_ns + HOUR_NS
    script.write(Tick())
    assert "a" not in script.machine.commands
    assert script.machine.forgotten == 1
    assert script.machine.next_forgetting_ns() == 0


@pytest.mark.parametrize(("level", "refused"), [(2, True), (3, False)])
def test_id_that_only_resembles_a_uuid7_is_not_refused_as_expired_at_newer_feature_levels(
    script: Script, level: int, refused: bool
) -> None:
    script.machine.level_raised(level, 0)
    done(script, forgotten := id_made_at(script.time_ns))
    script.time_ns += 2 * HOUR_NS
    script.write(Tick())
    assert is_expired(script.machine, forgotten)
    assert is_expired(script.machine, "00000000-1234-7abc-3def-0123456789ab") is refused


@pytest.mark.scenario("S33")
def test_unfinished_commands_and_dead_letters_are_never_forgotten(script: Script) -> None:
    script.submit("open")
    waits, doubtful, dead = (script.submit(name) for name in ("waits", "doubtful", "dead"))
    script.dispatch((waits, 1), (doubtful, 1), (dead, 1))
    script.outcome(waits, 1, AttemptVerdict.RETRY, error="503", next_try_ns=99)
    script.outcome(doubtful, 1, AttemptVerdict.IN_DOUBT, error="no answer")
    script.outcome(dead, 1, AttemptVerdict.DEAD, error="503")
    script.write(Retention(1, 1))
    for _ in range(3):
        script.time_ns += 1000 * HOUR_NS
        script.write(Tick())
    assert list(script.machine.commands) == ["open", "waits", "doubtful", "dead"]
    script.write(Redrive("dead", ""))
    script.succeed(dead, 2)
    script.time_ns += HOUR_NS
    script.write(Tick())
    assert "dead" not in script.machine.commands


def test_limit_on_remembered_commands_never_forgets_commands_below_a_minimum_age(script: Script) -> None:
    script.write(Retention(0, 3))
    for number in range(5):
        done(script, f"op{number}")
    assert len(script.machine.commands) == 5
    script.time_ns += COUNT_AGE_NS
    script.write(Tick())
    assert list(script.machine.commands) == ["op2", "op3", "op4"]


@pytest.mark.scenario("S33")
def test_resources_may_prune_only_below_the_index_of_the_oldest_remembered_command(script: Script) -> None:
    machine = script.machine
    done(script, "a")
    kept = script.submit("kept")
    done(script, "b")
    assert machine.remembers_from() == 0, "nothing is forgotten yet"
    script.time_ns += HOUR_NS
    script.write(Tick())
    assert (machine.forgotten, machine.remembers_from()) == (2, kept.index)
    script.succeed(kept, 1)
    script.time_ns += HOUR_NS
    script.write(Tick())
    assert machine.remembers_from() == machine.last_applied + 1
    last = script.submit("last")
    assert machine.remembers_from() == last.index
    again = OutboxMachine()
    again.restore(machine.snapshot())
    assert again.remembers_from() == last.index
    script.write(Retention(0, 0))
    assert machine.remembers_from() == 0, "whoever wants everything remembered wants the rows kept too"


def test_without_settings_nothing_is_forgotten(script: Script) -> None:
    script.write(Retention())
    done(script, "a")
    script.time_ns += 100_000 * HOUR_NS
    script.write(Tick())
    assert "a" in script.machine.commands
    assert script.machine.next_forgetting_ns() == 0


@pytest.mark.scenario("S33")
def test_forgotten_uuid7_is_refused_and_a_newer_one_is_accepted(script: Script) -> None:
    old, other = id_made_at(script.time_ns), id_made_at(script.time_ns - HOUR_NS, 7)
    done(script, old)
    younger = id_made_at(script.time_ns + SECOND_NS, 3)
    script.time_ns += 2 * HOUR_NS
    script.write(Tick())
    for expired in (old, other):
        assert script.write(Command(expired, RESOURCE, "credit", "", b"{}")) == Expired(expired)
        assert expired not in script.machine.commands
    result = script.write(Command(younger, RESOURCE, "credit", "", b"{}"))
    assert isinstance(result, SubmitResult)


def test_id_from_the_far_future_does_not_expire_other_ids(script: Script) -> None:
    done(script, id_made_at(script.time_ns + 2 * FUTURE_NS_MAX))
    script.time_ns += 2 * HOUR_NS
    script.write(Tick())
    assert script.machine.forgotten == 1
    result = script.write(Command(id_made_at(script.time_ns), RESOURCE, "credit", "", b"{}"))
    assert isinstance(result, SubmitResult)


@pytest.mark.parametrize("others", [0, 20], ids=["resident", "archived"])
@pytest.mark.parametrize(("level", "refused"), [(3, False), (4, True)])
def test_forgotten_id_that_holds_the_due_time_of_its_command_is_refused(script, others, level, refused):
    script.machine.level_raised(level, 0)
    due_ns = script.time_ns + 24 * HOUR_NS
    row = Command(id_made_at(due_ns), RESOURCE, "credit", "", b"{}", due_ns)
    command = script.write(row).record
    script.time_ns = due_ns
    script.succeed(command, 1)
    for number in range(others):
        done(script, f"op{number}")
    assert bool(script.machine.archive.count) is bool(others)
    script.time_ns += 2 * HOUR_NS
    script.write(Tick())
    assert (type(script.write(row)) is Expired) is refused
    assert not is_expired(script.machine, id_made_at(due_ns + SECOND_NS))


@pytest.mark.slow
def test_one_entry_forgets_a_bounded_number_of_commands(script: Script) -> None:
    for number in range(FORGOTTEN_AT_ONCE + 40):
        done(script, f"op{number}")
    together = [script.submit(f"t{number}") for number in range(5)]
    script.dispatch(*[(each, 1) for each in together])
    script.time_ns += 2 * HOUR_NS
    script.write(Tick())
    assert script.machine.forgotten == FORGOTTEN_AT_ONCE
    script.write(Tick())
    assert script.machine.forgotten == FORGOTTEN_AT_ONCE + 40


@pytest.mark.scenario("S33")
def test_restored_machine_forgets_at_the_same_entry(script: Script) -> None:
    for number in range(10):
        done(script, id_made_at(script.time_ns, number))
        script.time_ns += 10 * SECOND_NS
    script.time_ns += HOUR_NS - 50 * SECOND_NS
    script.write(Tick())
    assert 0 < script.machine.forgotten < 10
    restored = OutboxMachine()
    restored.restore(script.machine.snapshot())
    check(restored)
    script.time_ns += 20 * SECOND_NS
    script.write(Tick())
    restored.apply(script.entries[-1])
    assert restored.state_hash() == script.machine.state_hash()
    assert restored.state_digest() == script.machine.state_digest()
    assert restored.forgotten == script.machine.forgotten


@pytest.mark.scenario("S19")
def test_snapshot_holds_exactly_the_commands_remembered_at_capture(script: Script) -> None:
    done(script, "gone")
    script.time_ns += HOUR_NS
    script.write(Tick())
    done(script, "a")
    done(script, "b")
    expected, chunks = list(script.machine.snapshot()), script.machine.snapshot()
    script.time_ns += 2 * HOUR_NS
    script.write(Tick())
    assert not script.machine.commands
    assert list(chunks) == expected
    restored = OutboxMachine()
    restored.restore(expected)
    assert list(restored.commands) == ["a", "b"]


def test_snapshot_in_progress_keeps_commands_that_are_forgotten_while_it_is_read(script: Script) -> None:
    for number in range(20):
        done(script, f"op{number}")
    expected, chunks = list(script.machine.snapshot()), script.machine.snapshot()
    script.time_ns += 2 * HOUR_NS
    script.write(Tick())
    assert script.machine.in_order == []
    assert list(chunks) == expected


def test_index_up_to_which_all_commands_are_finished_stops_before_the_first_unfinished_command(script: Script) -> None:
    assert script.machine.done_watermark == script.index
    first = script.submit("a")
    done(script, "b")
    assert script.machine.done_watermark == first.index - 1
    script.succeed(first, 1)
    assert script.machine.done_watermark == script.index


@pytest.mark.parametrize(("window_ns", "refused"), [(2 * FUTURE_NS_MAX, False), (FUTURE_NS_MAX // 2, True)])
def test_too_short_retention_lets_one_fast_client_clock_get_other_new_ids_refused_as_expired(
    script: Script, window_ns: int, refused: bool
) -> None:
    """A fast client clock is the reason why ``outbox.retention`` must be at least twice the allowed clock skew."""
    script.write(Retention(window_ns))
    ahead = script.submit(id_made_at(script.time_ns + FUTURE_NS_MAX - SECOND_NS))
    script.succeed(ahead, 1)
    script.time_ns += window_ns + SECOND_NS
    script.write(Tick())
    assert script.machine.forgotten == 1
    result = script.write(Command(id_made_at(script.time_ns), RESOURCE, "credit", "", b"{}"))
    assert (type(result) is Expired) is refused
