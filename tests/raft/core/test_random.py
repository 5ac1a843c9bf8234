"""Random runs with core features that the simulator's fault plans do not use.

These are demotions, explicit and unchecked joint configurations, reused ids, no check-quorum, and large clock drift.
"""

from dataclasses import replace
from random import Random

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.configuration import Change, ChangeKind
from fencepost.raft.core.events import Accepted, Transition

from .cluster import NETWORK, Cluster
from .settling import QUICK, TIMEOUT, is_settled

SMALL = replace(QUICK, append_bytes_max=64, in_flight_max=4, promotion_lag_max=8, chunk_timeout=60 * MILLISECOND)
OPTIONS = (
    replace(SMALL, snapshot_entries=12, retained_entries=4, chunk_bytes=64),
    replace(SMALL, check_quorum=False, window_entries=3),
    replace(SMALL, lease_reads=True, clock_drift_ppm=50_000),
)
NAMES = ("n1", "n2", "n3", "n4", "n5")


def act(world, random):
    name = random.choice(NAMES)
    if world.sim.hosts[name].node is None:
        world.start(name)
        return
    leader = world.leader() or name
    world.read(name, lease=random.random() < 0.7)
    world.propose(leader, b"x%d" % world.steps)
    match random.randrange(30):
        case 0:
            world.isolate(random.choice((name, leader)))
        case 1:
            world.sim.cut_power(name)
        case 2:
            world.step_down(leader)
        case 3:
            world.transfer(leader, name)
        case 4:
            world.campaign(name)
        case 5 | 6 | 7:
            world.heal()
        case 8 | 9 | 10:
            world.change(leader)
        case 11 | 12 | 13 | 14:
            kinds = random.choices((ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER, ChangeKind.REMOVE), (6, 4, 1), k=3)
            changes = map(Change, kinds, random.sample(NAMES, random.randint(1, 3)))
            world.change(leader, *changes, transition=random.choice(list(Transition)), unchecked=random.random() < 0.7)


def run(seed):
    random, options = Random(seed), OPTIONS[seed % len(OPTIONS)]
    world = Cluster(NAMES, seed=seed, options=options)
    if options.lease_reads:
        for host in world.sim.hosts.values():
            host.set_rate(random.randint(-25_000, 25_000))
    world.sim.network.settings = NETWORK._replace(
        ordered=False, loss=0.05, duplication=0.05, delay_spread_ns=15_000_000
    )
    for _ in range(150):
        act(world, random)
        world.run_for(random.randint(1, 40 * MILLISECOND))
    world.sim.network.settings = NETWORK
    world.heal()
    world.sim.start_all()
    world.run_for(10 * TIMEOUT)
    world.change(world.elect())  # Leaves an explicit joint configuration.
    world.run_until(lambda: is_settled(world), within=15 * TIMEOUT, what="the last change ends")
    assert isinstance(world.propose(world.leader(), b"last"), Accepted)
    world.run_until(world.sim.settled, within=15 * TIMEOUT, what="every member has applied everything")
    assert len(set(world.sim.state_hashes().values())) == 1
    return world


@pytest.mark.requirement(23)
@pytest.mark.endure
def test_random_runs_reach_demotions_joint_configurations_and_reads():
    worlds = [run(seed) for seed in range(6)]
    configurations = [each for world in worlds for each in world.configurations()]
    assert any(each.learners_next for each in configurations)
    assert any(each.is_joint and not each.auto_leave for each in configurations)
    assert sum(len(world.sim.leaders) for world in worlds) > 2 * len(worlds)
    assert all(world.reads_ready and world.reads_refused for world in worlds)


@pytest.mark.endure
@pytest.mark.parametrize("seed", range(6, 48))
def test_random_runs_keep_all_properties(seed):
    run(seed)


@pytest.mark.slow
def test_idle_cluster_elects_once():
    world = Cluster()
    world.run_for(60 * SECOND)
    assert len(world.sim.leaders) == 1
    assert world.steps < 8000  # An idle cluster exchanges only heartbeats and their responses.
