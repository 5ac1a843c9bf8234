"""Nodes that get ``peers`` beside a cluster that has already run do not serve as a second cluster."""

from contextlib import contextmanager

import pytest
from structlog.testing import capture_logs

from fencepost.jepsen.sim.node import peer_address
from fencepost.jepsen.sim.world import World
from fencepost.outbox.status import Severity
from fencepost.raft.core.configuration import Change, ChangeKind
from fencepost.transport.wire.history import RIVAL_SILENCE_NS

from .observers import SECOND

pytestmark = pytest.mark.slow

LONG = 6 * SECOND


def restart(world, *names):
    for name in names:
        world.kill(name)
        world.start(name)
    world.run_for(LONG)


@contextmanager
def older_cluster(nodes=1):
    with World(1, nodes) as world:
        restart(world, *world.names)
        yield world


def found(world, voters, *names):
    """Start new nodes whose settings name these voters."""
    world.first_members = voters
    for name in names:
        world.add_node(name)
    restart(world, *names)


def join(world, name):
    world.kill(name)
    world.hosts[name].disk.wipe()
    world.hosts[name].voters = ()
    world.start(name)
    for change in Change(ChangeKind.ADD_LEARNER, name, peer_address(name)), Change(ChangeKind.ADD_VOTER, name):
        answer = world.change_members(change)
        world.run_for(2 * SECOND)
        assert answer.end == "done", answer


def gave_up(world):
    return [name for name, host in world.hosts.items() if host.node is None and "CLUSTER_EXISTS" in host.ends[-1][1]]


def leaders(world):
    return [node for node in world.up() if node.leads]


def causes(node):
    return {each.cause: each.severity for each in node.health.findings() if each.subject == "cluster"}


def test_founders_stop_for_good_when_they_meet_a_node_that_ran_alone():
    with older_cluster() as world:
        found(world, ("n1", "n2", "n3"), "n2", "n3")
        assert (gave_up(world), causes(world.node("n1"))) == (["n2", "n3"], {})
        restart(world, "n1")
        assert causes(world.node("n1")) == {"peers-not-members": Severity.NOTICE}
        world.kill("n1")
        restart(world, "n2", "n3")
        assert (world.up(), world.hosts["n2"].refused.exit_code) == ([], 2)
        assert "fencepost member add n2 HOST:PORT" in world.hosts["n2"].refused.next_step
        restart(world, "n1")
        for name in ("n2", "n3"):
            join(world, name)
        assert (world.elect().raft.configuration.voters, causes(world.elect())) == (("n1", "n2", "n3"), {})


def test_founders_wait_while_the_older_node_is_down_and_stop_when_it_returns():
    with older_cluster() as world:
        world.kill("n1")
        with capture_logs() as logs:
            found(world, ("n1", "n2", "n3"), "n2", "n3")
        assert [(each.raft.current_term, each.history.status().awaited) for each in world.up()] == [(0, ["n1"])] * 2
        reason = "a new cluster's first election needs every voter, and waits for n1"
        assert [each["reason"] for each in logs if each["event"] == "first_election_waits"] == [reason] * 2
        assert world.node("n2").readiness({})["leader"].detail == f"knows no leader: {reason}"
        restart(world, "n1")
        assert gave_up(world) == ["n2", "n3"]
        for name in ("n2", "n3"):
            join(world, name)
        assert causes(world.elect()) == {}


def test_nodes_that_each_ran_alone_fail_their_health_once_they_are_peers():
    with older_cluster() as world:
        world.first_members = ("n2",)
        world.add_node("n2")
        restart(world, "n2")
        assert [causes(each).get("history-conflict") for each in world.up()] == [None] * 2
        world.first_members = ("n1", "n2")
        restart(world, "n1", "n2")
        assert [causes(each).get("history-conflict") for each in world.up()] == [Severity.DEGRADED] * 2


@pytest.mark.usefixtures("majority_founds")
def test_two_established_clusters_both_fail_their_health_until_one_is_stopped():
    with older_cluster() as world:
        world.kill("n1")
        found(world, ("n1", "n2", "n3"), "n2", "n3")
        restart(world, "n1")
        world.run_for(2 * RIVAL_SILENCE_NS)
        assert [causes(each)["history-conflict"] for each in leaders(world)] == [Severity.DEGRADED] * 2
        assert sorted(world.node("n1").history.status().conflicts) == ["n2", "n3"]
        world.kill("n2")
        world.kill("n3")
        world.run_for(RIVAL_SILENCE_NS)
        assert "history-conflict" not in causes(world.node("n1"))


