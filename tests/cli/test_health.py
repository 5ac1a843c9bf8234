"""Health in ``status``, ``resource list`` and ``check health``, and ``resource pause|resume``."""

import re
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from fencepost import Command, Wait
from fencepost.api.method import to_wire
from fencepost.cli.commands.health import health_notes
from fencepost.cli.output import Renderer
from fencepost.outbox.status import Finding, Severity
from fencepost.server.http.metrics import scrape

from ..waiting import eventually
from .nodes import LEDGER, THREE, Cluster
from .running import run, run_json

pytestmark = pytest.mark.slow


def test_a_failing_resource_is_shown_and_the_node_stays_ready(fresh: Cluster) -> None:
    to = ("--endpoints", fresh.endpoints)
    assert "health: bank ok, ledger ok, mail ok" in run("status", *to).stdout
    fresh.add("retry-wait", "a1", "b1")
    fresh.until(lambda: fresh.nodes["n1"].effects.status()["mail"].health.state == "failing", "mail fails")
    error = fresh.get("b1")["error"]
    for words in (("status",), ("resource", "list")):
        shown = run(*words, *to).stdout
        for part in ("resource mail: failing since", repr(error), "100% errors", "the oldest, a1,", "remedy: "):
            assert part in shown
    code, body = run_json("check", "health", "--allow", "degraded", *to)
    assert (code, [row["name"] for row in body["items"] if not row["ok"]]) == (8, ["resource mail"])
    assert run("check", "health", "ledger", *to).exit_code == 0
    assert run("check", "health", "legder", *to).exit_code == 7
    assert run("check", "ready", *to).exit_code == 0
    assert re.search(r"^next try +in ", run("command", "show", "a1", *to).stdout, re.MULTILINE)
    code, body = run_json("command", "retry", "--resource", "mail", "--yes", *to)
    assert (code, body["counts"]) == (0, {"retried": 2})
    fresh.until(lambda: fresh.nodes["n1"].machine.commands["b1"].attempt == 2, "b1 is tried again")


def test_pausing_a_resource_reports_commands_in_flight_and_fails_the_health_check(cluster: Cluster) -> None:
    to = ("--endpoints", cluster.endpoints)
    cluster.add("dispatched", "p1")
    code, body = run_json("resource", "pause", "bank", "--note", "audit", *to)
    assert (code, body["kind"], body["in_flight_ids"]) == (0, "ResourcePause", ["p1"])
    assert "'audit'" in run("status", *to).stdout
    assert [run("check", "health", *more, *to).exit_code for more in ((), ("--allow", "paused"))] == [8, 0]
    assert run("resource", "resume", "bank", *to).exit_code == 0
    assert not cluster.client.resume("bank").changed
    assert run("check", "health", *to).exit_code == 0


def test_health_check_fails_for_a_resource_that_has_commands_but_no_definition(tmp_path: Path) -> None:
    with Cluster(tmp_path, definitions=LEDGER) as cluster:
        cluster.client.submit(Command("a", "gone", "credit", "", {}), wait=Wait.COMMITTED)
        check = ("check", "health", "--endpoints", cluster.endpoints)
        result = run(*check)
        assert result.exit_code == 8
        assert "not defined, and 1 waiting" in result.stdout
        assert "not healthy: resource gone" in result.stderr
        assert run(*check, "ledger").exit_code == run(*check, "--allow", "degraded").exit_code == 0
        assert run("command", "cancel", "a", "--endpoints", cluster.endpoints).exit_code == 0
        assert run(*check).exit_code == 0


