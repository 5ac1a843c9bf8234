"""Health in ``status``, ``resource list`` and ``check health``, and ``resource pause|resume``."""

from __future__ import annotations

import re
from pathlib import Path

from fencepost import Command, Wait

from .nodes import LEDGER, Cluster
from .running import run, run_json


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
