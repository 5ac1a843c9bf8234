"""``member list|add|promote|remove`` and ``cluster transfer-leader|step-down``."""

import json
import os
import pty
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fencepost.api.members import Member, Membership
from fencepost.base.errors import TransferRefused
from fencepost.cli.commands.cluster.member import consequences
from fencepost.cli.output import NotPromoted, Renderer
from fencepost.raft.core.configuration import Configuration

from ..processes import start_process
from .nodes import THREE, Cluster, unused_address
from .running import PROGRAM, environment, error_of, run, run_json

pytestmark = pytest.mark.slow


def at(cluster: Cluster, *arguments: str) -> tuple[str, ...]:
    return (*arguments, "--endpoints", cluster.endpoints)


CHANGES = ("member.add", "member.promote", "member.remove", "cluster.transfer_leader", "cluster.step_down")


@pytest.fixture
def own(tmp_path: Path) -> Iterator[Cluster]:
    """Three voters, led by n2, that a test may change. The spare n4 has not started."""
    with Cluster(tmp_path, THREE, spare=("n4",), definitions="") as cluster:
        yield cluster


def configuration(cluster: Cluster) -> dict[str, Any]:
    return cluster.call("member.list")["configuration"]


# -- list -------------------------------------------------------------------------------------------


def test_list_counts_an_unreachable_voter_when_it_says_how_many_more_may_be_lost(degraded: Cluster) -> None:
    last_line = run(*at(degraded, "member", "list")).stdout.splitlines()[-1]
    assert last_line == "3 voters, a majority is 2; n3 does not answer: none may be lost"


def test_list_shows_members_and_their_progress(own: Cluster) -> None:
    run(*at(own, "member", "add", "n4", own.peers["n4"], "--learner"))
    last, peers = own.settle(), own.peers
    own.until(lambda: own.nodes["n2"].loop.raft.progress["n1"].match_index == last, "n1 has answered")
    own.until(lambda: own.nodes["n2"].loop.raft.progress["n3"].match_index == last, "n3 has answered")
    result = run(*at(own, "member", "list"))
    assert result.exit_code == 0
    assert re.sub(r"\d\.\d s ago", "0.1 s ago", result.stdout).splitlines() == [
        "NODE  PART     LEADER  ADDRESS          CONNECTED  MATCH  BEHIND  LAST HEARD",
        f"n1    voter    -       {peers['n1']}  yes        {last:<5}  0       0.1 s ago",
        f"n2    voter    yes     {peers['n2']}  -          {last:<5}  -       -",
        f"n3    voter    -       {peers['n3']}  yes        {last:<5}  0       0.1 s ago",
        f"n4    learner  -       {peers['n4']}  no         0      {last:<6}  never",
        "3 voters, a majority is 2: 1 may be lost",
    ]
    _, body = run_json(*at(own, "member", "list"))
    assert (body["apiVersion"], body["kind"]) == ("fencepost/v1", "MemberList")
    assert [row["node"] for row in body["items"]] == ["n1", "n2", "n3", "n4"]
    assert body["configuration"]["learners"] == ["n4"]
    rows = [json.loads(line) for line in run(*at(own, "member", "list", "-o", "jsonl")).stdout.splitlines()]
    assert [(row["kind"], row["node"]) for row in rows] == [("Member", f"n{number}") for number in range(1, 5)]
    assert run(*at(own, "member", "list", "-o", "tsv")).stdout.splitlines()[4].split("\t")[:3] == [
        "n4", "learner", "",
    ]  # fmt: skip


def test_without_a_leader_members_are_listed_only_if_a_stale_read_is_requested(
    leaderless: Cluster, trio: Cluster
) -> None:
    result = run(*at(leaderless, "member", "list", "--timeout", "300ms"))
    assert (result.exit_code, "fencepost member list --stale" in result.stderr) == (4, True)
    stale = run(*at(leaderless, "member", "list", "--stale"))
    assert (stale.exit_code, stale.stdout.splitlines()[-1]) == (0, "not confirmed; of unknown age")
    stale = run(*at(trio, "member", "list", "--stale"))
    assert re.fullmatch(r"not confirmed; at most \d+\.\d s old", stale.stdout.splitlines()[-1])
    assert run("member", "list", "--endpoints", unused_address()).exit_code == 3