def test_scheduled_commands_are_shown_apart_from_pending_ones(tmp_path: Path) -> None:
    due_ns = 4_070_908_800 * 10**9
    with Cluster(tmp_path, definitions=LEDGER) as cluster:
        to = ("--endpoints", cluster.endpoints)
        cluster.client.pause("ledger")
        for name, not_before_ns in (("later", due_ns + 10**15), ("next", due_ns), ("gone", due_ns - 1), ("now", 0)):
            cluster.client.submit(Command(name, "ledger", "credit", "", {}, not_before_ns), wait=Wait.COMMITTED)
        cluster.client.cancel("gone")
        for words in (("status",), ("resource", "list")):
            shown = run(*words, *to).stdout
            assert "1 + 2 scheduled" in shown
            assert "resource ledger: 2 scheduled, the next is due in " in shown
            assert "scheduled" not in run(*words, "-o", "tsv", *to).stdout
        ledger = run_json("status", *to)[1]["resources"]["ledger"]
        assert (ledger["pending"], ledger["scheduled"], ledger["next_due_ns"]) == (3, 2, due_ns)
        assert ledger["health"]["oldest_id"] == "now"
        assert re.search(r"^next .* committed \(scheduled\) .* in ", run("command", "list", *to).stdout, re.MULTILINE)
        for flag, expected in (("--scheduled", ["later", "next"]), ("--due", ["gone", "now"])):
            assert [row["id"] for row in run_json("command", "list", flag, *to)[1]["items"]] == expected

        def gauges() -> dict[str, float]:
            lines = scrape(cluster.nodes["n1"])[0].decode().splitlines()
            return {each.partition("{")[0]: float(each.split()[-1]) for each in lines if '{resource="ledger"}' in each}

        cluster.client.cancel("now")
        found = cluster.do(gauges)
        assert found["fencepost_oldest_pending_seconds"] == 0
        assert found["fencepost_resource_scheduled_commands"] == 2
        assert found["fencepost_resource_next_due_timestamp_seconds"] == due_ns / 1e9


def test_status_warns_of_a_backlog_near_its_limit(tmp_path: Path) -> None:
    with Cluster(tmp_path, definitions=LEDGER + "max_pending = 10\n") as cluster:

        def warnings_after(numbers: range) -> str:
            for number in numbers:
                cluster.client.submit(Command(f"a{number}", "ledger", "credit"), wait=Wait.COMMITTED)
            return "".join(run_json("status", "--endpoints", cluster.endpoints)[1]["warnings"])

        cluster.client.pause("ledger")
        assert "backlog" not in warnings_after(range(1))
        assert re.search(r"ledger is at 90% of its limit \(9 commands.* will be refused", warnings_after(range(1, 9)))
        assert re.search(r"ledger is at 100% of its limit .* are refused", warnings_after(range(9, 10)))


def test_commands_that_wait_for_an_operator_are_named_although_the_resource_is_healthy(tmp_path: Path) -> None:
    with Cluster(tmp_path, definitions=LEDGER) as cluster:
        to = ("--endpoints", cluster.endpoints)
        assert "dead" not in run("status", *to).stdout
        assert cluster.client.submit(Command("late", "ledger", "credit", "", {}, 0, 1)).state == "dead"
        shown = run("status", *to).stdout
        assert "health: ledger ok" in shown
        assert "resource ledger: 1 dead:  fencepost command list --state dead --resource ledger" in shown
        result = run("check", "health", *to)
        assert (result.exit_code, "resource ledger: 1 dead" in result.stdout) == (0, True)
        assert run("command", "list", "--state", "in-doubt", "-o", "jsonl", *to).stdout == ""


def test_status_names_commands_in_doubt(cluster: Cluster) -> None:
    cluster.add("in-doubt", "u1")
    shown = run("status", "--endpoints", cluster.endpoints).stdout
    assert re.search(r"resource \w+: \d+ in doubt:  fencepost command list --state in-doubt", shown)


def test_conflict_between_histories_fails_the_check_and_is_a_metric(tmp_path: Path) -> None:
    with Cluster(tmp_path, definitions=LEDGER) as cluster:
        node = cluster.nodes["n1"]
        node.history.history.conflicts = lambda: {"n2": "it comes from another founding"}
        result = run("check", "health", "--endpoints", cluster.endpoints)
        assert (result.exit_code, "explain HISTORY_CONFLICT" in result.stdout) == (8, True)
        assert b'fencepost_findings{cause="history-conflict"' in cluster.do(lambda: scrape(node)[0])


