"""``fencepost cluster events``: events from the log and from the nodes' memory, merged."""

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from fencepost.api.cluster import Election, Events, Stage
from fencepost.base.errors import NoEndpoint
from fencepost.base.replies import Token
from fencepost.cli.commands.cluster.events import merged

from .nodes import THREE, Cluster, unused_address
from .running import run, run_json, start


def test_events_of_the_log_and_all_nodes_are_sorted_by_time(tmp_path: Path) -> None:
    with Cluster(tmp_path, THREE, spare=("n4",)) as cluster:
        cluster.call("member.add", node="n4", address=cluster.peers["n4"], learner=True)
        cluster.call("cluster.transfer_leader", target="n1")
        events = ("cluster", "events", "--endpoints", cluster.endpoints)
        cluster.until(lambda: len(cluster.nodes["n1"].machine.elections) == 2, "the second election is recorded")
        cluster.settle()
        code, body = run_json(*events)
        assert code == 0
        times = [row["time_ns"] for row in body["items"]]
        assert times == sorted(times)
        said = [(row["event"], row["node"], row["resource"], row["detail"]) for row in body["items"]]
        expected = [
            ("activated", "n2", "ledger", "token 1.1"),
            ("members", "n2", None, "voters n1 n2 n3; learners n4"),
            ("follows", "n3", None, "n1"),
        ]
        assert [each for each in said if each in expected] == expected
        assert ("activated", "n1", "ledger", "token 1.2") in said
        elected = [row for row in body["items"] if row["event"] == "elected"]
        assert [(row["node"], row["term"]) for row in elected] == [("n2", 1), ("n1", 2)]
        assert all(f"{each['stage']} {each['seconds']:.3f} s" in elected[0]["detail"] for each in elected[0]["stages"])
        assert run_json(*events, "--last", "2")[1]["items"] == body["items"][-2:]
        table = run(*events).stdout.splitlines()
        assert table[0].split() == ["TIME", "EVENT", "NODE", "TERM", "INDEX", "RESOURCE", "DETAIL"]
        assert len(table) == len(said) + 1


def test_refused_tokens_and_commands_taken_over_are_counted(degraded: Cluster) -> None:
    def troubled(body: dict[str, Any]) -> dict[str, Any]:
        last = body["happened"][-1]
        refused = {name: last[name] for name in ("number", "time_ns", "node", "term")}
        body["happened"] = [refused | {"event": "stale-refused", "resource": "ledger", "times": 2}]
        body["activations"][0] |= {"returned": 3, "in_doubt": 1}
        return body

    degraded.tap.rewrite["events"] = troubled
    details = {row["detail"] for row in run_json("cluster", "events", "--endpoints", degraded.endpoints)[1]["items"]}
    assert {"its token was refused 2 times", "token 1.1, 3 taken over, 1 in doubt"} <= details


def test_unreachable_nodes_are_named(degraded: Cluster) -> None:
    result = run("cluster", "events", "--endpoints", degraded.endpoints)
    assert result.exit_code == 0
    assert f"warning: n3 ({degraded.addresses['n3']}) does not answer; its events are missing" in result.stderr
    assert run("cluster", "events", "--endpoints", unused_address()).exit_code == 3


def test_an_election_is_listed_once_with_its_latest_progress() -> None:
    def election(index: int, term: str, *stages: str) -> Election:
        return Election(index, index, "n1", Token("1", term), [Stage(stage, 1.0) for stage in stages])

    behind = Events([election(3, "2", "elect")], [], [])
    ahead = Events([election(5, "2", "elect", "first-effect"), election(9, "4", "elect")], [], [])
    found = merged({"a": behind, "b": ahead, "c": NoEndpoint("connection refused")})
    assert [(row["term"], row["index"], row["detail"]) for row in found.values()] == [
        (2, 5, "elect 1.000 s, first-effect 1.000 s"),
        (4, 9, "elect 1.000 s"),
    ]
    # An election that has progressed further counts as a new row, so --follow prints it again.
    assert set(found) & set(merged({"a": behind})) == set()


@pytest.mark.slow
def test_follow_prints_each_event_once(tmp_path: Path) -> None:
    with Cluster(tmp_path, spare=("n2", "n3")) as cluster:
        cluster.settle()
        arguments = ("--interval", "10ms", "--endpoints", cluster.endpoints, "-o", "jsonl")
        process = start("cluster", "events", "--follow", "--last", "1", *arguments)
        assert process.stdout is not None
        assert json.loads(process.stdout.readline())["kind"] == "ClusterEvent"
        for node, learners in (("n2", "n2"), ("n3", "n2 n3")):
            cluster.call("member.add", node=node, address=cluster.peers[node], learner=True)
            assert json.loads(process.stdout.readline())["detail"] == f"voters n1; learners {learners}"
            cluster.begin_test()
            cluster.until(lambda: len(cluster.tap.sent("events")) > 3, "it goes on")
        process.send_signal(signal.SIGINT)
        rest, _ = process.communicate(timeout=20)
        assert (process.returncode, rest) == (130, b"")
