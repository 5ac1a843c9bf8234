"""Simulated processes: kills, power cuts, pauses and slow disks, and recovery from them."""

import errno
from typing import Any

import pytest

from fencepost.jepsen.sim.observer import Observer
from fencepost.jepsen.sim.resource import ResourceCall, ResourceSpec
from fencepost.jepsen.sim.world import World
from fencepost.outbox.resource import Guarantee
from fencepost.raft.core.events import Actions, Event, Propose
from fencepost.raft.core.invariants import Summary
from fencepost.testing.virtual.violation import Violation

from .observers import MILLISECOND, SECOND, running_world

pytestmark = pytest.mark.slow


def follower_of(world: World) -> str:
    leader = world.elect().name
    return next(name for name in world.names if name != leader)


def assert_converged(world: World) -> None:
    """Wait until all nodes are running and caught up, and assert that their states are equal."""
    world.run_until(lambda: len(world.up()) == len(world.names) and world.settled(), what="all nodes agree")
    hashes = world.state_hashes()
    assert len(set(hashes.values())) == 1, hashes


def test_killed_leader_is_replaced_and_rejoins() -> None:
    with running_world() as world:
        client = world.client()
        job = client.submit("a")
        world.run_until(lambda: job.done)
        old = world.elect()
        world.kill(old.name)
        assert old.process.dead
        assert world.hosts[old.name].node is None
        again = client.submit("b")
        world.run_until(lambda: again.done)
        assert world.elect().name != old.name
        world.start(old.name)
        assert_converged(world)
        assert world.node(old.name).boot == 2
        assert set(world.node(old.name).machine.commands) == {"a", "b"}
        assert world.hosts[old.name].ends[0][1] == "killed"


@pytest.mark.parametrize(
    ("power", "cut_at", "left"),
    [
        (False, 1, 0),  # Before the record is written.
        (False, 2, 1),  # Before the sync: the cache survives a kill.
        (True, 2, 0),  # Before the sync: the cache is lost with the power.
        (True, 3, 1),
    ],
)
def test_unsynced_write_survives_kill_but_not_power_cut(power: bool, cut_at: int, left: int) -> None:
    with running_world() as world:
        name = follower_of(world)
        node = world.node(name)
        before = node.raft.log.last_index
        job = world.client().submit("a")
        world.run_until(lambda: node.writer.busy, what="a write under way")
        if power:
            world.cut_power(name, cut_at=cut_at, torn=False)
        else:
            world.kill(name, cut_at=cut_at)
        world.start(name, after_ns=0)
        world.run_for(0)
        assert world.node(name).raft.log.last_index - before == left
        world.run_until(lambda: job.done)
        assert_converged(world)


@pytest.mark.parametrize("power", [False, True])
def test_node_recovers_from_crash_at_each_step_of_a_write(power: bool) -> None:
    for nth in range(1, 8):
        with running_world(seed=nth) as world:
            name = world.elect().name
            ended = len(world.hosts[name].ends)
            world.cut_at_operation(name, nth, power=power)
            client, jobs = world.client(), []
            for number in range(8):
                jobs.append(client.submit(f"a{number}"))
                world.run_until(lambda: jobs[-1].done)  # noqa: B023
                if len(world.hosts[name].ends) > ended:
                    break
            assert len(world.hosts[name].ends) == ended + 1
            assert "in a write" in world.hosts[name].ends[-1][1]
            world.start(name)
            assert_converged(world)


@pytest.mark.parametrize("power", [False, True])
def test_node_recovers_from_crash_at_each_step_of_startup(power: bool) -> None:
    with running_world() as world:
        name = follower_of(world)
        world.kill(name)
        cut = 0
        for nth in range(1, 200):
            world.start(name, cut_at=nth, power=power)
            world.run_for(SECOND)
            if world.hosts[name].node is not None:
                break
            assert world.hosts[name].ends[-1][1] == "cut off while it started"
            cut += 1
        assert cut >= 8
        assert_converged(world)


def test_node_recovers_from_crash_at_each_step_of_first_start() -> None:
    for power in (False, True):
        with World(3, 1) as world:
            cut = 0
            for nth in range(1, 200):
                world.start("n1", cut_at=nth, power=power)
                world.run_for(SECOND)
                if world.hosts["n1"].node is not None:
                    break
                cut += 1
            assert cut > 20, "formatting takes many operations"
            world.elect()


def test_node_exits_on_failed_sync_and_recovers() -> None:
    with running_world() as world:
        name = world.elect().name
        client = world.client()
        world.hosts[name].disk.fail("sync_data", 1, errno.EIO)
        job = client.submit("a", at=name)
        world.run_until(lambda: world.hosts[name].node is None, what="the node exits")
        assert "STORAGE_FAILED" in world.hosts[name].ends[-1][1]
        world.run_until(lambda: job.done)
        world.start(name)
        assert_converged(world)


