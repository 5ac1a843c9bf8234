"""The leader's findings about all members."""

from dataclasses import replace

import pytest

from fencepost.api.findings import findings_of_all
from fencepost.api.status import GetStatus
from fencepost.base.units import SECOND
from fencepost.outbox.health.facts import Facts, MemberFacts
from fencepost.outbox.health.findings import assess
from fencepost.outbox.health.node_facts import NodeFacts
from fencepost.raft.core.messages import MachineDigest, NodeReport, StateDigest
from fencepost.server.node_watch import REPORT_LIFE_NS

from ...world import World

pytestmark = pytest.mark.slow

STALL_S = 8


@pytest.fixture
def world():
    made = World()
    made.stall_after_ns = STALL_S * SECOND
    with made:
        made.active_leader()
        yield made


def found(world):
    return [(each.name, each.cause, each.severity) for each in world.leader().health.findings()]


def follower(world):
    return next(node for node in world.nodes.values() if node.up and not node.leads)


def test_a_voter_that_is_down_waits_for_a_person_although_the_leader_changes(world):
    down = follower(world).name
    world.kill(down)
    world.advance(STALL_S - 3)
    old, successor = world.leader(), follower(world)
    world.reply(old, "cluster.transfer_leader", target=successor.name)
    world.advance(2)
    assert (world.leader(), found(world)) == (successor, [])
    world.advance(2)
    assert found(world) == [(down, "silent", "attention")]
    assert [(line["node"], line["cause"]) for line in world.logged("needs_attention")] == [(down, "silent")]
    world.start(down)
    world.advance(1)
    assert found(world) == []


def test_a_voter_that_keeps_restarting_waits_for_a_person_until_it_stays_up(world):
    name = follower(world).name

    def restart(times, up_s):
        for _ in range(times):
            world.kill(name)
            world.advance(0.5)
            world.start(name)
            world.advance(up_s)
        return found(world)

    assert restart(3, STALL_S * 0.75) == []
    assert restart(3, 1.5) == []  # A few quick restarts are somebody's attempts to correct a setting.
    assert restart(3, 1.5) == [(name, "restarting", "attention")]
    statuses = [GetStatus().parse_reply(world.reply(node, "status")) for node in world.nodes.values()]
    assert [each.cause for each in findings_of_all(statuses)] == ["restarting"]
    world.advance(STALL_S / 2)
    assert found(world) == []


def test_a_voter_whose_connections_stay_open_is_silent_too(world):
    frozen = follower(world)
    world.network.half_open(frozen.name, world.leader().name)
    world.advance(STALL_S + 1)
    assert found(world) == [(frozen.name, "silent", "attention")]


def test_a_follower_tells_the_leader_of_its_disk_until_it_falls_silent(world):
    node = follower(world)
    node.host.disk.capacity_bytes = node.host.disk.used_bytes + (1 << 20)
    world.submit(world.leader(), "a")
    world.advance(3)
    assert found(world) == [(node.name, "low-disk", "attention")]
    world.crash(node.name)
    world.advance(REPORT_LIFE_NS / SECOND)
    assert found(world) == [(node.name, "silent", "attention")]


def test_differing_definitions_wait_for_a_person_only_once_a_release_should_have_ended(world):
    def define(node, digest):
        node.settings = replace(node.settings, definitions_digest=digest)

    odd = follower(world)
    for node in world.nodes.values():
        define(node, "new" if node is odd else "old")
    world.advance(STALL_S - 1)
    assert found(world) == [(odd.name, "definitions", "notice")]
    world.advance(4)
    assert found(world) == [(odd.name, "definitions", "attention")]

    def seen_by_a_client():
        statuses = [GetStatus().parse_reply(world.reply(node, "status")) for node in world.nodes.values()]
        return [(each.cause, each.severity) for each in findings_of_all(statuses)]

    assert seen_by_a_client() == [("definitions", "attention")]
    define(odd, "old")
    assert seen_by_a_client() == []
    world.advance(2)
    assert found(world) == []


def test_a_diverged_state_is_reported_until_the_two_nodes_agree_again(world):
    leader, other = world.leader(), follower(world).name
    world.submit(leader, *map(str, range(40)))
    world.settle()
    index, digests = leader.divergence.ledger.newest
    wrong = [MachineDigest(kind, digest[:1] + bytes(8)) for kind, digest in digests.items()]
    leader.loop.receive(other, StateDigest(index, wrong))
    [finding] = leader.health.findings()
    assert (finding.cause, finding.severity) == ("diverged", "attention")
    assert finding.message == f"its state differs from that of {other}"
    world.advance(6)  # The other node repeats its true digest.
    assert found(world) == []


@pytest.mark.parametrize("facts", [b"", b"\x81\xa4node\x01", b"\x81\xa4node\xa1\xff"])
def test_a_report_that_cannot_be_read_is_ignored(world, facts):
    world.leader().loop.receive(follower(world).name, NodeReport(facts))
    assert found(world) == []


@pytest.mark.parametrize(
    ("facts", "cause", "severity"),
    [
        ({"snapshot_error": "it raised"}, "snapshot-failed", "attention"),
        ({"problems": ["a secret is missing"]}, "configuration", "attention"),
        ({"reload_error": "line 3"}, "reload-refused", "attention"),
        ({"needs_restart": ["raft.heartbeat"]}, "needs-restart", "attention"),
        ({"tls_warnings": ["it expires"], "expires_soon": True}, "tls", "attention"),
        ({"tls_warnings": ["plain connections"]}, "tls", "notice"),
        ({"slow_disk": "a sync takes 200 ms"}, "slow-disk", "notice"),
    ],
)
def test_what_a_node_says_of_itself_fails_no_plain_check(facts, cause, severity):
    [finding] = assess(Facts(nodes=[NodeFacts(node="n2", **facts)], lasted_ns={("n2", cause): 3600 * SECOND}))
    assert (finding.subject, finding.name, finding.cause, finding.severity) == ("node", "n2", cause, severity)


def test_a_silent_learner_is_only_a_notice_and_a_lag_must_last():
    members = {"n2": MemberFacts(True, 0, 10_001), "n3": MemberFacts(True, 0, 10_000)}
    facts = Facts(members=members | {"n4": MemberFacts(False, 600 * SECOND, 0)})
    assert [(each.cause, each.severity) for each in assess(facts)] == [("lagging", "notice"), ("silent", "notice")]
    facts.lasted_ns = {("n2", "lagging"): 600 * SECOND, ("n4", "silent"): 600 * SECOND}
    assert [(each.cause, each.severity) for each in assess(facts)] == [("lagging", "attention"), ("silent", "notice")]


def test_a_silent_member_that_is_refused_is_not_to_be_started():
    silent = MemberFacts(True, 600 * SECOND, 0)
    found = assess(Facts(members={"n2": silent, "n3": silent}, history_conflicts={"n3": "wiped"}))
    assert {each.name: "start it" in each.remedy for each in found if each.cause == "silent"} == {
        "n2": True,
        "n3": False,
    }


def test_an_error_that_names_a_file_in_another_encoding_is_reported_and_stops_no_node(world):
    node = follower(world)
    node.snapshots.error = "caf\udce9.py raised"
    world.advance(2)
    assert [each.message for each in world.leader().health.findings()] == [
        r"its last snapshot has failed, because caf\udce9.py raised"
    ]
