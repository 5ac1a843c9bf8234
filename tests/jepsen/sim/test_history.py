"""Wiped nodes cannot found a second cluster, and cannot stop a healthy majority either."""

import pytest

from fencepost.jepsen.proof.releasing import release
from fencepost.jepsen.sim.node import DATA_DIRECTORY, peer_address
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.configuration import Change, ChangeKind
from fencepost.server.http.metrics import scrape
from fencepost.storage.backup.forced_recovery import force_recovery, recovered_configuration

from .observers import SECOND, running_world

pytestmark = pytest.mark.slow

LONG = 6 * SECOND


def wipe(world, *names):
    """Restart these nodes on empty disks, and return copies of their old disks."""
    for name in names:
        world.kill(name)
    copies = {name: world.hosts[name].disk.copy() for name in names}
    for name in names:
        world.hosts[name].disk.wipe()
        world.start(name)
    world.run_for(LONG)
    return copies


def restart(world, *names):
    for name in names:
        world.kill(name)
        world.start(name)
    world.run_for(LONG)


def excluded(world):
    return [node.name for node in world.up() if node.history.status().excluded]


def conflicts(world, name):
    return sorted(world.node(name).history.status().conflicts)


def replace(world, old, new):
    world.add_node(new)
    world.start(new)
    for change in (ChangeKind.ADD_LEARNER, new), (ChangeKind.ADD_VOTER, new), (ChangeKind.REMOVE, old):
        world.elect()
        answer = world.change_members(Change(*change, peer_address(new) if change[0] is ChangeKind.ADD_LEARNER else ""))
        world.run_for(2 * SECOND)
        assert answer.end == "done", answer


def recover(world, name, *learners):
    world.kill(name)
    host, addresses = world.hosts[name], {each: peer_address(each) for each in (name, *learners)}
    configuration = recovered_configuration(name, addresses, ())
    force_recovery(DATA_DIRECTORY, lambda _: configuration, disk=host.disk, entropy=host.chance.randbytes)


@pytest.mark.scenario("S21", "S56")
def test_wiped_majority_stays_excluded_after_the_survivor_has_stopped():
    with running_world() as world:
        wipe(world, "n2", "n3")
        assert (excluded(world), conflicts(world, "n1")) == (["n2", "n3"], ["n2", "n3"])
        assert b"\nfencepost_history_conflicts 2.0\n" in scrape(world.node("n1"))[0]
        assert b"\nfencepost_excluded 1.0\n" in scrape(world.node("n2"))[0]
        world.kill("n1")
        restart(world, "n2", "n3")
        for node in world.up():
            assert node.raft.current_term == 0
            assert "n1 knows it with another data directory" in node.readiness({})["history"].detail


@pytest.mark.usefixtures("majority_founds")
def test_second_cluster_stops_when_the_survivor_returns():
    with running_world() as world:
        world.kill("n1")
        wipe(world, "n2", "n3")
        assert world.leader() is not None, "nothing could tell them"
        restart(world, "n1")
        assert (excluded(world), conflicts(world, "n1")) == (["n2", "n3"], ["n2", "n3"])
        assert [node.raft.leader for node in world.up()] == ["", "", ""]


def test_survivor_that_joined_later_excludes_founders_that_do_not_know_it():
    with running_world() as world:
        replace(world, "n3", "n4")
        world.kill("n3")
        wipe(world, "n1", "n2")
        assert (excluded(world), world.leader()) == (["n1", "n2"], None)


def test_wiped_founder_of_a_cluster_that_grew_from_one_node_stops_leading():
    with running_world(nodes=1) as world:
        world.add_node("n2")
        world.start("n2")
        world.change_members(Change(ChangeKind.ADD_LEARNER, "n2", peer_address("n2")))
        world.run_for(2 * SECOND)
        wipe(world, "n1")
        assert (excluded(world), world.leader()) == (["n1"], None)
        restart(world, "n1")
        assert world.leader() is None


def test_wiped_nodes_do_not_found_the_first_incarnation_again():
    with running_world() as world:
        recover(world, "n1")
        world.start("n1", after_ns=0)
        wipe(world, "n2", "n3")
        release(world)
        assert (excluded(world), world.elect().name) == (["n2", "n3"], "n1")
        assert world.node("n1").transport.links() == {}, "the recovered node's settings still name the lost ones"


def test_recovered_copy_of_one_node_does_not_exclude_the_others():
    with running_world() as world:
        recover(world, "n1", "n2", "n3")
        restart(world, "n1")
        assert excluded(world) == []
        assert conflicts(world, "n2") == ["n1"]


@pytest.mark.usefixtures("majority_founds")
def test_founder_that_missed_the_first_founding_is_refused_after_the_second():
    with World(1) as world:
        restart(world, "n1", "n2")
        world.kill("n1")
        world.start("n3", after_ns=SECOND)
        wipe(world, "n2")
        assert world.node("n3").raft.commit_index
        restart(world, "n1")
        assert "comes from the founding by" in world.node("n1").history.status().conflicts["n3"]
        assert (excluded(world), world.leader()) == (["n2"], None)


