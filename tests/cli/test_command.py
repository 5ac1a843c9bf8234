"""``command list``, ``show`` and ``watch``."""

import json
import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from fencepost.base.principal import PermissionDenied

from .nodes import TOKEN, Cluster
from .running import error_of, run, run_json, run_one_poll

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with five finished commands, of which op-3 failed.

    Each page of a listing scans only two commands, so a filtered page may be short or empty.
    """
    with Cluster(tmp_path_factory.mktemp("filled")) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setattr("fencepost.api.handlers.queries.LIST_SCAN_MAX", 2)
        for number in range(5):
            effect, lane = "debit" if number == 3 else "credit", "x" if number % 2 else "y"
            run("submit", "ledger", effect, "--id", f"op-{number}", "--lane", lane, "--endpoints", cluster.endpoints)
        yield cluster


def submitted(cluster: Cluster, operation_id: str) -> str:
    moment = datetime.fromtimestamp(cluster.get(operation_id)["submitted_ns"] / 1e9, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{moment.microsecond // 1000:03}Z"


def ids(cluster: Cluster, *more: str) -> list[str]:
    code, body = run_json("command", "list", "--endpoints", cluster.endpoints, *more)
    assert code == 0
    return [row["id"] for row in body["items"]]


def test_list_follows_pages_and_filters(filled: Cluster) -> None:
    assert ids(filled) == [f"op-{number}" for number in range(5)]
    assert ids(filled, "--lane", "x") == ["op-1", "op-3"]
    # The first pages have no match, and the listing continues.
    assert ids(filled, "--state", "failed") == ["op-3"]
    assert ids(filled, "--resource", "other") == []
    assert ids(filled, "--after-index", str(filled.get("op-2")["index"])) == ["op-3", "op-4"]


def test_list_can_show_the_newest_commands_first(filled: Cluster) -> None:
    assert ids(filled, "--newest") == [f"op-{number}" for number in (4, 3, 2, 1, 0)]
    _, first = run_json("command", "list", "--newest", "-n", "2", "--endpoints", filled.endpoints)
    assert ids(filled, "--newest", "--after-index", str(first["next_after_index"])) == ["op-2", "op-1", "op-0"]


def test_list_filters_by_id_error_and_time(filled: Cluster) -> None:
    assert ids(filled, "--search", "p-2") == ids(filled, "--prefix", "op-2") == ["op-2"]
    assert ids(filled, "--prefix", "p-2") == []
    assert run("command", "list", "--prefix", "\udcff", "--endpoints", filled.endpoints).exit_code == 2
    assert ids(filled, "--error", "not null") == ["op-3"]
    assert ids(filled, "--error", "timeout") == []
    third = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=filled.get("op-2")["submitted_ns"] // 1000)
    assert ids(filled, "--since", third.isoformat()) == ["op-2", "op-3", "op-4"]
    assert ids(filled, "--until", third.isoformat(), "--since", "2020-01-01") == ["op-0", "op-1"]
    assert (len(ids(filled, "--since", "1h30m")), ids(filled, "--until", "-1h")) == (5, [])
    result = run("command", "list", "--since", "yesterday")
    assert (result.exit_code, "--since: 'yesterday' is not a time" in result.stderr) == (2, True)


def test_list_reports_when_it_is_truncated(filled: Cluster) -> None:
    third = filled.get("op-2")["index"]
    result = run("command", "list", "--limit", "3", "--endpoints", filled.endpoints)
    assert result.stdout.splitlines()[-1] == f"more: --after-index {third}"
    _, body = run_json("command", "list", "--limit", "3", "--endpoints", filled.endpoints)
    assert body["next_after_index"] == third
    # TSV and JSONL output holds only rows, and has no field that says that the list was truncated.
    for format, lines in (("tsv", 4), ("jsonl", 3)):
        result = run("command", "list", "--limit", "3", "--endpoints", filled.endpoints, "-o", format)
        assert len(result.stdout.splitlines()) == lines
        assert f"more: --after-index {third}" in result.stderr


@pytest.fixture
def paged(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Three commands, which are fetched and printed one at a time."""
    monkeypatch.setattr("fencepost.client.listing.LIST_LIMIT_MAX", 1)
    monkeypatch.setattr("fencepost.cli.commands.outbox.command.LIST_LIMIT_MAX", 1)
    cluster.add("succeeded", "paged-long", "paged-2", "paged-3")
    return cluster


def test_a_table_of_several_pages_has_one_header_and_keeps_its_widths(paged: Cluster) -> None:
    head, *lines = run("command", "list", "--prefix", "paged", "--endpoints", paged.endpoints).stdout.splitlines()
    assert [line[: head.index("RESOURCE")] for line in lines] == ["paged-long  ", "paged-2     ", "paged-3     "]


@pytest.mark.parametrize("format", ["table", "json", "jsonl", "tsv"])
def test_a_list_that_fails_midway_says_so_and_how_to_go_on(paged: Cluster, format: str) -> None:
    def fail_next(reply):
        if reply["commands"]:
            paged.tap.refused["command.list"] = PermissionDenied("the right is gone")
        return reply

    paged.tap.rewrite["command.list"] = fail_next
    result = run("command", "list", "--prefix", "paged", "--endpoints", paged.endpoints, "-o", format)
    assert (result.exit_code, "paged-long" in result.stdout) == (PermissionDenied.exit_code, True)
    assert not result.stdout.rstrip().endswith("]}")
    assert "next_after_index" not in result.stdout
    paged.begin_test()
    [remedy] = re.findall(r"the list is incomplete; for the rest, add (--after-index \d+)", result.stderr)
    assert ids(paged, "--prefix", "paged", *remedy.split()) == ["paged-2", "paged-3"]


