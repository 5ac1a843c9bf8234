"""No note, error, result or id steers a command, whatever it says."""

import hashlib

import pytest

from fencepost.base.levels import CAUSES_LEVEL
from fencepost.outbox.dispatch.choosing.interruptions import leaders_lost, runs_apart, workers_lost
from fencepost.outbox.dispatch.policy import began_ns
from fencepost.outbox.dispatch.restored_lanes import was_passed
from fencepost.outbox.state import phrases
from fencepost.outbox.state.causes import Cause, kind_of
from fencepost.outbox.state.codec import Command, encode
from fencepost.outbox.state.contradictions import was_contradicted
from fencepost.outbox.state.corrections import is_resolved_by_operator
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.losses import is_cancelled_as_lost
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.replacement import why_irreplaceable
from fencepost.outbox.state.revival import may_be_revived, replaced_by
from fencepost.outbox.state.runs import has_expired, run_index
from fencepost.outbox.state.uncertainty import IncarnationStart, is_confirmed, may_have_been_applied

from .worded_walk import PHRASES, WordedWalk

STEPS = 400


def walked(seed, level, words):
    walk = WordedWalk(seed, level, words, lambda entry: encode(entry, level))
    for _ in range(STEPS):
        walk.step(checked=False)
    return walk.machine


def facts(machine):
    """Everything about the commands but their texts, and what the rules conclude from it."""
    start = IncarnationStart(2, 3, machine.cluster_time_ns // 2)
    tests = may_be_revived, was_contradicted, is_resolved_by_operator, is_cancelled_as_lost, has_expired, was_passed
    numbers = run_index, began_ns, leaders_lost, workers_lost, runs_apart
    found = {}
    for each in machine.commands.values():
        successor = Command("new", each.resource, each.effect, "", b"")
        found[each.index] = (
            (each.state, each.attempt, each.failures, each.lane_position, each.cancel_ns, each.maybe_applied),
            [(*row[:5], row.causes) for row in each.history],
            (each.causes, bool(replaced_by(each)), bool(why_irreplaceable(machine, each, successor, start))),
            (may_have_been_applied(machine, each, 4, start), is_confirmed(machine, each, start)),
            each.rows and [test(each) for test in (*tests, *numbers)],
        )
    return found, len(machine.index_queue), len(machine.contradictions)


def test_the_phrases_have_every_cause():
    found = {kind_of(each) for words in PHRASES for each in phrases.causes_in(words.replace("<id>", "a"), "a")}
    assert found == set(Cause) - {Cause.UNKNOWN_FIELD}


@pytest.mark.slow
@pytest.mark.parametrize("words", PHRASES)
def test_our_own_phrases_change_no_state_and_no_decision(words):
    for seed in range(3):
        assert facts(walked(seed, CAUSES_LEVEL, words)) == facts(walked(seed, CAUSES_LEVEL, "plain"))


def test_below_that_level_the_same_comparison_finds_phrases_that_steer():
    assert facts(walked(0, 9, phrases.STORED_ANSWER)) != facts(walked(0, 9, "plain"))


@pytest.mark.parametrize("seed", range(3))
def test_what_an_earlier_level_has_stored_gets_the_causes_that_are_now_stated(seed):
    earlier, now = (walked(seed, level, "plain").commands.values() for level in (9, CAUSES_LEVEL))
    assert all(row.stated is None for each in earlier for row in each.rows)
    assert [{*each.causes, *(cause for row in each.rows for cause in row.causes)} for each in earlier] == [
        {cause for row in each.rows for cause in row.causes} for each in now
    ]


@pytest.mark.slow
def test_below_that_level_the_phrases_lead_to_the_state_that_release_0_9_0_has():
    """That release has computed the hash. Another one means that nodes of the two would diverge."""
    hashed = hashlib.blake2b(digest_size=8)
    for seed, words in enumerate(PHRASES):
        machine = walked(seed, 9, words)
        hashed.update(machine.state_hash() + machine.state_digest())
    assert hashed.hexdigest() == "97580207212c5a88"


@pytest.mark.parametrize("seed", range(3))
def test_node_that_loads_a_snapshot_around_the_upgrade_has_the_same_state(seed):
    walk = WordedWalk(seed, 9, phrases.DROPPED, lambda entry: encode(entry, walk.machine.level))
    for level in (9, CAUSES_LEVEL, CAUSES_LEVEL):
        (copy := OutboxMachine()).restore(walk.machine.snapshot())
        for machine in (copy, walk.machine):
            machine.level_raised(level, 0)
        for _ in range(STEPS // 2):
            walk.step(checked=False)
            copy.apply(walk.entries[-1])
        assert (copy.state_hash(), copy.state_digest()) == (walk.machine.state_hash(), walk.machine.state_digest())
    check(copy)