def test_list_shows_a_joint_configuration_and_former_members(trio: Cluster) -> None:
    joint = {"voters": ["n1", "n4"], "outgoing": ["n1", "n2", "n3"], "retired": ["n0"], "joint": True}
    trio.tap.rewrite["member.list"] = lambda body: body | {"configuration": body["configuration"] | joint}
    lines = run(*at(trio, "member", "list")).stdout.splitlines()
    assert lines[-2:] == ["a change is in progress: from n1 n2 n3 to n1 n4", "removed permanently: n0"]


# -- add and promote --------------------------------------------------------------------------------


def test_add_makes_a_learner_first_and_then_a_voter(own: Cluster) -> None:
    own.start("n4")
    index = own.settle() + 1
    result = run(*at(own, "member", "add", "n4", own.peers["n4"]))
    assert result.exit_code == 0, result.stderr
    assert f"n4 is a learner, at index {index}; a voter once it has caught up" in result.stderr
    promoted_at = own.nodes["n1"].loop.raft.configuration_index  # The record of n4's directory may come before it.
    assert promoted_at > index
    assert result.stdout.splitlines() == [
        "node      n4",
        "part      voter",
        f"index     {promoted_at}",
        "term      1",
        "voters    n1 n2 n3 n4",
        "4 voters, a majority is 3",
    ]
    added, promoted = (own.tap.sent(each)[-1] for each in CHANGES[:2])
    assert (added["address"], added["learner"]) == (own.peers["n4"], True)
    assert promoted["node"] == "n4"
    assert 50 < added["timeout_s"] < 60, "the node answers before the client gives up"


@pytest.mark.scenario("S28")
def test_a_node_that_does_not_start_is_reported_and_stays_a_learner(own: Cluster) -> None:
    own.tap.node_timeouts_s["member.promote"] = 0.05
    result = run(*at(own, "member", "add", "n4", own.peers["n4"], "-o", "json"))
    error = error_of(result)
    assert (result.exit_code, error["code"], error["committed"]) == (4, "NOT_CAUGHT_UP", "yes")
    assert error["message"].startswith("n4 is a learner and not yet a voter: n4 ")
    assert error["next"].endswith("fencepost member promote n4")
    assert configuration(own)["learners"] == ["n4"]
    error = error_of(run(*at(own, "member", "promote", "n4", "-o", "json")))
    assert (error["code"], error["outcome"], error["committed"]) == ("NOT_CAUGHT_UP", "retry", "no")
    own.tap.node_timeouts_s.clear()
    own.start("n4")
    code, body = run_json(*at(own, "member", "promote", "n4"))
    assert (code, body["action"], body["part"], body["configuration"]["voters"][-1]) == (0, "promote", "voter", "n4")


def test_an_addition_at_a_client_address_says_why_the_leader_cannot_connect(own: Cluster) -> None:
    own.tap.node_timeouts_s["member.promote"] = 0.05
    own.call("member.add", node="n4", address=own.addresses["n1"], learner=True)
    own.until(lambda: own.nodes["n2"].transport.links()["n4"].last_error, "the leader has dialled")
    (tried,) = error_of(run(*at(own, "member", "promote", "n4", "-o", "json")))["tried"]
    assert "the leader cannot connect: this is the client port of node n1" in tried


def test_an_addition_that_fails_halfway_is_not_reported_as_having_committed_nothing(
    capsys: pytest.CaptureFixture[str],
) -> None:
    Renderer().error(NotPromoted("n4 is a learner and not yet a voter"))
    assert "nothing was committed" not in capsys.readouterr().err


