"""``command cancel|redrive|resolve|discard``, ``resource list|claim``, and the time options of ``submit``."""

import re
import time

import pytest

from fencepost.base.errors import NoLeader, ResourceUnavailable, WrongCluster
from fencepost.cli.payload import parse_time
from fencepost.client.api import Client

from .nodes import Cluster
from .running import error_of, run, run_json

S = 1_000_000_000


def test_cancel_reports_whether_the_command_is_certain_not_to_run(cluster: Cluster) -> None:
    cluster.add("committed", "a")
    code, body = run_json("command", "cancel", "a", "--note", "ordered twice", "--endpoints", cluster.endpoints)
    assert (code, body["did"], body["definite"], body["state"]) == (0, "cancelled", True, "cancelled")
    assert cluster.get("a")["history"][-1]["note"].endswith("ordered twice")
    cluster.add("dispatched", "b")
    result = run("command", "cancel", "b", "--endpoints", cluster.endpoints)
    assert result.exit_code == 0
    assert "requested" in result.stdout
    assert "may have been applied\nto see the outcome:  fencepost command show b --history" in result.stdout


@pytest.mark.parametrize(
    ("state", "arguments", "did", "asked"),
    [
        ("dead", ("redrive", "c"), "redriven", {"not_applied": False}),
        ("dead", ("redrive", "d", "--not-applied"), "redriven", {"not_applied": True}),
        ("dead", ("discard", "e", "--note", "by hand"), "discarded", {"note": "by hand"}),
        (
            "in-doubt",
            ("resolve", "f", "--as", "failed", "--note", "ok"),
            "resolved",
            {"as": "failed", "note": "ok"},
        ),
        (
            "in-doubt",
            ("resolve", "g", "--as", "done", "--note", "ok", "--result", '{"b": 1, "a": 2}'),
            "resolved",
            {"as": "done", "result": '{"a":2,"b":1}'},
        ),
    ],
)
def test_a_request_is_carried_out_by_the_leader(
    cluster: Cluster, state: str, arguments: tuple[str, ...], did: str, asked: dict[str, object]
) -> None:
    cluster.add(state, arguments[1])
    code, body = run_json("command", *arguments, "--endpoints", cluster.endpoints)
    assert (code, body["did"]) == (0, did)
    (sent,) = cluster.tap.sent(f"command.{arguments[0]}")
    assert asked.items() <= ({"not_applied": False} | sent).items()


@pytest.mark.parametrize("word", ["cancel", "redrive", "discard"])
def test_a_command_in_the_wrong_state_exits_with_6_and_is_unchanged(cluster: Cluster, word: str) -> None:
    cluster.add("succeeded", "over")
    result = run("command", word, "over", "--endpoints", cluster.endpoints, "-o", "json")
    assert (result.exit_code, error_of(result)["code"], error_of(result)["outcome"]) == (6, "WRONG_STATE", "refused")


@pytest.mark.parametrize(
    "arguments", [("--as", "done"), ("--note", "x"), ("--as", "perhaps", "--note", "x")], ids=["note", "as", "word"]
)
def test_resolve_needs_an_outcome_and_a_note(cluster: Cluster, arguments: tuple[str, ...]) -> None:
    assert run("command", "resolve", "a", *arguments, "--endpoints", cluster.endpoints).exit_code == 2
    assert not cluster.tap.sent("command.resolve")


def test_resources_are_listed_and_claimed(cluster: Cluster) -> None:
    code, body = run_json("resource", "list", "--endpoints", cluster.endpoints)
    assert (code, body["kind"], body["items"][1]["name"]) == (0, "ResourceList", "ledger")
    code, body = run_json("resource", "claim", "ledger", "--endpoints", cluster.endpoints)
    assert (code, body["resource"], body["token"]["term"]) == (0, "ledger", "1")
    assert run("resource", "claim", "nothing", "--endpoints", cluster.endpoints).exit_code == 7


def test_the_time_options_of_submit_reach_the_command(cluster: Cluster) -> None:
    before_ns = time.time_ns()
    arguments = ("--not-before", "+10m", "--deadline", "2099-01-01T00:00Z", "--endpoints", cluster.endpoints)
    assert run("submit", "ledger", "credit", "--id", "later", "--wait", "committed", *arguments).exit_code == 0
    not_before_ns, deadline_ns = (cluster.get("later")[key] for key in ("not_before_ns", "deadline_ns"))
    assert before_ns + 600 * S <= not_before_ns <= time.time_ns() + 600 * S
    assert deadline_ns == parse_time("2099-01-01T00:00:00+00:00", 0)


