"""Operator requests for many commands, and their confirmation."""

import json
import sqlite3
from contextlib import closing

import pytest

from fencepost import Command, Wait
from fencepost.base.errors import Busy, OutcomeUnknown, WrongState
from fencepost.cli.commands.outbox import operator_requests, request_batch

from .nodes import Cluster
from .running import error_of, run

REQUESTS = [f"command.{verb}{form}" for verb in ("cancel", "redrive", "resolve", "discard") for form in ("", "_many")]


def command(cluster, *arguments, **options):
    return run("--endpoints", cluster.endpoints, "command", *arguments, **options)


def sent(cluster):
    return [name for request in cluster.tap.sent(*REQUESTS) for name in request.get("ids") or [request["id"]]]


def decisions(result):
    return {each["id"]: each["did"] for each in json.loads(result.stdout)["items"]}


def test_a_refused_redrive_stops_its_lane_and_no_other(fresh, monkeypatch):
    fresh.add("dead", "a1", "b1", "a2", "b2", "a3", "b3")
    # While the confirmation prompt is open, another operator discards a2.
    monkeypatch.setattr(operator_requests, "confirm", lambda _: fresh.call("command.discard", id="a2"))
    result = command(fresh, "redrive", "--all", "-o", "json")
    redriven = {name: fresh.get(name)["place"] for name, did in decisions(result).items() if did == "redriven"}
    assert sorted(redriven, key=redriven.get) == ["a1", "b1", "b2", "b3"]
    assert (decisions(result)["a3"], fresh.get("a3")["place"]) == ("skipped", fresh.get("a3")["index"])
    assert json.loads(result.stdout)["counts"] == {"redriven": 4, "refused": 1, "skipped": 1}
    assert (result.exit_code, error_of(result)["committed"]) == (6, "yes")


def test_redrive_of_many_leaves_out_commands_whose_cancellation_was_requested(fresh, monkeypatch):
    def cancel(name):
        with pytest.raises(WrongState, match="the request is kept"):
            fresh.call("command.cancel", id=name)

    fresh.add("dead", "a1", "a2", "b1")
    cancel("a1")
    assert command(fresh, "list").stdout.count("dead (cancel requested)") == 1
    monkeypatch.setattr(operator_requests, "confirm", lambda _: cancel("b1"))
    result = command(fresh, "redrive", "--all", "-o", "json")
    assert {each["id"]: each["did"] for each in json.loads(result.stdout)["items"]} == {
        "a2": "redriven",
        "b1": "refused",
    }
    assert command(fresh, "redrive", "a1").exit_code == 0


def test_redrive_includes_failed_commands_only_if_that_state_is_asked_for(fresh):
    for each in ("a1", "b1"):
        assert fresh.client.submit(Command(each, "ledger", "debit", each[0])).state == "failed"
    assert command(fresh, "redrive", "--all", "--yes").exit_code == 0
    assert not sent(fresh)
    result = command(fresh, "redrive", "--state", "failed", "--lane", "a", "--yes", "-o", "json")
    assert (result.exit_code, json.loads(result.stdout)["counts"]) == (0, {"redriven": 1})
    fresh.wait_for("a1", "failed")
    assert [fresh.get(each)["attempt"] for each in ("a1", "b1")] == [2, 1]


def test_a_selection_of_many_ranges_is_stopped_from_the_ends_of_its_lanes_before_any_cancel(fresh, monkeypatch):
    monkeypatch.setattr(request_batch, "RANGES_MAX", 2)
    fresh.add("committed", "a1", "b1", "a2", "b2", "a3")
    a1, a2, a3 = (int(fresh.get(name)["index"]) for name in ("a1", "a2", "a3"))
    result = command(fresh, "cancel", "--lane", "a", "--yes", "-o", "json")
    assert (result.exit_code, decisions(result)) == (0, dict.fromkeys(("a1", "a2", "a3"), "cancelled"))
    assert [each.get("bounds") for each in fresh.tap.sent("command.begin_cancel", *REQUESTS)] == [
        [a2, a2 + 1, a3, a3 + 1],
        [a1, a1 + 1],
        None,
    ]
    assert (fresh.ids(state="committed"), result.stderr) == (["b1", "b2"], "")


@pytest.mark.slow
def test_scheduled_commands_are_cancelled_last(fresh):
    fresh.add("committed", "a1")
    fresh.client.submit(Command("a2", "bank", "pay", "a", {}), wait=Wait.COMMITTED)
    assert run("command", "cancel", "--all", "--yes", "--endpoints", fresh.endpoints).exit_code == 0
    assert [each["ids"] for each in fresh.tap.sent("command.cancel_many")] == [["a2"], ["a1"]]


@pytest.mark.slow
def test_a_cancellation_that_has_begun_says_that_the_cluster_finishes_it(fresh):
    fresh.add("committed", "a1", "a2")
    fresh.tap.refused["command.cancel_many"] = Busy("too much")
    result = command(fresh, "cancel", "--all", "--yes", "-o", "json")
    assert (decisions(result), error_of(result)["committed"]) == ({"a1": "requested", "a2": "requested"}, "yes")
    assert "the cluster goes on to cancel" in result.stderr
    fresh.wait_for("a2", "cancelled")


