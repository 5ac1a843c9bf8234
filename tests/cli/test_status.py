"""``status``, ``wait`` and ``resource fences``."""

import json
import re
import signal
from pathlib import Path
from typing import Any

import pytest

from fencepost.api.method import to_wire
from fencepost.api.status import GetStatus, Status
from fencepost.base.errors import NoEndpoint, NoLeader
from fencepost.cli.advice import way_to_a_leader
from fencepost.cli.commands.health.cluster_view import ClusterView
from fencepost.cli.commands.health.leadership import leader_of, require_leader
from fencepost.cli.commands.health.status import show, summarise
from fencepost.cli.commands.health.status_notes import member_lines, node_notes, warnings
from fencepost.cli.output import Renderer

from .nodes import LEDGER, THREE, TOKEN, Cluster, unused_address
from .running import error_of, run, run_json, run_one_poll, start
from .statuses import MakeStatus, status_maker


@pytest.mark.requirement(94)
def test_status_shows_every_node_as_a_table_and_as_json(trio: Cluster) -> None:
    result = run("status", "--endpoints", trio.endpoints)
    assert result.exit_code == 0
    lines = result.stdout.splitlines()
    assert lines[0].split()[:5] == ["ENDPOINT", "NODE", "ROLE", "TERM", "LEADER"]
    assert [line.split()[1:5] for line in lines[1:4]] == [
        ["n1", "follower", "1", "n2"], ["n2", "leader", "1", "n2"], ["n3", "follower", "1", "n2"],
    ]  # fmt: skip
    assert "ledger:active" in lines[2]
    assert lines[4] == "leader n2 in term 1, confirmed; named by 3 of 3 voters"
    assert re.match(r"last election: n2 in term 1: .*elect \d\.\d{3} s", lines[5])
    code, body = run_json("status", "--endpoints", trio.endpoints)
    assert (code, body["apiVersion"], body["kind"]) == (0, "fencepost/v1", "Status")
    assert body["leader"]["confirmed"] is True
    assert [row["node"] for row in body["nodes"]] == ["n1", "n2", "n3"]
    assert body["warnings"] == []
    assert lines[0].split()[-3:] == ["RELEASE", "DATA", "NOTE"]
    assert re.fullmatch(rf"{body['nodes'][0]['version']} [\d.]+[KM]iB -", " ".join(lines[1].split()[-3:]))


def test_tsv_and_jsonl_have_one_row_per_node(trio: Cluster) -> None:
    tsv = run("status", "--endpoints", trio.endpoints, "-o", "tsv").stdout.splitlines()
    assert [line.split("\t")[1] for line in tsv] == ["node", "n1", "n2", "n3"]
    assert tsv[0].split("\t")[9:] == ["pending", "note", "release", "data_bytes"]
    rows = [
        json.loads(line) for line in run("-o", "jsonl", "status", "--endpoints", trio.endpoints).stdout.splitlines()
    ]
    assert [(row["apiVersion"], row["node"]) for row in rows] == [("fencepost/v1", node) for node in ("n1", "n2", "n3")]


def test_no_leader_exits_with_4_and_no_endpoint_with_3(leaderless: Cluster) -> None:
    result = run("status", "--endpoints", leaderless.endpoints, "-o", "json")
    assert result.exit_code == 4
    assert json.loads(result.stdout)["leader"] is None
    tried = error_of(result)["tried"]
    assert tried[0] == f"{leaderless.addresses['n1']}  up, follower in term 0 (n1)"
    assert "refused" in tried[2]
    result = run("status", "--endpoints", unused_address())
    assert (result.exit_code, "error NO_ENDPOINT: no node could be reached" in result.stderr) == (3, True)
    assert "unreachable" in result.stdout


def test_differing_definitions_are_a_warning(tmp_path: Path) -> None:
    with Cluster(tmp_path, THREE, down=("n3",)) as cluster:
        file = tmp_path / "n3.toml"
        file.write_text(file.read_text().replace(":lane, 1)", ":lane, 2)"))
        cluster.start("n3")
        result = run("status", "--endpoints", cluster.endpoints)
        assert result.exit_code == 0
        assert re.search(
            r"warning: the nodes' resource and effect definitions differ: n1, n2 \w+; n3 \w+\n", result.stderr
        )
        for output in ("table", "json"):
            quiet = run("status", "--endpoints", cluster.endpoints, "-q", "-o", output)
            assert "definitions differ" in quiet.stderr, "a warning is no notice"


