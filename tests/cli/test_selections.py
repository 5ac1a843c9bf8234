"""Operator requests for many commands, and their confirmation."""

import json
import sqlite3
import string
from contextlib import closing

import pytest

from fencepost import Command, Wait
from fencepost.base.errors import OutcomeUnknown, WrongState
from fencepost.cli.commands.outbox import operator_requests
from fencepost.cli.commands.outbox.request_batch import CONCURRENT_LANES

from .nodes import Cluster
from .running import error_of, run

REQUESTS = [f"command.{verb}" for verb in ("cancel", "redrive", "resolve", "discard")]


def command(cluster, *arguments, **options):
    return run("--endpoints", cluster.endpoints, "command", *arguments, **options)


def sent(cluster):
    return [request["id"] for request in cluster.tap.sent(*REQUESTS)]


def test_a_refused_redrive_stops_its_lane_and_no_other(fresh, monkeypatch):
    fresh.add("dead", "a1", "b1", "a2", "b2", "a3", "b3")
    # While the confirmation prompt is open, another operator discards a2.
    monkeypatch.setattr(operator_requests, "confirm", lambda _: fresh.call("command.discard", id="a2"))
    result = command(fresh, "redrive", "--all", "-o", "json")
    assert sorted(sent(fresh)[1:], key=lambda each: each[0]) == ["a1", "a2", "b1", "b2", "b3"]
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


def test_cancel_starts_at_the_end_of_a_lane_and_filters_locally_for_older_nodes(fresh):
    fresh.add("succeeded", "a0")
    fresh.add("dead", "a1")
    fresh.add("dispatched", "a2")
    for each in ("a3", "a4"):
        fresh.client.submit(Command(each, "bank", "decline", "a", {}), wait=Wait.COMMITTED)
    fresh.call("command.redrive", id="a1")  # The redrive moves a1 to the end of its lane.
    fresh.tap.calls.clear()
    fresh.tap.ignored |= {"states", "effect"}
    assert command(fresh, "cancel", "--effect", "decline", "--yes").exit_code == 0
    assert sent(fresh) == ["a1", "a4", "a3"]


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


def test_a_cluster_failure_stops_the_batch(fresh):
    fresh.add("dead", *string.ascii_lowercase[: CONCURRENT_LANES + 2])
    fresh.tap.refused["command.discard"] = OutcomeUnknown("no answer")
    result = command(fresh, "discard", "--all", "--yes", "-o", "json")
    done = [each["did"] for each in json.loads(result.stdout)["items"]]
    assert (result.exit_code, done) == (5, ["unknown"] * CONCURRENT_LANES + ["skipped"] * 2)