def test_a_dry_run_changes_nothing(own: Cluster) -> None:
    def planned(*words: str) -> list[str]:
        before = configuration(own)
        code, body = run_json(*at(own, "member", *words, "--dry-run"))
        assert (code, body["dry_run"], body["index"], configuration(own)) == (0, True, None, before)
        return body["configuration"]["voters"]

    assert planned("add", "n4", own.peers["n4"]) == ["n1", "n2", "n3", "n4"]
    assert planned("remove", "n1") == ["n2", "n3"]
    run(*at(own, "member", "add", "n4", own.peers["n4"], "--learner"))
    assert planned("promote", "n4") == ["n1", "n2", "n3", "n4"]


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (("n 4", "h:1"), '"n 4" is not a name'),
        (("n4", "h"), '"h" is not an address'),
        (("n4", "0.0.0.0:7004"), "the other nodes cannot dial that"),
    ],
)
def test_an_invalid_member_is_a_usage_error(trio: Cluster, words: tuple[str, str], says: str) -> None:
    result = run(*at(trio, "member", "add", *words))
    assert (result.exit_code, says in result.stderr, "nothing was sent" in result.stderr) == (2, True, True)
    assert trio.tap.sent(*CHANGES) == []


def test_an_impossible_change_is_a_conflict(own: Cluster) -> None:
    run(*at(own, "member", "remove", "n1", "--yes"))
    result = run(*at(own, "member", "add", "n1", own.peers["n1"]))
    assert result.exit_code == 6
    assert "error CHANGE_REFUSED: n1 was removed, and ids cannot be reused" in result.stderr
    assert "give the new node a new id" in result.stderr
    assert run(*at(own, "member", "remove", "n1", "--yes")).exit_code == 6
    assert run(*at(own, "member", "promote", "n9")).exit_code == 6


# -- remove -----------------------------------------------------------------------------------------


def test_remove_has_to_be_confirmed(trio: Cluster) -> None:
    before = configuration(trio)
    result = run(*at(trio, "member", "remove", "n1"))
    assert result.exit_code == 2
    assert 'Remove n1" has to be confirmed; nothing was changed' in result.stderr
    assert f"fencepost member remove n1 --endpoints {trio.endpoints} --yes" in result.stderr
    assert configuration(trio) == before


@pytest.mark.parametrize(("typed", "code", "left"), [("y", 0, 2), ("n", 130, 3)])
def test_remove_asks_for_confirmation_at_a_terminal(own: Cluster, typed: str, code: int, left: int) -> None:
    ours, theirs = pty.openpty()
    command = [*PROGRAM, *at(own, "member", "remove", "n1")]
    process = start_process(
        command, stdin=theirs, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment(), text=True
    )
    os.write(ours, f"{typed}\n".encode())
    _, said = process.communicate(timeout=30)
    os.close(ours)
    os.close(theirs)
    assert process.returncode == code, said
    assert "warning: n1 is removed permanently" in said
    assert "Remove n1? [y/N]:" in said
    assert len(configuration(own)["voters"]) == left


def test_a_leader_hands_over_before_it_is_removed(own: Cluster) -> None:
    result = run(*at(own, "member", "remove", "n2", "--yes"))
    assert result.exit_code == 0, result.stderr
    assert "warning: n2 is the leader, and transfers leadership first" in result.stderr
    assert re.search("n[13] leads now, in term 2", result.stderr)
    assert result.stdout.splitlines()[-2:] == [
        "2 voters, a majority is 2", "stop the process of n2: it is no longer a member",
    ]  # fmt: skip
    assert configuration(own)["retired"] == ["n2"]


def test_a_leader_that_cannot_hand_over_is_not_removed(trio: Cluster) -> None:
    trio.tap.refused["cluster.transfer_leader"] = TransferRefused("n1 did not take over in time")
    result = run(*at(trio, "member", "remove", "n2", "--yes"))
    assert (result.exit_code, "error TRANSFER_REFUSED" in result.stderr) == (4, True)
    assert "n2" in configuration(trio)["voters"]