@pytest.fixture(scope="module")
def node(running_trio: Cluster) -> MakeStatus:
    return status_maker(running_trio)


def test_commands_for_a_resource_that_is_not_defined_are_counted_and_named(node: MakeStatus) -> None:
    resources = {"ledger": {"pending": 2}}
    body = summarise(ClusterView({"a:1": node("n1", "leader", 3, "n1", resources=resources, undefined={"legder": 1})}))
    row = body["nodes"][0]
    assert (row["pending"], row["error"]) == (3, "legder: not defined here, and 1 waiting for it")


@pytest.mark.parametrize(("excluded", "conflicts"), [("wiped", {}), ("", {"n3": "another backup"})])
def test_higher_term_of_another_history_does_not_depose_the_leader(node: MakeStatus, excluded, conflicts) -> None:
    answers = {
        "n1:1": node("n1", "leader", 2, "n1", confirmed=True, history={"conflicts": conflicts}),
        "n3:1": node("n3", "follower", 9, "", confirmed=False, history={"excluded": excluded}),
    }
    assert leader_of(ClusterView(answers)).confirmed
    assert ["HISTORY_CONFLICT" in each for each in warnings(ClusterView(answers))] == [True]


@pytest.mark.parametrize(
    ("states", "members", "advice"),
    [
        ("up down down", {}, r"a majority needs 2 of the 3 voters; start those that are down: n2, n3"),
        ("up up down", {}, r"a majority of the voters is up; if no election succeeds, check .*"),
        ("up up excluded", {}, r"a majority of the voters is up; .*"),
        ("up apart down", {}, r"the voters that are up have different histories:  fencepost explain HISTORY_CONFLICT"),
        ("up excluded down", {}, r".*; those that are excluded do not count: n2; start those that are down: n3"),
        ("excluded down down", {}, r".*; those that are excluded do not count: n1; start those that are down: n2, n3"),
        ("up excluded excluded", {}, r"excluded voters \(n2, n3\) leave no majority; restart .* --dry-run"),
        ("down excluded excluded", {}, r".* leave no majority, even with those that are down \(n1\); .* --dry-run"),
        ("up down excluded", {"voters": ["n1", "n2"]}, r"a majority needs 2 of the 2 voters; .* down: n2"),
        ("up up excluded", {"outgoing": ["n1", "n3"]}, r"excluded voters \(n3\) leave no majority; .*"),
        ("up", {"voters": []}, r"the nodes that answer are not members; .* or else restore a backup"),
    ],
)
def test_without_a_leader_the_advice_fits_the_voters(node: MakeStatus, states: str, members, advice: str) -> None:
    histories = {"up": {}, "excluded": {"excluded": "wiped"}, "apart": {"conflicts": {"n1": "another backup"}}}
    answers = {
        f"{name}:1": node(name, "follower", 1, "", history=histories[state], **members)
        if state in histories
        else NoEndpoint("connection refused")
        for name, state in zip(THREE, states.split(), strict=False)
    }
    with pytest.raises(NoLeader) as raised:
        require_leader(ClusterView(answers))
    assert way_to_a_leader(ClusterView(answers), []) in ("", raised.value.next_step)
    assert re.fullmatch(advice, raised.value.next_step)


def test_a_resources_error_is_shown_whatever_words_it_begins_with(node: MakeStatus) -> None:
    status = node("n1", "leader", 5, "n1")
    status.resources["ledger"].last_error = "the cluster is held by the bank"
    assert list(node_notes(status, [])) == ["ledger: the cluster is held by the bank"]


def test_status_shows_both_foundings(node: MakeStatus) -> None:
    origins = {"n1": "founding on Monday", "n2": "founding on Friday", "n3": "founding on Friday", "n4": ""}
    answers = {f"{name}:1": node(name, "follower", 1, "", history={"origin": each}) for name, each in origins.items()}
    assert any(
        "n1 from the founding on Monday; n2, n3 from the founding on Friday;" in each
        for each in warnings(ClusterView(answers))
    )


def test_status_warns_of_a_node_without_the_state_machine_of_the_others(node: MakeStatus) -> None:
    machines = {"n1": True, "n2": None, "n3": False}
    answers = {f"{name}:1": node(name, "follower", 1, "", state_machine=has) for name, has in machines.items()}
    assert ["state machine is missing on n3," in each for each in warnings(ClusterView(answers))] == [True]