def test_a_leader_that_ignores_the_prefix_and_brief_selects_no_other_command(cluster: Cluster) -> None:
    cluster.add("committed", "FEB-1", "REFUND-FEB-1")
    everything = {"commands": [cluster.get("FEB-1"), cluster.get("REFUND-FEB-1")], "next_after": 0}
    cluster.tap.served["command.list"] = lambda _: everything
    code, body = run_json("command", "cancel", "--prefix", "FEB-", "--yes", "--endpoints", cluster.endpoints)
    assert (code, [(each["id"], each["did"]) for each in body["items"]]) == (0, [("FEB-1", "cancelled")])


def test_times_in_tsv_are_machine_readable(filled: Cluster) -> None:
    result = run("command", "list", "--limit", "1", "--endpoints", filled.endpoints, "-o", "tsv")
    assert f"\t{submitted(filled, 'op-0')}\t" in result.stdout


def test_a_table_cell_has_no_newlines_or_terminal_escapes(cluster: Cluster) -> None:
    cluster.add("dead", "op-3", payload={"error": "first\nsecond \x1b[2J"})
    result = run("command", "show", "op-3", "--endpoints", cluster.endpoints)
    assert r"error first\nsecond \x1b[2J" in re.sub(" +", " ", result.stdout)


def test_show_prints_the_state_token_and_result_of_a_command(filled: Cluster) -> None:
    result = run("command", "show", "op-1", "--endpoints", filled.endpoints, "--time", "iso")
    shown = dict(line.split(None, 1) for line in result.stdout.splitlines())
    assert (shown["state"], shown["token"], shown["submitted"]) == ("succeeded", "1.1", submitted(filled, "op-1"))
    code, body = run_json("command", "show", "op-1", "--endpoints", filled.endpoints)
    assert (code, body["result"], "history" in body) == (0, {"rows": 1}, False)


def test_show_with_history_prints_each_state_that_the_command_went_through(filled: Cluster) -> None:
    result = run("command", "show", "op-3", "--history", "--endpoints", filled.endpoints, "--time", "iso")
    table = result.stdout.split("\n\n")[1].splitlines()
    assert [line.split()[2:5] for line in table] == [
        ["STATE", "ATTEMPT", "TOKEN"], ["committed", "-", "-"], ["dispatched", "1", "1.1"], ["failed", "1", "1.1"],
    ]  # fmt: skip
    _, body = run_json("command", "show", "op-3", "--history", "--endpoints", filled.endpoints)
    assert [row["token"] for row in body["history"]] == [None, TOKEN, TOKEN]
    tsv = run("command", "show", "op-3", "--history", "--endpoints", filled.endpoints, "-o", "tsv").stdout
    assert [line.split("\t")[2] for line in tsv.splitlines()] == ["state", "committed", "dispatched", "failed"]


def test_an_unknown_id_exits_with_7(cluster: Cluster) -> None:
    result = run("command", "show", "nobody", "--endpoints", cluster.endpoints, "-o", "json")
    assert (result.exit_code, error_of(result)["code"]) == (7, "NOT_FOUND")
    assert run("command", "watch", "nobody", "--endpoints", cluster.endpoints).exit_code == 7


def test_watch_prints_each_change_of_state_and_exits_when_the_command_ends(filled: Cluster) -> None:
    result = run("command", "watch", "op-0", "--endpoints", filled.endpoints, "-o", "jsonl")
    assert result.exit_code == 0
    assert [json.loads(line)["state"] for line in result.stdout.splitlines()] == [
        "committed",
        "dispatched",
        "succeeded",
    ]
    result = run("command", "watch", "op-3", "--endpoints", filled.endpoints)
    assert result.exit_code == 8
    assert "command op-3 was committed and is failed: " in result.stderr
    assert "NOT NULL constraint failed" in result.stderr


def test_watch_gives_up_after_its_timeout(cluster: Cluster) -> None:
    cluster.add("dispatched", "slow")
    result = run("command", "watch", "slow", "--endpoints", cluster.endpoints, "--timeout", "300ms")
    assert (result.exit_code, "did not end in time" in result.stderr) == (8, True)
    result = run_one_poll("command", "watch", "slow", "--endpoints", cluster.endpoints)
    assert "command slow is dispatched and did not end in time" in result.stderr


def test_watch_continues_when_the_history_is_trimmed(cluster):
    cluster.add("succeeded", "long")
    command = cluster.get("long")
    first, second, last = command["history"]
    answers = [command | {"state": "dispatched", "history": [first, second]}, command | {"history": [first, last]}]
    cluster.tap.rewrite["command.get"] = lambda _: answers.pop(0)
    result = run("command", "watch", "long", "--endpoints", cluster.endpoints, "-o", "jsonl")
    states = [json.loads(line)["state"] for line in result.stdout.splitlines()]
    assert states == ["committed", "dispatched", "succeeded"]