def test_node_exits_on_full_disk_and_restarts_with_space() -> None:
    with running_world() as world:
        name = follower_of(world)
        disk = world.hosts[name].disk
        disk.capacity_bytes = disk.used_bytes
        client = world.client()
        for number in range(400):  # The preallocated space must be used up first.
            job = client.submit(f"a{number}", payload=b'{"x":"%s"}' % (b"y" * 8000))
            world.run_until(lambda: job.done)  # noqa: B023
            if world.hosts[name].node is None:
                break
        assert "STORAGE_FULL" in world.hosts[name].ends[-1][1]
        world.start(name)
        world.run_for(2 * SECOND)
        disk.capacity_bytes = 1 << 40
        world.start_all()
        assert_converged(world)


def test_node_refuses_to_start_with_bit_rot_in_log() -> None:
    with running_world() as world:
        client = world.client()
        for number in range(5):
            job = client.submit(f"a{number}")
            world.run_until(lambda: job.done)  # noqa: B023
        name = follower_of(world)
        world.kill(name)
        disk = world.hosts[name].disk
        (log,) = [path for path in disk.files() if path.suffix == ".log"]
        disk.rot(log, 600)
        world.start(name)
        world.run_for(2 * SECOND)
        assert world.hosts[name].node is None
        assert world.hosts[name].refused is not None
        assert "STORAGE_CORRUPT" in world.hosts[name].ends[-1][1]


def test_leader_with_hanging_disk_is_replaced_and_catches_up() -> None:
    with running_world() as world:
        old = world.elect()
        world.hang_syncs(old.name)
        job = world.client().submit("a", at=old.name)
        world.run_until(lambda: job.done)
        assert old.writer.hanging
        assert world.elect().name != old.name
        world.resume_syncs(old.name)
        world.run_for(2 * SECOND)
        assert not old.writer.hanging
        assert_converged(world)


def test_slow_syncs_make_every_commit_slow() -> None:
    with running_world() as world:
        for name in world.names:
            world.hosts[name].sync_extra_ns = 100 * MILLISECOND
        world.run_for(500 * MILLISECOND)
        client = world.client()
        job = client.propose("a", b"a", at=world.elect().name)
        world.run_until(lambda: job.done)
        assert job.ended_ns - job.begun_ns > 100 * MILLISECOND


def test_paused_leader_steps_down_after_resuming() -> None:
    with running_world() as world:
        old = world.elect()
        world.pause(old.name, 12 * SECOND)
        applied = old.applier.last_applied
        job = world.client().submit("a")
        world.run_until(lambda: job.done, within_ns=11 * SECOND)
        assert old.applier.last_applied == applied, "the paused node applied nothing"
        assert old.leads, "it still believes that it leads"
        world.run_for(13 * SECOND)
        assert not old.leads
        assert_converged(world)


def test_a_short_pause_changes_nothing() -> None:
    with running_world() as world:
        leader = world.elect()
        world.pause(follower_of(world), 500 * MILLISECOND)
        world.run_for(5 * SECOND)
        assert world.elect() is leader
        assert leader.raft.current_term == 1


def test_leader_survives_a_briefly_blocked_loop_but_not_a_long_stall() -> None:
    with running_world() as world:
        leader = world.elect()
        world.block(leader.name, 400 * MILLISECOND)
        world.run_for(3 * SECOND)
        assert world.elect() is leader
        assert leader.loop.longest_lag_ns > 200 * MILLISECOND
        world.block(leader.name, 1500 * MILLISECOND)
        world.run_for(5 * SECOND)
        assert max(world.leaders) > 1
        assert_converged(world)


def test_blocked_effects_thread_does_not_block_proposals() -> None:
    with running_world() as world:
        leader = world.elect()
        world.block_effects(leader.name, 3 * SECOND)
        effect, plain = world.client().submit("a", at=leader.name), world.client().propose("p", b"p", at=leader.name)
        world.run_for(2 * SECOND)
        assert plain.done
        assert not effect.done
        world.run_for(2 * SECOND)
        assert effect.done
        assert world.elect() is leader


def test_slow_loop_delays_commands() -> None:
    with running_world() as world:
        name = world.elect().name
        world.slow_down(name, 2 * MILLISECOND)
        job = world.client().submit("a", at=name)
        world.run_until(lambda: job.done)
        slow_ns = job.ended_ns - job.begun_ns
        world.slow_down(name, 0)
        world.run_for(SECOND)
        job = world.client().submit("b", at=name)
        world.run_until(lambda: job.done)
        assert slow_ns > job.ended_ns - job.begun_ns + 4 * MILLISECOND