def test_a_leader_is_confirmed_by_a_majority_or_its_lease(node: MakeStatus) -> None:
    def leader(**answers: Any) -> tuple[Any, ...] | None:
        found = leader_of(ClusterView({f"{name}:1": answer for name, answer in answers.items()}))
        return found and (found.node, found.term, found.confirmed, found.gone)

    away = NoEndpoint("connection refused")
    leads = node("n1", "leader", 5, "n1")
    assert leader(n1=leads, n2=node("n2", "follower", 5, "n1")) == ("n1", 5, True, False)
    # A node's own claim to be leader is confirmed only if it has heard from a quorum within its lease.
    assert leader(n1=leads, n2=away) == ("n1", 5, False, False)
    assert leader(n1=node("n1", "leader", 5, "n1", confirmed=True), n2=away) == ("n1", 5, True, False)
    # Followers may go on naming a leader that has died.
    assert leader(n1=away, n2=node("n2", "follower", 5, "n1"), n3=node("n3", "follower", 5, "n1")) == (
        "n1", 5, False, True,
    )  # fmt: skip
    # A frozen leader that wakes still considers itself leader, though the others have elected a new one.
    assert leader(n1=leads, n2=node("n2", "leader", 6, "n2"), n3=node("n3", "follower", 6, "n2")) == (
        "n2", 6, True, False,
    )  # fmt: skip
    assert leader(n1=leads, n2=node("n2", "candidate", 6, "")) == ("n1", 5, False, False)
    assert leader(n2=node("n2", "candidate", 6, "")) is None


def test_during_a_membership_change_both_majorities_must_name_the_leader(node: MakeStatus) -> None:
    joint = {"voters": ["n1", "n4", "n5"], "outgoing": ["n1", "n2", "n3"], "joint": True}

    def confirmed(*names: str) -> bool:
        leads = {"n1:1": node("n1", "leader", 5, "n1", **joint)}
        found = summarise(
            ClusterView(leads | {f"{name}:1": node(name, "follower", 5, "n1", **joint) for name in names})
        )
        return found["leader"].confirmed

    assert not confirmed("n4", "n5")
    assert not confirmed("n2", "n3")
    assert confirmed("n2", "n4")
    body = summarise(ClusterView({"n1:1": node("n1", "leader", 5, "n1", **joint)}))
    assert body["members"]["joint"] is True
    assert list(member_lines(node("n1", "leader", 5, "n1", **joint))) == [
        "a membership change is in progress: from n1 n2 n3 to n1 n4 n5"
    ]


def test_the_role_shows_a_nodes_membership(node: MakeStatus) -> None:
    more = {"voters": ["n1", "n2"], "learners": ["n4"]}
    body = summarise(
        ClusterView(
            {
                "n1:1": node("n1", "leader", 5, "n1", **more),
                "n2:1": node("n2", "follower", 5, "n1", **more),
                "n3:1": node("n3", "follower", 4, ""),  # n3 was removed, and does not know it.
                "n4:1": node("n4", "follower", 5, "n1", **more),
                "n5:1": node("n5", "follower", 0, "", voters=[]),
            }
        )
    )
    parts = {row["node"]: row["part"] for row in body["nodes"]}
    assert parts == {"n1": None, "n2": None, "n3": "no member", "n4": "learner", "n5": "waiting"}
    assert body["members"] == {"voters": ["n1", "n2"], "outgoing": [], "learners": ["n4"], "joint": False}
    assert list(member_lines(node("n1", "leader", 5, "n1", **more))) == ["learners, which do not vote: n4"]
    # A node that is waiting to be added has not been removed.
    assert summarise(ClusterView({"n5:1": node("n5", "follower", 0, "", voters=[])}))["nodes"][0]["part"] == "waiting"


def test_snapshot_transfers_and_members_that_were_not_asked_are_shown(trio: Cluster) -> None:
    snapshot = {"last_index": 1200, "size_bytes": 4_000_000, "received_bytes": 1_000_000}
    absent = unused_address()

    def sending(status: dict[str, Any]) -> dict[str, Any]:
        if status["role"] == "leader":
            status["peers"]["n4"] = status["peers"]["n1"] | {"client_address": absent, "snapshot": snapshot}
        return status | {"snapshot_index": 1200, "learners": ["n4"]}

    trio.tap.rewrite["status"] = sending
    result = run("status", "--endpoints", trio.endpoints)
    lines = result.stdout.splitlines()
    assert [line.split()[7] for line in lines[:4]] == ["SNAPSHOT", "1200", "1200", "1200"]
    assert lines[2].endswith("n4 is being sent a snapshot of 4,000,000 bytes: 25%")
    assert lines[6] == "learners, which do not vote: n4"
    assert lines[4].split()[:3] == [absent, "n4", "unreachable"]
    _, body = run_json("status", "--endpoints", trio.endpoints)
    assert body["nodes"][0]["snapshot_index"] == 1200
    assert body["nodes"][1]["peers"]["n4"]["snapshot"] == snapshot
    # A member that is among the endpoints has one row too.
    _, body = run_json("status", "--endpoints", f"{absent},{trio.endpoints}")
    assert [row["node"] for row in body["nodes"]] == ["n4", "n1", "n2", "n3"]