@pytest.mark.parametrize(("error", "did"), [(Busy("too much"), "refused"), (OutcomeUnknown("no answer"), "unknown")])
def test_nothing_is_cancelled_unless_the_selection_is_known_to_be_stopped(fresh, error, did):
    fresh.add("committed", "a1", "a2")
    fresh.tap.refused["command.begin_cancel"] = error
    result = command(fresh, "cancel", "--all", "--yes", "-o", "json")
    assert (result.exit_code, decisions(result), sent(fresh)) == (error.exit_code, {"a1": did, "a2": did}, [])
    assert "goes on" not in result.stderr


@pytest.mark.parametrize("quiet", [(), ("-q",)])
def test_a_long_run_shows_its_progress(fresh, monkeypatch, quiet):
    monkeypatch.setattr(operator_requests, "PROGRESS_EVERY_S", 0)
    monkeypatch.setattr(request_batch, "IDS_MAX", 1)
    fresh.add("dead", "a1", "a2")
    result = command(fresh, "discard", "--all", "--yes", *quiet)
    assert ("1 of 2 commands\n" in result.stderr, result.exit_code) == (not quiet, 0)


def test_cancelling_a_failed_command_says_that_the_request_is_committed(fresh):
    assert fresh.client.submit(Command("a1", "ledger", "debit")).state == "failed"
    result = command(fresh, "cancel", "a1")
    assert (result.exit_code, "nothing was committed" in result.stderr) == (6, False)
    assert "the request is kept" in result.stderr
    assert error_of(command(fresh, "cancel", "a1", "-o", "json"))["committed"] == "yes"
    fresh.add("succeeded", "b1")
    assert "nothing was committed" in command(fresh, "cancel", "b1").stderr


@pytest.fixture(scope="module")
def unsettled(tmp_path_factory):
    """A cluster that records and refuses operator requests, so that its commands stay unchanged for the next test."""
    with Cluster(tmp_path_factory.mktemp("unsettled"), handlers=True) as cluster:
        cluster.add("dead", "a1", "a2", "a3")
        cluster.add("in-doubt", "b1")
        cluster.add("retry-wait", "c1")
        cluster.add("committed", "d1")
        yield cluster


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (("discard", "--yes"), 2, []),
        (("discard", "--all"), 2, []),
        (("discard", "a1", "--lane", "a", "--yes"), 2, []),
        (("discard", "--resource", "", "--yes"), 2, []),
        (("discard", "--dry-rn"), 2, []),
        (("discard", "--all", "--dry-run", "--yes"), 0, []),
        (("discard", "a1", "--dry-run"), 0, []),
        (("discard", "b1", "--dry-run"), 6, []),
        (("discard", "--lane", "z"), 0, []),
        (("discard", "-n", "1", "--after-index", "{a1}", "--yes"), 6, ["a2"]),
        (("discard", "--search", "3", "--error", "DEADLINE", "--since", "1h", "--yes"), 6, ["a3"]),
        (("discard", "--error", "", "--yes"), 2, []),
        (("discard", "--since", "", "--yes"), 2, []),
        (("discard", "-Xy", "--note", "x"), 6, ["-Xy"]),
        (("resolve", "--all", "--as", "done", "--note", "x", "--yes"), 6, ["b1"]),
        (("resolve", "--state", "retry-wait", "--as", "failed", "--note", "x", "--yes"), 6, ["c1"]),
        (("resolve", "c1", "--as", "done", "--note", "x", "--dry-run"), 0, []),
        (("resolve", "d1", "--as", "done", "--note", "x", "--dry-run"), 6, []),
        (("resolve", "--state", "dead", "--as", "done", "--note", "x", "--yes"), 6, ["a1", "a2", "a3"]),
    ],
)
def test_only_what_was_selected_and_confirmed_is_sent(unsettled, arguments, code, expected):
    unsettled.begin_test()
    unsettled.tap.refused = dict.fromkeys(REQUESTS, WrongState("it stays as it is"))
    arguments = [each.format(a1=unsettled.get("a1")["index"]) for each in arguments]
    assert (command(unsettled, *arguments).exit_code, sent(unsettled)) == (code, expected)


def test_a_request_for_many_commands_asks_for_confirmation_at_a_terminal(fresh, monkeypatch):
    monkeypatch.setattr("fencepost.cli.app.at_terminal", lambda: True)
    fresh.add("dead", "a1", "a2")
    assert "Discard 2 commands (2 dead on bank)?" in command(fresh, "discard", "--all", input="n\n").stderr
    assert not sent(fresh)
    assert command(fresh, "discard", "--all", input="y\n").stdout.endswith("2 matched: 2 discarded\n")
    with closing(sqlite3.connect(fresh.folder / "ledger.db")) as ledger, ledger:
        ledger.execute("UPDATE fencepost_fence SET cluster = 'c-old'")
    release = ("resource", "release", "ledger", "--endpoints", fresh.endpoints)
    assert run(*release, input="y\n").exit_code == 2
    assert "released  yes" in run(*release, input="c-old\n").stdout


def test_a_cluster_failure_stops_the_batch(fresh, monkeypatch):
    monkeypatch.setattr(request_batch, "IDS_MAX", 3)
    fresh.add("dead", *"abcde")
    fresh.tap.refused["command.discard_many"] = OutcomeUnknown("no answer")
    result = command(fresh, "discard", "--all", "--yes", "-o", "json")
    done = [each["did"] for each in json.loads(result.stdout)["items"]]
    assert (result.exit_code, done) == (5, ["unknown"] * 3 + ["skipped"] * 2)
