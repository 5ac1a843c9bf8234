"""Injects random faults while an operator uses the admin API, and checks all invariants.

The simulator's own runs do not go through that API.
"""

from random import Random

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.invariants import all_properties, final_scan
from fencepost.jepsen.sim.observer import Observer
from fencepost.jepsen.sim.resource import ResourceSpec
from fencepost.jepsen.sim.users.load import Load, LoadSettings
from fencepost.jepsen.sim.world import World
from fencepost.outbox.dispatch.policy import DispatchPolicy, OnDead
from fencepost.outbox.handlers import Retryable

from ...world import POLICY
from .snapshots_helpers import SMALL

pytestmark = pytest.mark.slow


class NoEarlyRetry(Observer):
    def __init__(self):
        self.due_ns = {}
        self.retries = 0

    def on_applied(self, node, entries, results):
        for command in (each for result in results if type(result) is list for each in result):
            assert command.failures <= POLICY.max_attempts
            if command.state == "retry-wait":
                self.due_ns[command.operation_id, command.attempt + 1] = command.next_try_ns
            elif command.state == "dispatched":
                due_ns = self.due_ns.pop((command.operation_id, command.attempt), 0)
                assert command.history[-1].time_ns >= due_ns
                self.retries += due_ns > 0


def credit(attempt):
    if attempt.number <= (0, 0, 1, 2, 99)[attempt.index % 5]:
        raise Retryable("503")
    return b"{}"


def replace_n1(world):
    """Request the next step of replacing n1 with n4. Return False once the replacement is complete."""
    members = world.configuration()
    if "n1" in members.retired:
        return False
    if "n4" in members.voters:
        world.client().call("member.remove", node="n1", timeout_s=1.0)
    elif "n4" in members.learners:
        world.client().call("member.promote", node="n4", timeout_s=1.0)
    else:
        world.client().call("member.add", node="n4", address="n4:1", timeout_s=1.0)
    return True


@pytest.mark.requirement(79, 125)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.endure) for seed in range(1, 12))])
def test_invariants_hold_under_random_faults_and_admin_calls(seed):
    chance, retries = Random(seed), NoEarlyRetry()
    goes_on = DispatchPolicy(on_dead=OnDead.CONTINUE)  # A fifth of the commands die, and no operator frees their lanes.
    spec = ResourceSpec(effects={"credit": credit}, batch_limit=2, concurrency=3, policy=POLICY, dispatch=goes_on)
    with World(seed, options=SMALL, resources=[spec], observers=[retries]) as world:
        all_properties(world)
        world.add_node("n4")
        world.start_all()
        world.elect()
        load = Load(world, LoadSettings(clients=4, think_ns=200 * MILLISECOND))
        load.start()
        for _ in range(15):
            victim = world.leader() or chance.choice(world.up())
            if chance.random() < 0.7 or not replace_n1(world):
                world.client().call("cluster.transfer_leader", at=victim.name, timeout_s=chance.choice([0.1, 1.0]))
            world.run_for(chance.randrange(20 * MILLISECOND))
            chance.choice([world.cut_power, world.pause, world.network.isolate, world.step_down])(victim.name)
            world.run_for(chance.randrange(SECOND))
            victim.process.resume()
            world.network.heal()
            world.start_all()
            world.run_for(SECOND // 2)
        load.stop()
        while replace_n1(world):
            assert world.now_ns < 120 * SECOND
            world.run_for(2 * SECOND)
        world.kill("n1")
        world.run_for(15 * SECOND)
        world.run_until(lambda: load.at_rest and world.settled())
        final_scan(world)
        assert retries.retries
        for node in world.up():
            status = node.effects.status()["ledger"]
            assert (status.in_flight, status.pending, node.effects._drains) == (0, 0, 0)
            assert not node.service.frames.answers
