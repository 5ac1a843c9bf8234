"""Replacing a command that has had no effect."""

import uuid

import pytest

from fencepost.base.errors import CommandInvalid
from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import (
    Activation,
    Cancel,
    Command,
    Definitions,
    Discard,
    Losses,
    Redo,
    Redrive,
    Replace,
    Retention,
    Tick,
    encode,
    with_receipt,
)
from fencepost.outbox.state.loss_table import LossStatus, Lost
from fencepost.outbox.state.on_end import OnEnd
from fencepost.outbox.state.phrases import KEY_REUSED, STORED_ANSWER
from fencepost.outbox.state.receipt import RECEIPT_BYTES
from fencepost.outbox.state.related_ids import replacement_id
from fencepost.outbox.state.replacement import (
    NotReplaced,
    Replaced,
    decode_replace,
    generations_of,
    may_have_been_replaced,
)
from fencepost.outbox.state.revival import replaced_by
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.outbox.state.uncertainty import IncarnationStart
from fencepost.raft.core.entry import Entry, EntryKind

from .ended_helpers import archive, at_level, attempt, restored
from .script import RESOURCE, SECOND_NS


def replacing(name, payload=b'{"fixed":1}', *, stopped=False, effect="credit", incarnation=1):
    return Replace(encode(Command(replacement_id(name), RESOURCE, effect, "", payload)), name, stopped, incarnation)


@pytest.mark.parametrize("archived", [False, True])
@pytest.mark.parametrize("error", ["HTTP 422", "HTTP 402" + STORED_ANSWER])
@pytest.mark.parametrize("verdict", [AttemptVerdict.FAILED, AttemptVerdict.DEAD])
def test_a_replaced_command_names_its_replacement_and_never_runs_again(verdict, error, archived):
    script = at_level(8)
    machine = script.machine
    attempt(script, "a", verdict, error)
    if archived and verdict is AttemptVerdict.FAILED:
        archive(script, "a")
    assert type(script.amend(replacing("a"))) is Replaced
    original, new = machine.commands["a"], machine.commands["a~r1"]
    assert (original.state, original.error, replaced_by(original)) == ("failed", f"{error} (replaced by a~r1)", "a~r1")
    assert (new.state, new.payload, new.index) == ("committed", b'{"fixed":1}', script.index)
    assert script.write(Redrive("a", "")) == []
    script.write(Cancel("a", script.token, False, ""))
    assert replaced_by(machine.commands["a"]) == "a~r1"
    copy = restored(machine.snapshot())
    assert (copy.state_digest(), copy.state_hash()) == (machine.state_digest(), machine.state_hash())


def test_a_second_request_is_a_replay_or_a_conflict():
    script = at_level(8)
    attempt(script, "a", AttemptVerdict.FAILED)
    script.amend(replacing("a"))
    assert script.write(replacing("a"))[1:] == (True, False)
    assert script.write(replacing("a", b"2"))[1:] == (False, True)
    assert len(script.machine.commands) == 2


def unanswered_then_dead(script):
    attempt(script, "a", AttemptVerdict.UNANSWERED)
    attempt(script, "a", AttemptVerdict.DEAD)


def redriven(script):
    attempt(script, "a", AttemptVerdict.FAILED)
    script.write(Redrive("a", ""))


def reused_then_forbidden(script):
    attempt(script, "a", AttemptVerdict.FAILED, KEY_REUSED)
    script.write(Redrive("a", ""))
    attempt(script, "a", AttemptVerdict.FAILED, "HTTP 403")


def redone(script):
    attempt(script, "a", AttemptVerdict.SUCCEEDED)
    script.amend(Losses(Lost.EFFECT, RESOURCE, LossStatus.OPEN, ["a"]))
    script.amend(Redo("a", "ada", ""))
    attempt(script, "a", AttemptVerdict.FAILED)
    script.amend(Losses(Lost.EFFECT, RESOURCE, LossStatus.FOUND, ["a"]))


@pytest.mark.parametrize(
    ("prepare", "why"),
    [
        (lambda script: None, "not known"),
        (lambda script: script.submit("a"), "not finished"),
        (lambda script: script.dispatch((script.submit("a"), 1)), "not finished"),
        (lambda script: attempt(script, "a", AttemptVerdict.RETRY), "not finished"),
        (lambda script: attempt(script, "a", AttemptVerdict.SUCCEEDED), "has succeeded"),
        (lambda script: attempt(script, "a", AttemptVerdict.IN_DOUBT), "in doubt"),
        (lambda script: attempt(script, "a", AttemptVerdict.FAILED, f"HTTP 422: {KEY_REUSED}"), "another command"),
        (lambda script: attempt(script, "a", AttemptVerdict.FAILED, "OPERATION_ID_REUSED: x"), "another command"),
        (lambda script: attempt(script, "a", AttemptVerdict.FAILED, "LANE_SUPERSEDED: x"), "another command"),
        (lambda script: script.submit("a", resource="other"), "another resource"),
        (unanswered_then_dead, "may have been applied"),
        (reused_then_forbidden, "another command"),
        (redriven, "not finished"),
        (redone, "had succeeded"),
    ],
)
def test_a_command_that_may_have_an_effect_is_never_replaced(prepare, why):
    script = at_level(8)
    prepare(script)
    result = script.write(replacing("a", stopped=True))
    assert type(result) is NotReplaced
    assert why in result.why
    assert "a~r1" not in script.machine.commands


