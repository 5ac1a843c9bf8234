"""Clusters forget finished commands consistently across failovers, snapshots and changes of the setting."""

import dataclasses
from uuid import UUID

import pytest

from fencepost.base.errors import NotFound
from fencepost.outbox.requests import AnswerStatus
from fencepost.outbox.state.codec import Retention
from fencepost.outbox.state.retention import FORGOTTEN_AT_ONCE

from ...raft.node.gated_resource import GatedResource
from ...world import OPTIONS, SimNode, World

pytestmark = pytest.mark.slow

S = 1_000_000_000
SMALL = dataclasses.replace(OPTIONS, snapshot_entries=20, retained_entries=5, chunk_bytes=2000)


def work(world: World, node: SimNode, prefix: str, count: int) -> None:
    """Run ``count`` commands one after another, so that each has its own finishing time."""
    for number in range(count):
        world.done(node, f"{prefix}{number}")


@pytest.mark.scenario("S33")
def test_next_leader_continues_to_forget_finished_commands() -> None:
    total = FORGOTTEN_AT_ONCE + 20
    with World(seed=1, retention=Retention(20 * S, 0)) as world:
        leader = world.active_leader()
        work(world, leader, "op", total)
        world.until(lambda: 0 < leader.machine.forgotten < total, within_s=60, what="the first of them is forgotten")
        before = leader.machine.forgotten
        world.crash(leader.name)
        successor = world.active_leader(other_than=leader.name)
        assert before < total
        world.until(lambda: successor.machine.forgotten == total, within_s=60, what="all are forgotten")
        # The restarted node replays the same entries, and so forgets the same commands.
        again = world.start(leader.name)
        world.until(lambda: again.machine.forgotten == total, within_s=20)
        world.settle_log()
        world.check_equal()
        assert not again.machine.commands
        assert isinstance(world.error(successor, "command.get", id="op0"), NotFound)


@pytest.mark.scenario("S33")
def test_node_that_loaded_a_snapshot_continues_to_forget_finished_commands() -> None:
    total = 100
    with World(seed=2, options=SMALL, retention=Retention(5 * S, 0)) as world:
        leader = world.active_leader()
        other, away = (node for node in world.up() if node is not leader)
        world.settle_log()
        world.isolate(away.name)
        for number in range(total):
            world.done(leader, f"op{number}")
            world.advance(0.1)
        assert 0 < leader.machine.forgotten < total
        assert leader.raft.log.previous_index > away.raft.log.last_index, "what it lacks is in a snapshot only"
        world.crash(other.name)
        other = world.start(other.name)
        snapshot = other.snapshot_store.newest()
        assert snapshot is not None
        assert other.applier.last_applied == snapshot.last_index
        assert 0 < other.machine.forgotten < leader.machine.forgotten, "it starts in the middle"
        world.heal()
        world.until(lambda: away.installed > 0, within_s=20, what="a snapshot was received")
        assert 0 < away.machine.forgotten < total
        world.crash(leader.name)
        successor = world.active_leader(other_than=leader.name)
        world.start(leader.name)
        world.until(lambda: successor.machine.forgotten == total, within_s=120)
        world.settle_log()
        world.check_equal()
        world.check_store()