def test_node_that_joined_one_recovery_refuses_the_other():
    with running_world() as world:
        for name in world.names:
            world.kill(name)
        recover(world, "n1", "n4")
        recover(world, "n2", "n4")
        world.incarnation = 2
        world.add_node("n4")
        restart(world, "n1", "n4")
        world.kill("n1")
        restart(world, "n2", "n4")
        assert "with the forced recovery of n1" in world.node("n2").history.status().conflicts["n4"]
        assert world.node("n4").raft.configuration.voters == ("n1",)


def test_one_wiped_node_is_reported_until_it_is_replaced():
    with running_world() as world:
        leader = world.elect()
        name = next(each for each in world.names if each != leader.name)
        term = leader.raft.current_term
        wipe(world, name)
        assert (excluded(world), conflicts(world, leader.name)) == ([name], [name])
        assert all(check.ok for check in leader.readiness({}).values())
        replace(world, name, "n4")
        assert (excluded(world), conflicts(world, leader.name)) == ([name], [])
        assert leader.loop.leads_in(term)


def test_wiped_node_cannot_exclude_a_node_whose_volume_came_back():
    with running_world() as world:
        world.kill("n1")
        copies = wipe(world, "n2", "n3")
        world.kill("n2")
        world.hosts["n2"].disk.restore(copies["n2"])
        restart(world, "n2")
        assert "n2" not in excluded(world)
        restart(world, "n1")
        world.elect()
        assert excluded(world) == ["n3"]


def test_removed_member_cannot_exclude_anybody():
    with running_world() as world:
        name = next(each for each in world.names if each != world.elect().name)
        world.add_node("n4")
        world.node(name).directory.remember_instance("n4", "of another directory")
        world.kill(name)
        replace(world, name, "n5")
        world.start("n4")
        world.change_members(Change(ChangeKind.ADD_LEARNER, "n4", peer_address("n4")))
        world.run_for(2 * SECOND)
        restart(world, name, "n4")
        assert excluded(world) == []
        assert world.node("n4").raft.leader == world.elect().name


def put_back(world, name, disk):
    world.kill(name)
    world.hosts[name].disk.restore(disk)
    restart(world, name)


def add_learner(world, name):
    world.elect()
    world.change_members(Change(ChangeKind.ADD_LEARNER, name, peer_address(name)))
    world.run_for(LONG)


def instances(world):
    return {node.name: node.directory.instance_id for node in world.up()}


def test_new_member_knows_the_right_directory_of_a_node_that_it_never_met():
    with running_world() as world:
        world.run_for(SECOND)
        world.kill("n3")
        world.add_node("n4")
        world.start("n4")
        add_learner(world, "n4")
        world.kill("n1")
        world.kill("n2")
        copies = wipe(world, "n3")
        assert excluded(world) == ["n3"]
        put_back(world, "n3", copies["n3"])
        restart(world, "n1")
        assert excluded(world) == []
        assert world.elect().applier.cluster.instances(1).items() >= instances(world).items()


@pytest.mark.parametrize("leads", [False, True])
def test_record_corrects_the_first_contact_of_a_node_that_waited_to_join(leads):
    with running_world() as world:
        name = next(each for each in world.names if (each == world.elect().name) == leads)
        world.add_node("n4")
        restart(world, "n4")
        world.node("n4").directory.remember_instance(name, "of an empty directory")
        restart(world, "n4")
        add_learner(world, "n4")
        assert world.node("n4").directory.known_instances()[name] == instances(world)[name]
        assert (excluded(world), conflicts(world, "n4"), world.settled()) == ([], [], True)


def test_instances_are_recorded_anew_in_each_incarnation():
    with World(1) as world:
        restart(world, *world.names)
        world.run_for(LONG)
        assert world.node("n1").applier.cluster.instances(1) == instances(world)
        world.kill("n2")
        world.kill("n3")
        recover(world, "n1", "n2")
        world.incarnation, world.hosts["n2"].voters = 2, ()
        world.start("n1")
        wipe(world, "n2")
        assert (excluded(world), world.node("n2").applier.cluster.instances(2)) == ([], instances(world))


def test_removed_nodes_found_no_cluster_on_empty_directories():
    with running_world() as world:
        for name in ("n1", "n2"):
            world.elect()
            world.change_members(Change(ChangeKind.REMOVE, name))
            world.run_for(LONG)
        wipe(world, "n1", "n2")
        assert (excluded(world), [node.name for node in world.up() if node.leads]) == (["n1", "n2"], ["n3"])


def test_directory_that_returns_to_a_second_founding_is_not_called_wiped():
    with running_world() as world:
        world.run_for(LONG)
        first = world.node("n1").history.status().origin
        copies = wipe(world, *world.names)
        world.add_node("n4")  # The first founding does not know this member, and so has no reason to refuse it.
        world.start("n4")
        add_learner(world, "n4")
        put_back(world, "n1", copies["n1"])
        second = world.node("n2").history.status()
        assert first.split(" on ")[1] < second.origin.split(" on ")[1]
        assert first in second.conflicts["n1"]
        assert second.origin in second.conflicts["n1"]
        assert excluded(world) == []
        put_back(world, "n2", copies["n2"])
        assert world.elect().history.status().origin == first