def member(node: str, part: str = "voter", leader: bool = False, heard: float | None = 0.1) -> Member:
    connected = None if leader else heard is not None
    return Member(node, part, leader, "", connected, None, None, heard)


def said_of(node: str, *members: Member, quiet: str = "") -> str:
    for row in members:
        if row.node == quiet:
            row.connected, row.last_contact_s = False, None
    voters = tuple(row.node for row in members if row.part == "voter" and row.node != node)
    return "; ".join(consequences(members, Membership.of(Configuration(voters)), node))


def test_remove_reports_its_effect_on_the_majority() -> None:
    three = [member("n1", leader=True), member("n2"), member("n3")]
    assert "no further failure can be tolerated: 2 of 2 voters are needed" in said_of("n3", *three)
    assert "NOTHING COULD BE COMMITTED: of the voters left, n1, n3, a majority of 2 is needed, and n3 does not" in (
        said_of("n2", *three, quiet="n3")
    )
    # The unreachable node is the one being removed, so the other two still form a majority.
    assert "NOTHING" not in said_of("n3", *three, quiet="n3")
    # n2 is connected but has been silent for a minute, like a frozen process.
    frozen = [member("n1", leader=True), member("n2", heard=60.0), member("n3")]
    assert "n2 does not answer" in said_of("n3", *frozen)
    four = [*[member(f"n{number}") for number in (2, 3, 4)], member("n1", leader=True)]
    assert said_of("n4", *four) == "n4 is removed permanently: its id cannot be reused"
    # A learner does not count towards a majority.
    assert said_of("n4", *three, member("n4", "learner", heard=None)).count(";") == 0


# -- handing leadership over ------------------------------------------------------------------------


def test_transfer_leader_moves_leadership_and_may_be_repeated(own: Cluster) -> None:
    code, body = run_json(*at(own, "cluster", "transfer-leader", "n3"))
    assert (code, body["kind"], body["leader"], body["previous_leader"]) == (0, "LeadershipChange", "n3", "n2")
    assert (body["term"], body["drained"]) == (2, True)
    own.settle()
    leader, *rest = run(*at(own, "cluster", "transfer-leader")).stdout.splitlines()[:3]
    assert (leader in ("leader   n1", "leader   n2"), rest) == (True, ["term     3", "before   n3"])
    # The target is already the leader. The transfer succeeds without doing anything, so that scripts do not fail.
    assert run(*at(own, "cluster", "transfer-leader", leader[-2:])).exit_code == 0
    assert own.call("status")["term"] == 3


def test_a_failed_transfer_reports_that_the_leader_stays(degraded: Cluster) -> None:
    result = run(*at(degraded, "cluster", "transfer-leader", "n3"))
    assert result.exit_code == 4
    assert result.stderr.startswith("error TRANSFER_REFUSED: n3 ")
    assert "committed" not in result.stderr
    assert degraded.call("status")["node_id"] == "n2"


def test_step_down_leads_to_a_new_term(tmp_path: Path) -> None:
    with Cluster(tmp_path, definitions="", election_timeout="150ms") as cluster:
        before = cluster.call("status")["term"]
        code, body = run_json(*at(cluster, "cluster", "step-down"))
    assert (code, body["leader"], body["previous_leader"], body["drained"]) == (0, "n1", "n1", True)
    assert body["term"] > before


def test_without_a_leader_nothing_is_changed(leaderless: Cluster) -> None:
    for words in (
        ("member", "add", "n4", unused_address()), ("member", "remove", "n1", "--yes"),
        ("cluster", "transfer-leader"), ("cluster", "step-down"), ("member", "promote", "n1"),
    ):  # fmt: skip
        result = run(*at(leaderless, *words, "--timeout", "300ms"))
        assert (result.exit_code, "error NO_LEADER" in result.stderr) == (4, True), result.stderr
    assert leaderless.settle() == 0