@pytest.mark.parametrize(
    ("cause", "remedy", "shown"),
    [
        ("node-stalled", "fencepost status", "if it is catching up, wait; otherwise read its log, and upgrade or "),
        ("unread-source", "find out why:  fencepost status", "make that source available, or turn off its "),
        ("unavailable", "start it, or remove it; see:  fencepost status", "start it, or remove it\n"),
        ("unavailable", "stop the copy, and see how to go on: fencepost check health", "stop the copy\n"),
        ("errors", "fencepost status --endpoints other:1", "fencepost status --endpoints other:1\n"),
        ("errors", "fencepost status, or allow more time", ""),
        ("errors", "fencepost status", ""),
    ],
)
def test_no_remedy_leads_back_to_the_same_findings(cluster: Cluster, cause: str, remedy: str, shown: str) -> None:
    def troubled(status: dict[str, Any]) -> dict[str, Any]:
        status["resources"]["ledger"]["health"] |= {"state": "degraded", "last_error": "it waits", "remedy": remedy}
        return status | {
            "findings": [to_wire(Finding("resource", "ledger", Severity.DEGRADED, cause, "it waits", remedy))]
        }

    cluster.tap.rewrite["status"] = troubled
    to = ("--endpoints", cluster.endpoints)
    for words in (("status",), ("check", "health")):
        text = run(*words, *to).stdout
        assert re.search(f"remedy: +{re.escape(shown)}", text) if shown else "remedy" not in text, text
    body = run_json("status", *to)[1]
    assert body["resources"]["ledger"]["health"]["remedy"] == body["findings"][0]["remedy"]


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({}, "the leader n1 has not begun to work on it yet"),
        ({"role": "follower"}, "n1 has answered, but does not lead"),
    ],
)
def test_unknown_health_says_why(cluster: Cluster, changes: dict[str, Any], why: str) -> None:
    status = replace(cluster.client.status(), findings=[], **changes)
    status.resources["ledger"].health = None
    [ledger] = [each for each in health_notes.of_all(status) if each.name == "ledger"]
    assert ledger.summary(Renderer()) == f"unknown: {why}"


@pytest.mark.parametrize("words", [("check", "health"), ("resource", "list")])
def test_health_comes_from_the_successor_of_a_leader_that_was_just_deposed(tmp_path: Path, words) -> None:
    with Cluster(tmp_path, THREE) as cluster:
        roles = []

        def depose(status: dict[str, Any]) -> dict[str, Any]:
            """n2 steps down once the client has found it, and n1 campaigns once n2 has answered as a follower."""
            if status["node_id"] == "n2":
                roles.append(status["role"])
                if roles == ["leader"]:
                    cluster.nodes["n2"].loop.step_down("a test")
                elif status["role"] == "follower" and roles.count("follower") == 1:
                    cluster.nodes["n1"].loop.campaign()
            return status

        cluster.tap.rewrite["status"] = depose
        result = run(*words, "--endpoints", cluster.endpoints, "--timeout", "30s")
        assert "follower" in roles
        assert (result.exit_code, "unknown" in result.stdout) == (0, False), result.stdout


def test_the_strict_check_sees_a_followers_refused_reload_and_then_that_it_is_down(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("FENCEPOST_OUTBOX_STALL_AFTER", "1s")
    with Cluster(tmp_path, THREE, definitions=LEDGER) as cluster:
        name = next(name for name in THREE if name != cluster.client.status().node_id)

        def causes():
            code, body = run_json("check", "health", "--strict", "--endpoints", cluster.endpoints)
            assert code == (8 if body["findings"] else 0)
            return [(each["subject"], each["name"], each["cause"]) for each in body["findings"]]

        (tmp_path / f"{name}.toml").write_text("[node")
        cluster.do(cluster.nodes[name].reloader.request)  # As SIGHUP does.
        eventually(lambda: causes() == [("node", name, "reload-refused")], within_s=30, what="the follower's report")
        cluster.stop(name)
        eventually(lambda: ("node", name, "silent") in causes(), within_s=30, what="the finding of a silent node")
        assert run("check", "health", "--endpoints", cluster.endpoints).exit_code == 0
        assert f"warning: {name} has not answered for over 1s" in run("status", "--endpoints", cluster.endpoints).stderr
