"""``fencepost check``: each check when it passes and when it fails."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from .nodes import LEDGER, Cluster, unused_address
from .running import error_of, run, run_json

pytestmark = pytest.mark.slow


def rows(cluster: Cluster, *words: str) -> tuple[int, dict[str, tuple[bool, str]]]:
    """The exit code, and the findings by name."""
    code, body = run_json("check", *words, "--endpoints", cluster.endpoints, "--timeout", "20s")
    assert body["kind"] == "Check"
    assert body["ok"] == (code == 0)
    return code, {row["name"]: (row["ok"], row["found"]) for row in body["items"]}


def test_check_live_requires_only_running_processes(trio: Cluster, leaderless: Cluster) -> None:
    code, found = rows(trio, "live")
    assert (code, len(found)) == (0, 3)
    code, found = rows(leaderless, "live")
    assert code == 8
    assert [ok for ok, _ in found.values()] == [True, True, False]
    up = run("check", "live", "--endpoints", leaderless.addresses["n1"])
    assert (up.exit_code, "n1, follower in term 0" in up.stdout) == (0, True), "it needs no leader"
    assert run("check", "live", "--endpoints", unused_address()).exit_code == 3


def test_check_ready_needs_a_confirmed_leader(trio: Cluster, leaderless: Cluster) -> None:
    assert rows(trio, "ready") == (
        0, {"leader": (True, "n2 in term 1, confirmed"), "resource ledger": (True, "active")},
    )  # fmt: skip
    assert run("check", "ready", "--endpoints", leaderless.endpoints).exit_code == 4
    # The followers have lost sight of the leader, whose lease has run out.
    trio.tap.rewrite["status"] = lambda each: (
        each | {"confirmed": False, "leader": "n2" if each["role"] == "leader" else ""}
    )
    code, found = rows(trio, "ready")
    assert (code, found["leader"]) == (8, (False, "n2 in term 1, unconfirmed"))


def test_a_leader_that_is_stopping_is_not_ready(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.do(cluster.nodes["n1"].service.stop_admitting)
        code, found = rows(cluster, "ready")
        assert (code, found["admitting"]) == (8, (False, "stopping"))
        waited = run("wait", "--for", "ready", "--timeout", "300ms", "--endpoints", cluster.endpoints)
        assert waited.exit_code == 8


@pytest.mark.requirement(66)
def test_check_ready_ignores_resources_that_are_not_required(tmp_path: Path) -> None:
    broken = LEDGER.replace("ledger.db", "missing/ledger.db")
    optional = broken.replace("resources.ledger", "resources.extra") + "required = false\n"
    with Cluster(tmp_path, definitions=broken + optional) as cluster:
        code, found = rows(cluster, "ready")
        assert (code, found["resource ledger"][0], found["resource extra"][0]) == (8, False, True)
        assert re.fullmatch(r"fencing: .*missing.*", found["resource ledger"][1])
        assert re.fullmatch(r"fencing: .*missing.* \(not required\)", found["resource extra"][1])
        error = error_of(run("check", "ready", "--endpoints", cluster.endpoints, "-o", "json"))
        assert (error["code"], error["message"]) == ("CHECK_FAILED", "not ready: resource ledger")
        code, found = rows(cluster, "fences")
        assert (code, found["ledger"][0], "missing" in found["ledger"][1]) == (8, False, True)


def test_check_lag_uses_the_leaders_view_of_every_member(trio: Cluster, degraded: Cluster) -> None:
    trio.settle()
    code, found = rows(trio, "lag", "--entries", "0")
    assert (code, found["n2"]) == (0, (True, "leads; lacks 0 entries"))
    assert re.fullmatch(r"heard \d\.\d s ago; lacks 0 entries", found["n1"][1])
    code, found = rows(degraded, "lag")
    assert (code, found["n3"]) == (8, (False, f"never heard from; lacks {degraded.settle()} entries"))

    def lagging(body: dict[str, Any]) -> dict[str, Any]:
        body["members"][0] |= {"behind": 7, "last_contact_s": 0.1}
        return body

    trio.tap.rewrite["member.list"] = lagging
    assert rows(trio, "lag", "--entries", "7")[0] == 0
    code, found = rows(trio, "lag", "--entries", "6")
    assert (code, found["n1"]) == (8, (False, "heard 0.1 s ago; lacks 7 entries"))


def test_a_node_is_safe_to_stop_only_if_a_majority_remains(trio: Cluster, degraded: Cluster) -> None:
    code, found = rows(trio, "quorum-critical", "n3")
    assert (code, found) == (0, {"voters": (True, "2 of 3 without it, 2 needed")})
    code, found = rows(trio, "quorum-critical", "n2")
    assert (code, found["leader"][0]) == (0, True), "leading is no reason, and is said"
    code, found = rows(degraded, "quorum-critical", "n1")
    assert (code, found["voters"]) == (8, (False, "1 of 3 without it, 2 needed"))
    # n3 is already down, so stopping it cannot cost the majority.
    assert rows(degraded, "quorum-critical", "n3")[0] == 0
    result = run("check", "quorum-critical", "n9", "--endpoints", trio.endpoints)
    assert (result.exit_code, "n9 is not a member" in result.stderr) == (7, True)


def test_during_a_membership_change_the_old_majority_may_need_a_node(degraded: Cluster) -> None:
    def joint(body: dict[str, Any]) -> dict[str, Any]:
        body["members"] += [body["members"][0] | {"node": node} for node in ("n4", "n5")]
        body["configuration"] |= {"voters": ["n2", "n4", "n5"], "outgoing": ["n1", "n2", "n3"], "joint": True}
        return body

    degraded.tap.rewrite["member.list"] = joint
    code, found = rows(degraded, "quorum-critical", "n1")
    assert code == 8
    assert found["voters"] == (True, "3 of 3 without it, 2 needed; n1 has no vote there")
    assert found["outgoing"] == (False, "1 of 3 without it, 2 needed")


def test_check_fails_unless_each_fence_equals_the_leaders_token(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster, closing(sqlite3.connect(tmp_path / "ledger.db")) as ledger:
        assert rows(cluster, "fences") == (0, {"ledger": (True, f"1.1, held by {cluster.nodes['n1'].effects.holder}")})
        cluster.tap.rewrite["resource.fences"] = lambda body: {
            "resources": {"ledger": body["resources"]["ledger"] | {"error": "disk gone"}}
        }
        assert rows(cluster, "fences") == (8, {"ledger": (False, "disk gone")}), "the right token is not enough"
        cluster.begin_test()
        for change, found in (
            ("UPDATE fencepost_fence SET term = 0", "is 1.0, but the leader's token is 1.1"),
            ("UPDATE fencepost_fence SET incarnation = 2", "is 2.0, but the leader's token is 1.1"),
            ("DELETE FROM fencepost_fence", "never claimed"),
        ):
            with ledger:
                ledger.execute(change)
            assert rows(cluster, "fences") == (8, {"ledger": (False, found)})