def test_only_member_does_not_dial_a_peer_that_it_has_removed():
    with older_cluster() as world:
        world.add_node("n2")
        join(world, "n2")
        world.change_members(Change(ChangeKind.REMOVE, "n2"))
        world.run_for(LONG)
        world.first_members = ("n1", "n2")
        restart(world, "n1")
        assert (world.node("n1").transport.links(), causes(world.node("n1"))) == ({}, {})


@pytest.mark.usefixtures("majority_founds")
def test_leader_reports_a_second_cluster_that_only_a_follower_meets():
    with older_cluster(3) as world:
        follower = next(name for name in world.names if name != world.elect().name)
        leader = world.elect()
        world.kill(follower)
        found(world, (follower, "n4", "n5"), "n4", "n5")
        restart(world, "n4", "n5")
        restart(world, follower)
        assert (leader.history.status().conflicts, causes(leader)) == ({}, {"history-conflict": Severity.DEGRADED})


def test_node_that_joined_refuses_the_founders_of_another_cluster():
    with older_cluster() as world:
        world.add_node("n2")
        join(world, "n2")
        found(world, ("n2", "n3", "n4"), "n3", "n4")
        assert gave_up(world) == ["n3", "n4"]
        assert world.node("n2").directory.known_instances().keys() == {"n1"}


@pytest.mark.usefixtures("majority_founds")
def test_node_that_joined_admits_a_first_voter_that_starts_late():
    with World(1, 3) as world:
        restart(world, "n1", "n2")
        world.add_node("n4")
        join(world, "n4")
        world.kill("n1")
        world.kill("n2")
        restart(world, "n3")
        hello = world.node("n3").transport.identities.hello_to("n4")
        assert (hello.is_new, hello.origin) == (True, "")
        assert world.node("n4").transport.greeted(hello).node_id == "n4"


@pytest.mark.usefixtures("majority_founds")
def test_member_that_starts_alone_by_mistake_does_not_stop_the_others():
    """Its cluster is the younger one."""
    with World(1, 3) as world:
        restart(world, "n2", "n3")
        world.hosts["n1"].voters = ("n1",)
        restart(world, "n1")
        assert (len(world.up()), len(leaders(world))) == (3, 2)


@pytest.mark.usefixtures("majority_founds")
def test_member_with_other_peers_is_told_to_correct_them():
    with World(1, 3) as world:
        restart(world, "n1", "n2")
        world.hosts["n3"].voters = ("n2", "n3")
        restart(world, "n3")
        assert gave_up(world) == ["n3"]
        restart(world, "n3")
        assert "start it with the first voters as its peers" in world.hosts["n3"].refused.next_step
        world.hosts["n3"].disk.wipe()
        world.hosts["n3"].voters = world.first_members
        restart(world, "n3")
        assert (world.settled(), causes(world.elect())) == (True, {})


def test_empty_majority_waits_and_is_excluded_by_the_node_with_the_data_until_its_volumes_are_back():
    with older_cluster(3) as world:
        origin = world.node("n1").history.status().origin
        for name in world.names:
            world.kill(name)
        volumes = {name: world.hosts[name].disk.copy() for name in ("n2", "n3")}
        for name in volumes:
            world.hosts[name].disk.wipe()
        restart(world, *volumes)
        assert [(each.raft.current_term, each.history.status().awaited) for each in world.up()] == [(0, ["n1"])] * 2
        restart(world, "n1")
        assert ([bool(each.history.status().excluded) for each in world.up()], leaders(world)) == ([0, 1, 1], [])
        for name, volume in volumes.items():
            world.kill(name)
            world.hosts[name].disk.restore(volume)
            restart(world, name)
        assert (world.elect().history.status().origin, causes(world.elect())) == (origin, {})


def test_founder_may_start_over_on_an_empty_directory_before_the_first_election():
    with World(1, 3) as world:
        restart(world, "n1", "n2")
        world.kill("n2")
        world.hosts["n2"].disk.wipe()
        restart(world, "n2", "n3")
        assert (world.settled(), causes(world.elect())) == (True, {})


@pytest.mark.parametrize("dies", ["leader", "follower"])
@pytest.mark.parametrize("seed", range(3))
def test_majority_goes_on_if_a_voter_dies_for_good_as_the_first_leader_is_elected(seed, dies):
    with World(seed, 3) as world:
        world.start_all()
        world.run_until(lambda: any(each.raft.log.last_index for each in world.up()))
        world.cut_power(next(each.name for each in world.up() if bool(each.raft.log.last_index) == (dies == "leader")))
        restart(world, *(each.name for each in world.up()))
        assert world.elect().raft.commit_index
