"""What ``submit`` says of a command that has not ended in time."""

import json

import pytest

from fencepost import Command, Wait

from .drills import held_cluster
from .nodes import Cluster
from .running import error_of, run

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr("fencepost.cli.waiting.LOOKUP_TIMEOUT_S", 60)


def timed_out(cluster, form, resource, effect, *more, lane="own"):
    """The message and the advice for the command ``x``."""
    words = ("submit", resource, effect, *more, "--timeout", "1s", "--endpoints", cluster.endpoints)
    if form == "one":
        result = run(*words, "{}", "--id", "x", "--lane", lane, "-o", "json")
        error = error_of(result)
        assert (result.exit_code, error["code"], error["committed"], error["tried"]) == (
            5,
            "OUTCOME_UNKNOWN",
            "yes",
            [],
        )
        return error["message"], error["next"]
    result = run(*words, "--bulk", "-", "--lane-field", "lane", input=json.dumps({"id": "x", "lane": lane}))
    assert (result.exit_code, cluster.endpoints in result.output) == (5, False)
    return result.stderr, result.stdout


forms = pytest.mark.parametrize("form", ["one", "file"])


@forms
def test_an_outage_of_the_target_shows_the_state_and_the_last_error(fresh, form):
    message, advice = timed_out(fresh, form, "mail", "decline")
    assert "is in the state retry-wait" in message
    assert "last error: declined" in message
    assert "look for the cause at the target" in advice
    assert "fencepost command watch x" in advice


@forms
def test_a_pause_is_to_be_ended(fresh, form):
    fresh.call("resource.pause", name="ledger")
    message, advice = timed_out(fresh, form, "ledger", "credit")
    assert ("is paused" in message, "it runs after:  fencepost resource resume ledger" in advice) == (True, True)


@forms
def test_a_held_cluster_is_to_be_released(tmp_path, form):
    with held_cluster(tmp_path) as held:
        assert "fencepost cluster release --dry-run" in timed_out(held, form, "ledger", "credit")[1]


@forms
def test_a_command_in_doubt_is_to_be_resolved(fresh, form):
    message, advice = timed_out(fresh, form, "bank", "crash")
    assert ("in the state in-doubt" in message, "fencepost command resolve x --as" in advice) == (True, True)


def test_a_command_in_doubt_ahead_in_the_lane_is_to_be_resolved(fresh):
    fresh.add("in-doubt", "a1")
    assert "fencepost command resolve a1 --as" in timed_out(fresh, "one", "bank", "pay", lane="a")[1]


@forms
def test_a_dead_letter_ahead_in_the_lane_is_to_be_redriven_or_discarded(tmp_path, form):
    with Cluster(tmp_path, handlers=True, on_dead="block") as cluster:
        assert cluster.client.submit(Command("letter", "bank", "decline", "own")).state == "dead"
        advice = timed_out(cluster, form, "bank", "pay")[1]
    assert "fencepost command redrive letter  or:  fencepost command discard letter" in advice


def test_a_scheduled_command_ahead_in_the_lane_is_named(fresh):
    fresh.client.submit(Command("later", "ledger", "credit", "own", {}, 2**62 - 10**18), wait=Wait.COMMITTED)
    message, advice = timed_out(fresh, "one", "ledger", "credit")
    assert ("it is behind 'later'" in message, "target" in advice) == (True, False)


def test_an_undefined_effect_is_to_be_deployed(fresh):
    message, advice = timed_out(fresh, "one", "ledger", "later", "--allow-undefined")
    assert ("has no effect 'later'" in message, advice.startswith("deploy its definition")) == (True, True)