@pytest.mark.parametrize(
    "arguments",
    [
        ("--not-before", "tomorrow"),
        ("--deadline", "2027-01-31T08:00"),
        ("--deadline", "+5"),
        ("--deadline", "+1h30"),
        ("--not-before", "+2h", "--deadline", "+1h"),
        ("--bulk", "-", "--deadline", "+1h"),
    ],
)
def test_an_invalid_time_exits_with_2_and_sends_nothing(cluster: Cluster, arguments: tuple[str, ...]) -> None:
    result = run("submit", "ledger", "credit", *arguments, "--endpoints", cluster.endpoints)
    assert result.exit_code == 2
    assert not cluster.tap.submissions


@pytest.mark.parametrize(
    ("text", "ns"),
    [
        ("1970-01-01T00:00:01.5Z", 1_500_000_000),
        ("+250ms", 10_000 * S + 250_000_000),
        ("+1h30m", 15_400 * S),
        ("+1h 30m 5s", 15_405 * S),
        ("-1.5h", 4600 * S),
        ("1970-01-03", 172_800 * S),
        (" 19700103z ", 172_800 * S),
        ("1970-01-03+01:00", 169_200 * S),
        ("1970-01-03-01", 176_400 * S),
        ("1970-01-03 01:00z", 176_400 * S),
    ],
)
def test_each_supported_time_format_is_accepted(text: str, ns: int) -> None:
    assert parse_time(text, 10_000 * S) == ns


@pytest.mark.parametrize("text", ["2027-01-31T08:00", "2027-01-31 08", "2027-W05-1", "31.01.2027", "2027-02-30"])
def test_every_time_format_that_an_error_suggests_is_accepted(text: str) -> None:
    with pytest.raises(ValueError, match="; write ") as raised:
        parse_time(text, 0)
    suggestions = re.findall(r"[-+\d]\S*[^\s,]", str(raised.value).partition("; write ")[2])
    assert len([parse_time(each, time.time_ns()) for each in suggestions]) >= 2


@pytest.mark.slow
@pytest.mark.parametrize(("error", "plain_code"), [(WrongCluster, 8), (ResourceUnavailable, 0)])
def test_claim_fails_if_it_is_refused_and_with_wait_also_in_an_outage(fresh, monkeypatch, error, plain_code):
    async def refuse(*_: object) -> None:
        raise error("not this time")

    effects = fresh.nodes["n1"].effects
    with monkeypatch.context() as patch:
        patch.setattr(effects.resources["ledger"], "claim", refuse)
        plain = run("resource", "claim", "ledger", "--endpoints", fresh.endpoints)
        assert (plain.exit_code, "the claim has begun" in plain.output) == (plain_code, not plain_code)
        result = run("resource", "claim", "ledger", "--wait", "--timeout", "1s", "--endpoints", fresh.endpoints)
    assert (result.exit_code, result.stdout, "not this time" in result.stderr) == (8, "", True)
    assert run("resource", "claim", "ledger", "--wait", "--endpoints", fresh.endpoints).exit_code == 0


@pytest.mark.slow
def test_claim_that_has_begun_fails_for_a_lost_leader_only_with_wait(fresh, monkeypatch):
    async def no_leader(*_, **__):
        raise NoLeader("no node leads")

    monkeypatch.setattr(Client, "status", no_leader)
    words = ("resource", "claim", "ledger", "--endpoints", fresh.endpoints)
    assert (run(*words).exit_code, run(*words, "--wait").exit_code) == (0, 4)


@pytest.mark.parametrize("flags", [(), ("--dry-run",)])
def test_retry_of_a_failed_command_names_a_redrive_that_works(cluster, flags):
    name, endpoints = f"failed{len(flags)}", ("--endpoints", cluster.endpoints, "-o", "json")
    run("cluster", "upgrade", "--yes", *endpoints)
    assert run("submit", "ledger", "debit", "--id", name, *endpoints).exit_code == 8
    result = run("command", "retry", name, *flags, *endpoints)
    assert (result.exit_code, error_of(result)["next"]) == (6, f"fencepost command redrive {name}")
    assert run("command", "redrive", name, *endpoints).exit_code == 0
