"""Operator requests for many commands, and their confirmation."""

import asyncio
import json

import pytest

from fencepost.cli.commands.request_batch import CONCURRENT_LANES, RequestBatch
from fencepost.raft.core.errors import OutcomeUnknown
from fencepost.raft.outbox.codec import Command

from .running import error_of, run


def add(cluster, state, *ids, effect="credit"):
    """The lane of each command is the first letter of its id."""
    for each in ids:
        cluster.commit(Command(each, "ledger", effect, each[0], b"{}"))["state"] = state


def command(cluster, *arguments, **options):
    return run("--endpoints", cluster.endpoints, "command", *arguments, **options)


def sent(cluster):
    return [request["id"] for request in cluster.requests]


def test_a_refused_redrive_stops_its_lane_and_no_other(cluster):
    add(cluster, "dead", "a1", "b1", "a2", "b2", "a3", "b3")
    cluster.final.add("a2")
    result = command(cluster, "redrive", "--all", "--yes", "-o", "json")
    assert sorted(sent(cluster), key=lambda each: each[0]) == ["a1", "b1", "b2", "b3"]
    assert json.loads(result.stdout)["counts"] == {"redriven": 4, "refused": 1, "skipped": 1}
    assert (result.exit_code, error_of(result)["committed"]) == (6, "yes")


def test_cancel_goes_backwards_and_filters_what_an_older_node_does_not(cluster):
    add(cluster, "succeeded", "a0")
    add(cluster, "committed", "a1", "a2", "a3")
    add(cluster, "committed", "a4", effect="debit")
    cluster.commands["a1"]["place"] = 99  # Redriven.
    assert command(cluster, "cancel", "--effect", "credit", "--yes").exit_code == 0
    assert sent(cluster) == ["a1", "a3", "a2"]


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
        (("discard", "-n", "1", "--after-index", "2", "--yes"), 0, ["a2"]),
        (("discard", "-Xy", "--note", "x"), 0, ["-Xy"]),
        (("resolve", "--all", "--as", "done", "--note", "x", "--yes"), 0, ["b1"]),
        (("resolve", "--state", "retry-wait", "--as", "failed", "--note", "x", "--yes"), 0, ["c1"]),
        (("resolve", "c1", "--as", "done", "--note", "x", "--dry-run"), 6, []),
        (("resolve", "--state", "dead", "--as", "done", "--note", "x", "--yes"), 0, ["a1", "a2", "a3"]),
    ],
)
def test_only_what_was_selected_and_confirmed_is_sent(cluster, arguments, code, expected):
    add(cluster, "dead", "a1", "a2", "a3")
    add(cluster, "in-doubt", "b1")
    add(cluster, "retry-wait", "c1")
    assert (command(cluster, *arguments).exit_code, sent(cluster)) == (code, expected)


def test_a_terminal_is_asked_first(cluster, monkeypatch):
    monkeypatch.setattr("fencepost.cli.app.at_terminal", lambda: True)
    add(cluster, "dead", "a1", "a2")
    assert "Discard 2 commands (2 dead on ledger)?" in command(cluster, "discard", "--all", input="n\n").stderr
    assert not sent(cluster)
    assert command(cluster, "discard", "--all", input="y\n").stdout.endswith("2 matched: 2 discarded\n")
    release = ("resource", "release", "ledger", "--endpoints", cluster.endpoints)
    assert run(*release, input="y\n").exit_code == 2
    assert "released  yes" in run(*release, input="c-old\n").stdout


async def test_a_cluster_failure_stops_the_batch():
    async def send(client, operation_id):
        await asyncio.sleep(0)
        raise OutcomeUnknown("no answer")

    rows = [{"id": str(n), "lane": None, "state": "dead", "attempt": 1} for n in range(CONCURRENT_LANES + 2)]
    batch = RequestBatch("discard", rows, send)
    await batch.run(None)
    assert [each["did"] for each in batch.answers.values()] == ["unknown"] * CONCURRENT_LANES + ["skipped"] * 2