def test_a_command_from_a_source_is_not_replaced():
    script = at_level(8)
    data = with_receipt(encode(Command("a", RESOURCE, "credit", "", b"{}")), bytes(RECEIPT_BYTES), 1000)
    script.index += 1
    script.machine.apply(Entry(script.index, script.term, EntryKind.OUTBOX, script.time_ns, data))
    attempt(script, "a", AttemptVerdict.FAILED)
    assert script.write(replacing("a")).why == "it was not submitted by a client"


def test_a_lost_replacement_is_assumed_for_one_retention_after_a_restore():
    machine = at_level(9).machine
    machine.retention = Retention(100, 0)
    cases = (2, 105), (2, 106), (1, 5), (1 << 32, 5)
    answers = [may_have_been_replaced(machine, "a", IncarnationStart(number, 1, 5), now) for number, now in cases]
    assert answers == [True, False, False, False]


def test_a_failure_from_before_a_restore_is_not_replaced():
    script = at_level(8)
    attempt(script, "a", AttemptVerdict.FAILED)
    script.term = 2
    script.write(Activation(RESOURCE, FencingToken(2, 2), "n1", "keyed"))
    assert "before a restore" in script.write(replacing("a", incarnation=2)).why


@pytest.mark.parametrize("how", ["cancelled", "discarded", "cancelled too late"])
def test_what_an_operator_has_stopped_is_replaced_only_on_request(how):
    script = at_level(8)
    script.submit("a")
    if how != "cancelled":
        attempt(script, "a", AttemptVerdict.DEAD if how == "discarded" else AttemptVerdict.FAILED)
    script.amend(Discard("a", "paid by hand") if how == "discarded" else Cancel("a", script.token, False, ""))
    assert "an operator" in script.write(replacing("a")).why
    assert type(script.amend(replacing("a", stopped=True))) is Replaced
    assert replaced_by(script.machine.commands["a"]) == "a~r1"


def test_a_replaced_dead_letter_reports_its_failure():
    script = at_level(8)
    script.write(Definitions(1, [(RESOURCE, "credit", OnEnd("shop", "settle", ("failed",)))]))
    attempt(script, "a", AttemptVerdict.DEAD)
    script.write(replacing("a"))
    assert [(each.state, each.error) for each in script.machine.index_queue.values()] == [
        ("failed", "HTTP 404 (replaced by a~r1)")
    ]


def test_a_replacement_is_found_after_its_original_is_forgotten():
    script = at_level(8)
    attempt(script, "a", AttemptVerdict.FAILED)
    script.amend(replacing("a"))
    script.write(Retention(SECOND_NS))
    script.time_ns += 2 * SECOND_NS
    script.write(Tick())
    assert "a" not in script.machine.commands
    assert [each.operation_id for each in generations_of(script.machine, "a")] == ["a~r1"]


@pytest.mark.parametrize("archived", [False, True])
def test_the_retention_of_an_original_starts_again_when_it_is_replaced(archived):
    script = at_level(8)
    for name in "ab":
        attempt(script, name, AttemptVerdict.FAILED)
    if archived:
        archive(script, "b")
    script.write(Retention(10 * SECOND_NS))
    script.time_ns += 9 * SECOND_NS
    script.amend(replacing("a"))
    script.time_ns += 9 * SECOND_NS
    script.write(Tick())
    assert ("a" in script.machine.commands, "b" in script.machine.commands) == (True, False)


def test_a_derived_id_that_looks_expired_changes_nothing():
    script, name = at_level(8), "01012027-0001-7001-8001-000000001"
    attempt(script, name, AttemptVerdict.FAILED)
    script.machine.forgotten_ids_ns = 1 << 61
    assert script.write(replacing(name)) == (f"{name}~r1",)
    assert not replaced_by(script.machine.commands[name])


def test_the_id_of_a_replacement():
    assert [replacement_id(each) for each in ("a", "a~r1", "a~r9", "a~r0", "~r1", "x" * 254)] == [
        *("a~r1", "a~r2", "a~r10", "a~r0~r1", "~r1~r1", ""),
    ]
    derived = replacement_id("0194f3a2-7c00-7000-8000-000000000001")
    assert derived == "8a6d56c1-317f-4d23-88bd-05819eb34cd7"
    assert (uuid.UUID(derived).version, uuid.UUID(derived).variant) == (4, uuid.RFC_4122)


@pytest.mark.parametrize("data", [encode(replacing("a")._replace(original_id="b")), encode(replacing("a"))[:-1]])
def test_a_request_with_an_id_of_its_own_choice_or_a_damaged_one_is_refused(data):
    with pytest.raises(CommandInvalid):
        decode_replace(data)
