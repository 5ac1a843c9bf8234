"""Submitting a command that is scheduled for later, alone or as a line of a file."""

import json

import pytest

from fencepost import NoLeader
from fencepost.outbox.requests import AnswerStatus

from .bulk_helpers import bulk, counts, write
from .running import error_of, run, run_json


def submit(cluster, name, *more, effect="credit"):
    return "submit", "ledger", effect, json.dumps({"id": name}), "--id", name, "--endpoints", cluster.endpoints, *more


def test_a_command_for_tomorrow_succeeds_and_says_when_it_runs(cluster):
    result = run(*submit(cluster, "a", "--not-before", "2100-01-31"))
    assert result.exit_code == 0
    assert "a is committed, and scheduled for 2100-01-31T00:00:00.000Z" in result.stdout


@pytest.mark.parametrize("again", [(), ("--not-before", "+1h"), ("--not-before", "-1h")])
def test_a_repeated_id_has_the_time_of_its_first_submission(cluster, again):
    name = "".join(("b", *again))
    first = run_json(*submit(cluster, name, "--not-before", "+24h"))[1]
    assert (first["wait"], first["state"], first["scheduled"]) == ("committed", "committed", True)
    assert first["not_before_ns"] == cluster.get(name)["not_before_ns"]
    assert run_json(*submit(cluster, name, *again)) == (0, first | {"replayed": True})


def test_a_repeat_of_a_command_that_has_ended_gives_its_outcome(cluster):
    run(*submit(cluster, "ran"))
    run(*submit(cluster, "cancelled", "--not-before", "+24h"))
    cluster.call("command.cancel", id="cancelled")
    answers = [run_json(*submit(cluster, name, "--not-before", "+24h")) for name in ("ran", "cancelled")]
    assert [(code, body["state"], "scheduled" in body) for code, body in answers] == [
        (0, "succeeded", False),
        (8, "cancelled", False),
    ]


@pytest.mark.slow
def test_a_time_within_the_timeout_is_waited_for(cluster):
    code, body = run_json(*submit(cluster, "soon", "--not-before", "+500ms"))
    assert (code, body["state"], body["replayed"], body["result"]) == (0, "succeeded", False, {"rows": 1})


def test_with_an_explicit_wait_done_only_an_executed_command_is_a_success(cluster):
    words = submit(cluster, "c", "--not-before", "+24h", "--timeout", "1h", "-o", "json")
    for result in (run(*words, "--wait", "done"), run(*words, FENCEPOST_WAIT="done")):
        error = error_of(result)
        assert (result.exit_code, error["committed"], "scheduled for" in error["message"]) == (5, "yes", True)
    assert run(*words, "--wait", "committed").exit_code == 0


def test_a_misspelt_effect_is_still_reported(cluster):
    assert "has no effect 'credti'" in run(*submit(cluster, "d", "--not-before", "+24h", effect="credti")).stderr


def test_a_failure_after_the_commit_does_not_deny_the_commit(cluster):
    run(*submit(cluster, "e", "--not-before", "+24h"))
    cluster.tap.refused["command.get"] = NoLeader("no leader")
    cluster.tap.turned_away["e"] = [None, (AnswerStatus.REFUSED, "PERMISSION_DENIED")]
    result = run(*submit(cluster, "e", "--timeout", "1s", "-o", "json"))
    assert (result.exit_code, error_of(result)["committed"]) == (5, "yes")


@pytest.mark.parametrize("may_read", [True, False])
def test_a_file_does_not_wait_for_the_scheduled_commands_that_it_repeats(cluster, tmp_path, may_read):
    names = [f"{may_read}-{number}" for number in range(3)]
    run(*submit(cluster, names[1], "--not-before", "+24h"))
    caller = []
    if not may_read:
        run("cluster", "upgrade", "--yes", "--endpoints", cluster.endpoints)
        created = run_json("token", "create", "shop", "--role", "submit", "--endpoints", cluster.endpoints)[1]
        (tmp_path / "token").write_text(created["token"])
        caller = ["--token-file", str(tmp_path / "token")]
    source, journal = write(tmp_path / "rows", [{"id": name} for name in names]), str(tmp_path / "journal")
    for _ in range(2):  # The resume file must not take the scheduled command for finished.
        code, body = bulk(cluster, source, "--resume-file", journal, *caller)
        assert (code, body["scheduled"], body["lines"], body["stopped"]) == (0, 1, 3, None)
    assert [cluster.get(name)["state"] for name in names] == ["succeeded", "committed", "succeeded"]
    code, body = bulk(cluster, source, "--wait", "done")
    assert (code, counts(body), body["stopped"]) == (5, {"replayed": 2, "unknown": 1}, None)