def test_a_node_whose_state_diverged_is_reported(node: MakeStatus) -> None:
    digest = {"index": 3000, "digests": {"2": "01ab"}, "agreed_index": 2000, "differences": 0}
    quiet = node("n1", "leader", 7, "n1", state_digest=digest)
    loud = node("n2", "follower", 7, "n1", state_digest=digest | {"differences": 2, "differs_from": ["n3"]})
    rows = to_wire(summarise(ClusterView({"n1:1": quiet, "n2:1": loud})))["nodes"]
    assert rows[0]["error"] is None
    assert "STATE_DIVERGED" in rows[1]["error"]
    assert rows[1]["state_digest"]["differences"] == 2


def outbox(**more: int) -> dict[str, int]:
    return {"operations": 0, "forgotten": 0, "retention_ns": 0, "retention_count": 0} | more


def test_retention_comes_from_the_node_that_has_applied_most(node: MakeStatus) -> None:
    behind = node("n1", "leader", 7, "n1", outbox=outbox(operations=1))
    ahead = node("n2", "follower", 7, "n1", outbox=outbox(operations=1234, forgotten=5), applied_index=9)
    body = to_wire(summarise(ClusterView({"n1:1": behind, "n2:1": ahead})))
    assert body["outbox"]["operations"] == 1234
    assert body["nodes"][0]["outbox"]["operations"] == 1
    assert summarise(ClusterView({"n1:1": NoEndpoint("connection refused")}))["outbox"] is None