def test_paused_leaders_call_arrives_late_and_applies_once() -> None:
    with running_world() as world:
        old = world.elect()
        ledger = world.resources["ledger"]
        ledger.hang()
        world.client().submit("a", at=old.name)
        paused: list[int] = []

        def pause() -> None:
            paused.append(world.now_ns)
            world.pause(old.name, 20 * SECOND)

        world.when_effect_in_flight(old.name, pause, within_ns=2 * SECOND)
        world.run_for(5 * SECOND)
        assert paused
        newest = world.newest_token
        assert newest.term > 1
        # The resource is holding the old leader's call, followed by the new leader's claim.
        ledger.go_on()
        world.run_for(10 * SECOND)
        zombies = [call for call in ledger.calls if call.zombie]
        assert [call.kind for call in zombies] == ["execute"]
        assert zombies[0].node == old.name
        assert zombies[0].token < newest
        assert ledger.zombies == 1
        executed = [call for call in ledger.calls if call.kind == "execute" and call.decision == "accepted"]
        assert (
            sum(1 for call in executed for each in call.attempts if not (each.outcome and each.outcome.replayed)) == 1
        )


@pytest.mark.parametrize("power", [False, True])
def test_clients_see_reset_after_kill_but_not_after_power_cut(power: bool) -> None:
    with running_world() as world:
        leader = world.elect().name
        world.hang_syncs(leader)
        job = world.client().submit("a", at=leader)
        world.run_for(50 * MILLISECOND)
        if power:
            world.cut_power(leader)
        else:
            world.kill(leader)
        world.run_for(50 * MILLISECOND)
        assert (job.tries[0].answered_ns > 0) is not power
        world.run_until(lambda: job.done)
        assert job.tries[0].answer is None


def test_node_with_restored_disk_catches_up() -> None:
    with running_world() as world:
        name = follower_of(world)
        world.kill(name)
        copy = world.hosts[name].disk.copy()
        world.start(name)
        job = world.client().submit("a")
        world.run_until(lambda: job.done)
        world.kill(name)
        world.hosts[name].disk.restore(copy)
        world.start(name)
        assert_converged(world)
        assert world.node(name).boot == 2, "the boot count was rolled back too"


def test_graceful_stop_transfers_leadership_and_exits() -> None:
    with running_world() as world:
        node = world.elect()
        job = world.client().submit("a")
        world.run_until(lambda: job.done)
        stopped_ns = world.now_ns
        world.stop(node.name)
        world.run_until(lambda: (leader := world.leader()) is not None and leader is not node)
        assert world.now_ns - stopped_ns < 200 * MILLISECOND, "nobody waited for an election timeout"
        world.run_for(4 * SECOND)
        assert node.process.dead
        assert world.hosts[node.name].ends[-1][1] == "stopped"
        assert node.writer.store.status().failure is None
        world.start(node.name)
        assert_converged(world)


def test_bug_in_node_fails_run_with_seed_and_trace() -> None:
    class Planted(Observer):
        def on_step(self, node: Any, before: Summary, event: Event, actions: Actions) -> None:
            if isinstance(event, Propose) and node.boot == 1 and world.now_ns > 3 * SECOND:
                raise ZeroDivisionError("planted")

    with World(11, 3, observers=[Planted()]) as world:
        world.start_all()
        world.elect()
        world.run_for(3 * SECOND)
        world.client().submit("a")
        with pytest.raises(Violation, match=r"seed 11.*ZeroDivisionError: planted") as raised:
            world.run_for(5 * SECOND)
        assert "log" in str(raised.value)
        assert "Propose(now=" in str(raised.value)


@pytest.mark.parametrize(
    "hook", ["on_sync", "on_applied", "on_sent", "on_delivered", "on_resource", "on_role", "node_started"]
)
def test_exception_in_any_hook_ends_run(hook: str) -> None:
    def planted(self: Observer, *arguments: Any) -> None:
        raise ZeroDivisionError(hook)

    observer = type("Planted", (Observer,), {hook: planted})()
    with World(1, 3, observers=[observer]) as world:
        world.start_all()
        world.client().submit("a")
        with pytest.raises(Violation, match=f"ZeroDivisionError: {hook}"):
            world.run_for(10 * SECOND)


def test_resource_calls_are_recorded_in_full() -> None:
    seen: list[ResourceCall] = []

    class Calls(Observer):
        def on_resource(self, call: ResourceCall) -> None:
            seen.append(call)

    with running_world(observers=[Calls()], resources=(ResourceSpec("r", guarantee=Guarantee.KEYED),)) as world:
        job = world.client().submit("a", payload=b'{"x":1}', lane="l")
        world.run_until(lambda: job.done)
        leader = world.elect()
        claim, execute = seen
        assert seen == world.resources["r"].calls
        assert (claim.kind, claim.decision, claim.attempts) == ("claim", "accepted", ())
        assert (execute.kind, execute.node, execute.boot) == ("execute", leader.name, 1)
        assert execute.token == leader.effects.token
        assert execute.holder.startswith(f"{leader.name}/")
        assert claim.time_ns < execute.sent_ns < execute.time_ns <= world.now_ns
        (attempt,) = execute.attempts
        assert (attempt.operation_id, attempt.lane, attempt.number) == ("a", "l", 1)
        assert len(attempt.payload_digest) == 8
        assert attempt.outcome is not None
        assert attempt.outcome.status == 0
