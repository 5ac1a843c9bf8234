"""What ``cluster losses``, ``redo`` and ``accept`` send and print. The runbook's recipes run them on real losses."""

import json
import re
import shutil
import sqlite3
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from fencepost import enqueue
from fencepost.api.findings import halts_of
from fencepost.cli.commands.cluster.losses import TABLE_ROWS

from ..waiting import eventually
from .nodes import LEDGER, Cluster
from .running import run

ROW = {"lost": "row", "name": "shop", "resource": "bank", "effect": "pay", "lane": "a", "state": "committed"}
ROW |= {"follows": None, "row_lost": True, "held": True, "accepted": False, "may_have_been_applied": True}
IDS = [f"pay-{number}" for number in range(TABLE_ROWS + 5)]


def cli(cluster: Cluster, *arguments: str) -> Result:
    return run("cluster", *arguments, "--endpoints", cluster.endpoints)


def short_pages(query: dict[str, Any]) -> dict[str, Any]:
    """An empty page, followed by pages of at most 40 losses."""
    if not query.get("after"):
        return {"commands": [], "next_after": 1}
    start = query["after"] - 1
    end = start + min(query.get("limit", 100), 40)
    following = end + 1 if end < len(IDS) else 0
    return {"commands": [ROW | {"id": each} for each in IDS[start:end]], "next_after": following}


def test_programs_get_every_loss(cluster: Cluster) -> None:
    cluster.tap.served["cluster.losses"] = short_pages
    lines = cli(cluster, "losses", "shop", "--lost", "row", "--accepted", "-o", "jsonl").stdout.splitlines()
    assert [json.loads(line)["id"] for line in lines] == IDS
    filters = {(each["name"], each["lost"], each["accepted"]) for each in cluster.tap.sent("cluster.losses")}
    assert filters == {("shop", "row", True)}
    body = json.loads(cli(cluster, "losses", "-o", "json").stdout)
    assert ([row["id"] for row in body["items"]], body["next_after"]) == (IDS, None)
    first = cli(cluster, "losses", "-o", "tsv").stdout.splitlines()[1]
    assert first == "pay-0\trow\tshop\tbank\tpay\ta\tcommitted\t\ttrue\ttrue\tfalse\ttrue\tfalse"


def test_shortened_list_says_how_to_continue(cluster: Cluster) -> None:
    cluster.tap.served["cluster.losses"] = short_pages
    _, *first, more = cli(cluster, "losses").stdout.splitlines()
    _, *rest = cli(cluster, "losses", *more.split()[1:]).stdout.splitlines()
    assert (len(first), [line.split()[0] for line in first + rest]) == (TABLE_ROWS, IDS)
    assert first[0].endswith("committed  held, may have been applied")
    assert "more: --after 3" in cli(cluster, "losses", "-n", "2", "-o", "jsonl").stderr


def test_redo_prints_what_runs_again_and_what_does_not(cluster: Cluster) -> None:
    cluster.tap.served["cluster.redo"] = lambda _: {
        "redone": 3,
        "commands": ["a"],
        "skipped": 2,
        "behind_scheduled": ["a"],
    }
    assert cli(cluster, "redo", "ledger", "a", "b", "--note", "failover").stdout.splitlines() == [
        "runs again: a",
        "and 2 more",
        "waits for a scheduled command of its lane: a",
        "to let it run now, cancel the scheduled command, and submit that again under a new id",
        "skipped: 2 with a lost row, a cancellation or a newer follow-up; see fencepost cluster losses ledger",
    ]
    (sent,) = cluster.tap.sent("cluster.redo")
    assert (sent["resource"], list(sent["ids"]), sent["note"]) == ("ledger", ["a", "b"], "failover")


@pytest.mark.parametrize(("options", "line"), [((), "runs: a\n"), (("--cancel",), "cancelled: a\n")])
def test_accept_prints_the_unfinished_commands(cluster: Cluster, options: tuple[str, ...], line: str) -> None:
    cluster.tap.rewrite["cluster.accept"] = lambda reply: reply | {"unfinished": 1, "commands": ["a"]}
    assert cli(cluster, "accept", *options).stdout == line
    assert [each.get("cancel", False) for each in cluster.tap.sent("cluster.accept")] == [bool(options)]


def test_command_that_may_have_been_applied_is_not_called_cancelled(cluster: Cluster) -> None:
    ended = {"unfinished": 3, "commands": ["a", "b"], "too_late": ["b"]}
    cluster.tap.rewrite["cluster.accept"] = lambda reply: reply | ended
    lines = cli(cluster, "accept", "--cancel").stdout.splitlines()
    assert lines == ["not tried again, but may have been applied: b", "cancelled: a", "and 1 more"]


@pytest.mark.slow
def test_halt_is_explained_once_and_fails_every_resource(tmp_path: Path) -> None:
    shop = Cluster(tmp_path, definitions=f'{LEDGER}[sources.shop]\nkind = "sqlite"\npath = "shop.db"\n')
    (tmp_path / "shop.db").touch()
    assert run("source", "init", "shop", "--config", str(tmp_path / "n1.toml")).exit_code == 0
    with shop, closing(sqlite3.connect(tmp_path / "shop.db", timeout=30)) as database:
        with database:
            enqueue(database, "ledger", "credit", {}, not_before=timedelta(days=1))
        eventually(
            lambda: not database.execute("SELECT 1 FROM fencepost_outbox").fetchall(),
            within_s=30,
            what="the row is taken",
        )
        shop.stop("n1")
        shutil.rmtree(tmp_path / "n1")
        shop.start("n1")
        shop.do(shop.nodes["n1"].loop.campaign)
        to = ("--endpoints", shop.endpoints)
        eventually(lambda: "ledger failing, shop failing" in run("status", *to).stdout, within_s=30, what="the halt")
        (halt,) = halts_of(shop.client.status())
        for shown in (run("status", *to).stdout, run("check", "health", *to).stdout):
            assert (shown.count(halt.message), shown.count("cluster recover")) == (1, 1), shown
            assert (shown.count("the cluster has halted"), shown.count("remedy")) == (1, 1), shown
            assert re.search(r"cluster recover .* --incarnation 2$", shown, re.MULTILINE)
        assert run("check", "health", "ledger", *to).exit_code == 8
        assert run("resource", "claim", "ledger", *to).exit_code == 4