@pytest.mark.parametrize(
    ("retention", "said"),
    [
        ({}, "unlimited"),
        ({"retention_ns": 30 * 86_400_000_000_000}, "30d"),
        ({"retention_ns": 90_000_000_000, "retention_count": 1_000_000}, "90s or 1,000,000 finished commands"),
    ],
)
def test_retention_is_shown_in_one_line(
    node: MakeStatus, retention: dict[str, int], said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    found = outbox(operations=1234, forgotten=5, **retention)
    show(Renderer(), ClusterView({"n1:1": node("n1", "leader", 7, "n1", outbox=found)}))
    assert f"commands: 1,234 remembered, 5 forgotten; retention {said}" in capsys.readouterr().out.splitlines()


def test_retention_is_not_called_unlimited_before_the_log_has_one(
    node: MakeStatus, capsys: pytest.CaptureFixture[str]
) -> None:
    show(Renderer(), ClusterView({"n1:1": node("n1", "leader", 7, "n1", outbox=outbox(operations=0, forgotten=0))}))
    assert "retention" not in capsys.readouterr().out


def test_differing_retention_settings_are_a_warning(node: MakeStatus) -> None:
    def wants(name: str, window_ns: int, ended_max: int) -> Status:
        return node(name, "follower", 7, "n1", retention_wanted={"window_ns": window_ns, "ended_max": ended_max})

    alike = {"n1:1": wants("n1", 60_000_000_000, 5), "n2:1": wants("n2", 60_000_000_000, 5)}
    assert list(warnings(ClusterView(alike))) == []
    assert list(warnings(ClusterView({**alike, "n3:1": wants("n3", 0, 0)}))) == [
        "the nodes' [outbox] retention differs, and the leader's applies: "
        "n1, n2 1m or 5 finished commands; n3 unlimited"
    ]


@pytest.mark.scenario("S49")
def test_differing_timeouts_are_a_warning(node: MakeStatus) -> None:
    def waits(name: str, election_timeout_ms: int) -> Status:
        timing = {"heartbeat_ns": 100_000_000, "election_timeout_ns": election_timeout_ms * 1_000_000}
        return node(name, "follower", 7, "n1", timing=timing)

    assert list(warnings(ClusterView({"n1:1": waits("n1", 1000), "n2:1": waits("n2", 1000)}))) == []
    assert list(warnings(ClusterView({"n1:1": waits("n1", 1000), "n2:1": waits("n2", 500)}))) == [
        "the nodes' [raft] times differ, so the shortest election timeout applies to every leader: "
        "n1 1s with heartbeats of 100ms; n2 500ms with heartbeats of 100ms"
    ]


@pytest.mark.scenario("S30")
def test_an_unconfirmed_leader_is_labelled(trio: Cluster) -> None:
    """The leader is cut off from its followers and its lease has run out, but it has not stepped down yet."""
    trio.tap.frozen |= {"n1", "n3"}
    trio.tap.rewrite["status"] = lambda status: status | {"confirmed": False}
    result = run("status", "--endpoints", trio.endpoints, "--timeout", "500ms")
    assert result.exit_code == 0
    assert "leader n2 in term 1, UNCONFIRMED: named by 1 of 3 voters" in result.stdout


@pytest.mark.slow
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_watch_runs_until_a_signal(trio: Cluster, number: int, code: int) -> None:
    process = start("status", "--watch", "--interval", "10ms", "--endpoints", trio.endpoints, "-o", "jsonl")
    assert process.stdout is not None
    seen = [json.loads(process.stdout.readline())["node"] for _ in range(7)]
    assert seen == ["n1", "n2", "n3"] * 2 + ["n1"]
    process.send_signal(number)
    process.communicate(timeout=20)
    assert process.returncode == code


def test_watch_ends_quietly_when_its_reader_has_gone(trio: Cluster) -> None:
    process = start("status", "--watch", "--interval", "10ms", "--endpoints", trio.endpoints, "-o", "tsv")
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdout.readline()
    process.stdout.close()
    process.stdout = None
    assert process.wait(timeout=20) == 0
    assert process.communicate(timeout=20)[1] == b""


def test_wait_succeeds_for_the_conditions_leader_ready_and_applied(trio: Cluster) -> None:
    code, body = run_json("wait", "--for", "leader", "--endpoints", trio.endpoints)
    assert (code, body["found"]) == (0, "leader n2 in term 1, confirmed")
    code, body = run_json("wait", "--for", "ready", "--endpoints", trio.endpoints)
    assert (code, body["found"]) == (0, "leader n2 in term 1; ledger:active")
    at = trio.settle()
    code, body = run_json("wait", "--for", f"applied={at}", "--endpoints", trio.endpoints)
    assert (code, body["found"]) == (0, f"applied n1:{at}, n2:{at}, n3:{at}")
    result = run_one_poll("wait", "--for", f"applied={at + 1}", "--endpoints", trio.endpoints)
    assert result.exit_code == 8
    assert f"applied={at + 1} did not hold in time; applied n1:{at}, n2:{at}, n3:{at}" in result.stderr


def test_wait_for_applied_waits_for_a_learner_but_not_for_a_removed_node(tmp_path: Path) -> None:
    with Cluster(tmp_path, spare=("n2",), definitions="") as cluster:
        cluster.start("n2")
        cluster.call("member.add", node="n2", address=cluster.peers["n2"], learner=True)
        cluster.until(lambda: cluster.nodes["n2"].loop.raft.configuration.members, "n2 has joined")
        at = cluster.settle()
        cluster.tap.rewrite["status"] = lambda each: each | {"applied_index": 1} if each["node_id"] == "n2" else each
        wait = ("wait", "--for", f"applied={at}", "--endpoints", ",".join(cluster.addresses.values()))
        result = run_one_poll(*wait)
        assert (result.exit_code, f"applied n1:{at}, n2:1" in result.stderr) == (8, True)
        removed = cluster.call("member.remove", node="n2")
        assert run_json(*wait)[1]["found"] == f"applied n1:{removed['index']}"


@pytest.mark.slow
@pytest.mark.requirement(65, 66)
def test_wait_reports_why_a_resource_is_inactive_and_ends_when_it_is_active(tmp_path: Path) -> None:
    with Cluster(tmp_path, definitions=LEDGER.replace("ledger.db", "later/ledger.db")) as cluster:
        wait = ("wait", "--for", "ready", "--endpoints", cluster.endpoints)
        result = run_one_poll(*wait)
        assert result.exit_code == 8
        assert re.search(r"leader n1 in term 1; ledger:fencing \(.*later.*\)", result.stderr), result.stderr
        cluster.begin_test()
        process = start(*wait, "-o", "json")
        cluster.until(lambda: len(cluster.tap.sent("status")) >= 2, "it is polling")
        assert process.poll() is None
        (tmp_path / "later").mkdir()
        found = json.loads(process.communicate(timeout=60)[0])["found"]
        assert (process.returncode, found) == (0, "leader n1 in term 1; ledger:active"), "past trouble is not shown"


def test_a_frozen_node_does_not_use_up_the_timeout(trio: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost.cli.commands.health.wait.STATUS_TIMEOUT_S", 0.2)
    trio.tap.frozen.add("n3")
    code, body = run_json("wait", "--for", "ready", "--endpoints", trio.endpoints, "--timeout", "60s")
    assert (code, body["found"]) == (0, "leader n2 in term 1; ledger:active")
    result = run("status", "--endpoints", trio.endpoints, "--timeout", "200ms")
    assert result.exit_code == 0
    assert result.stdout.splitlines()[3].endswith("no answer within 0.2 s")


def test_wait_can_wait_for_the_state_of_a_command(trio: Cluster) -> None:
    wait = ("--endpoints", trio.endpoints)
    assert run("wait", "--for", "command=a:b:done", *wait, "--timeout", "300ms").exit_code == 8
    run("submit", "ledger", "credit", "--id", "a:b", "--endpoints", trio.endpoints)
    assert run("wait", "--for", "command=a:b:done", *wait).exit_code == 0
    assert run("wait", "--for", "command=a:b:succeeded", *wait).exit_code == 0
    result = run("wait", "--for", "command=a:b:dead", "--endpoints", trio.endpoints, "--timeout", "60s")
    assert result.exit_code == 8
    assert "command=a:b:dead can no longer hold; command a:b is succeeded" in result.stderr


def test_wait_refuses_an_unknown_state() -> None:
    result = run("wait", "--for", "command=a:succeded", "--endpoints", unused_address())
    assert result.exit_code == 2
    assert "no state 'succeded'; did you mean 'succeeded'?" in result.stderr


def test_wait_exits_with_4_without_a_leader_and_with_3_without_a_reachable_node(leaderless: Cluster) -> None:
    assert run_one_poll("wait", "--for", "leader", "--endpoints", leaderless.endpoints).exit_code == 4
    assert run_one_poll("wait", "--for", "ready", "--endpoints", unused_address()).exit_code == 3


@pytest.mark.parametrize("text", ["lead", "applied=x", "applied=", "command=x", "command=:done", "command", "ready=1"])
def test_an_unknown_condition_is_a_usage_error(text: str) -> None:
    result = run("wait", "--for", text)
    assert (result.exit_code, "write leader, ready, node=ID:caught-up, applied=N" in result.stderr) == (2, True)


def test_resource_fences_shows_the_token_and_holder_of_each_fence(trio: Cluster) -> None:
    holder = trio.nodes["n2"].effects.holder
    result = run("resource", "fences", "--endpoints", trio.endpoints)
    assert result.stdout.splitlines()[1].split() == ["ledger", "sqlite", "fenced", "1.1", holder, "active", "-"]
    _, body = run_json("resource", "fences", "--endpoints", trio.endpoints)
    assert body["items"][0]["token"] == TOKEN


def test_status_warns_of_clock_skew_and_a_lowered_guarantee(trio):
    answers = {"n2": trio.call("status") | {"peers": {}}}
    answers["n2"]["clock"] = {"skew_s": {"n1": 40 * 86_400, "n2": 0, "n3": -9}, "skewed": ["n1", "n3"], "ahead_s": 7200}
    answers["n2"]["resources"]["ledger"] |= {"guarantee": "keyed", "guarantee_reason": "appendonly is off"}
    assert list(warnings(ClusterView({"n2": GetStatus().parse_reply(answers["n2"])}))) == [
        "clock skew: n1 is 40.0 days ahead of the majority; check its time synchronisation",
        "clock skew: n3 is 9.0 s behind the majority; check its time synchronisation",
        "the guarantee of resource ledger is keyed: appendonly is off",
        "clock skew: cluster time is 2.0 h ahead of the nodes' clocks, and never goes back",
    ]


def test_wait_for_applied_fails_cleanly_if_no_endpoint_is_a_member(trio):
    trio.tap.rewrite["status"] = lambda status: status | {"voters": ["n2", "n3"]}
    assert run("wait", "--for", "applied=1", "--endpoints", trio.addresses["n1"], "--timeout", "300ms").exit_code == 8