@pytest.mark.scenario("S33")
def test_forgotten_uuid7_is_refused_after_a_restart() -> None:
    with World(seed=3, options=SMALL, retention=Retention(5 * S, 0)) as world:
        leader = world.active_leader()
        name = str(UUID(int=(leader.loop.cluster_time_ns() // 1_000_000) << 80 | 7 << 76 | 2 << 62 | 1))
        world.done(leader, name)
        (again,) = world.done(leader, name)
        assert again.replayed
        world.until(lambda: leader.machine.forgotten == 1, within_s=60)
        work(world, leader, "op", 20)  # Trigger a snapshot, from which the leader will restart.
        world.crash(leader.name)
        world.start(leader.name)
        leader = world.lead(leader.name)
        answer = world.answer(world.submit(leader, name)[0])
        assert (answer.status, answer.code) == (AnswerStatus.REFUSED, "OPERATION_ID_EXPIRED")
        effects = [operation_id for _, operation_id in world.specs[0].store.effects]
        assert effects.count(name) == 1


@pytest.mark.scenario("S33")
def test_leaders_retention_setting_applies_to_all_nodes() -> None:
    with World(seed=4, retention=Retention()) as world:
        leader = world.active_leader()
        work(world, leader, "op", 3)
        world.advance(60)
        assert leader.machine.forgotten == 0
        # Change the setting and restart the nodes one by one, the leader last.
        world.retention = Retention(20 * S, 0)
        for node in [*(each for each in world.up() if each is not leader), leader]:
            world.crash(node.name)
            world.start(node.name)
            world.leader()
        leader = world.active_leader()
        assert leader.machine.retention == Retention(20 * S, 0)
        world.until(lambda: leader.machine.forgotten == 3, within_s=20)
        world.settle_log()
        assert {node.machine.retention for node in world.up()} == {Retention(20 * S, 0)}
        # A longer retention applies to later commands, and does not bring back forgotten commands.
        world.retention = Retention(3600 * S, 0)
        world.crash(leader.name)
        world.start(leader.name)
        leader = world.lead(leader.name)
        world.done(leader, "later")
        world.advance(60)
        assert (leader.machine.forgotten, list(leader.machine.commands)) == (3, ["later"])
        world.settle_log()
        world.check_equal()


def test_unchanged_retention_appends_no_entry() -> None:
    with World(seed=5, retention=Retention(20 * S, 0)) as world:
        leader = world.active_leader()
        world.settle_log()
        before = leader.raft.log.last_index
        successor = world.lead(next(node.name for node in world.up() if node is not leader))
        world.settle_log()
        # Each new term appends three entries: a no-op, an activation and a record of the election.
        terms = successor.raft.current_term - leader.raft.log.term_at(before)
        assert successor.raft.log.last_index - before <= 3 * terms


def refusal(world: World, leader: SimNode, name: str) -> str:
    return world.answer(world.submit(leader, name)[0]).code


def test_forgotten_ids_reach_a_follower_in_a_snapshot_and_outlast_restarts() -> None:
    with World(seed=6, options=SMALL, retention=Retention(2 * S, 0)) as world:
        leader = world.active_leader()
        away = next(node for node in world.up() if node is not leader)
        world.isolate(away.name)
        work(world, leader, "op", 60)
        world.until(lambda: leader.machine.purge.forgotten == 60, within_s=60)
        world.advance(2)
        world.heal()
        world.until(lambda: away.installed > 0, within_s=20, what="a snapshot was received")
        world.settle_log()
        world.crash(away.name)
        world.start(away.name)
        leader = world.lead(away.name)
        assert leader.machine.forgotten_ids.volumes
        assert {refusal(world, leader, f"op{number}") for number in range(60)} == {"OPERATION_ID_EXPIRED"}
        assert len(world.specs[0].store.effects) == 60
        world.settle_log()
        world.check_equal()


@pytest.mark.parametrize("method", ["command.get", "command.cancel", "command.redrive"])
def test_a_forgotten_command_is_not_reported_like_one_that_never_existed(method: str) -> None:
    with World(seed=8, retention=Retention(2 * S, 0)) as world:
        leader = world.active_leader()
        world.done(leader, "paid")
        world.until(lambda: leader.machine.forgotten == 1, within_s=10)
        forgotten, unknown = (world.error(leader, method, id=name) for name in ("paid", "other"))
        assert (type(forgotten), type(unknown)) == (NotFound, NotFound)
        assert "may have been executed" in forgotten.message
        assert "check the resource" in forgotten.next_step
        assert unknown.message == "no command 'other' is known"


@pytest.mark.parametrize("has_ledger", [True, False])
def test_idle_cluster_frees_its_ids_at_the_stated_age(monkeypatch, has_ledger) -> None:
    """A resource without one of our ledgers still knows the id, and the client is told so."""
    monkeypatch.setattr(GatedResource, "_has_ledger", has_ledger, raising=False)
    with World(seed=7, retention=Retention(2 * S, 0, 20 * S)) as world:
        leader = world.active_leader()
        world.done(leader, "daily")
        world.advance(19)
        assert refusal(world, leader, "daily") == "OPERATION_ID_EXPIRED"
        world.until(lambda: not leader.machine.forgotten_ids.count, within_s=3)
        (again,) = world.done(leader, "daily")
        assert again.replayed is not has_ledger
        assert world.specs[0].store.effects == [("ledger", "daily")] * (1 + has_ledger)
