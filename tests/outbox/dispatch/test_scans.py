"""A new leader scans the commands of earlier terms in steps, over several iterations of its event loop."""

import pytest

from fencepost.outbox.dispatch import scans
from fencepost.outbox.dispatch.proposing import propose
from fencepost.outbox.requests import SubmitRequest, Wait
from fencepost.outbox.state.codec import Command, Uncertain, encode
from fencepost.outbox.state.command_state import CommandState

from ...world import ResourceSpec, World

INHERITED = [f"op-{number}" for number in range(40)]


@pytest.fixture
def world(monkeypatch):
    """A world whose scans take one small step every 5 ms, so that entries commit between the steps."""
    monkeypatch.setattr(scans, "SLICE", 2)
    monkeypatch.setattr(scans, "VISITED_PER_TURN", 2)
    advance = scans.Scans.advance

    def slowly(self):
        if world.now_ns >= world.next_step_ns:
            world.next_step_ns = world.now_ns + 5_000_000
            advance(self)
        return False

    with World(ResourceSpec(), ResourceSpec("other")) as world:
        world.reply(world.active_leader(), "resource.pause", name="ledger")
        world.next_step_ns = 0
        monkeypatch.setattr(scans.Scans, "advance", slowly)
        yield world


def successor_while_filling(world):
    old = world.leader()
    world.crash(old.name)
    world.specs[0].store.down = True
    leader = world.leader(other_than=old.name)
    world.advance(2)  # Let the scan for deadlines finish.
    world.specs[0].store.down = False
    world.until(lambda: leader.effects.acting and leader.effects.acting.session("ledger").filling)
    return leader


def executed(world, leader):
    assert leader.effects.acting.session("ledger").filling
    world.reply(leader, "resource.resume", name="ledger")
    world.settle()
    return [each.operation_id for each in world.specs[0].store.operations]


def test_new_leader_serves_other_resources_while_it_rebuilds_one_resources_queue(world):
    world.done(world.leader(), *INHERITED, lane="one", wait=Wait.COMMITTED)
    leader = successor_while_filling(world)
    world.done(leader, "elsewhere", resource="other")
    world.done(leader, "meanwhile", lane="one", wait=Wait.COMMITTED)
    assert executed(world, leader) == [*INHERITED, "meanwhile"]


@pytest.mark.slow
@pytest.mark.parametrize("position", [0, 39], ids=["already queued", "not yet queued"])
@pytest.mark.parametrize("expires", [False, True])
def test_command_redriven_while_a_new_leader_rebuilds_its_queue_keeps_its_place_unless_expired(
    world, position, expires
):
    leader, ids = world.leader(), [*INHERITED, "last"]
    frame = [Command(each, "ledger", "credit", "one", b"{}") for each in ids]
    frame[position] = frame[position]._replace(deadline_ns=leader.loop.cluster_time_ns() + 8 * 10**9)
    requests = [SubmitRequest(1000 + at, Wait.COMMITTED, encode(each)) for at, each in enumerate(frame)]
    leader.service.submit(world.connection, requests)
    world.advance(0.1)
    leader = successor_while_filling(world)
    world.next_step_ns = world.now_ns + 8 * 10**9
    if not expires:
        doubt = Uncertain("ledger", leader.effects.acting.token, [leader.record(ids[position]).index], True)
        leader.process.loop.call_soon(propose, leader.loop, doubt)
        world.advance(0.1)
        world.reply(leader, "command.resolve", id=ids[position], note="checked", **{"as": "failed"})
    world.until(lambda: leader.record(ids[position]).state is CommandState.DEAD, within_s=8)
    world.reply(leader, "command.redrive", id=ids[position])
    assert executed(world, leader) == sorted(ids, key=lambda name: expires and name == ids[position])


def test_new_leader_scans_a_limited_number_of_commands_in_each_loop_iteration():
    visited = []

    def scan(name, count):
        for part in scans.in_slices(range(count)):
            visited.extend((name, each) for each in part)
            yield len(part)

    running = scans.Scans()
    running.add(scan("long", 25_500))
    running.add(scan("short", 1000))
    assert running.advance()
    assert (len(visited), sum(name == "short" for name, _ in visited)) == (scans.VISITED_PER_TURN, 1000)
    assert [running.advance(), running.advance()] == [True, False]
    assert [each for name, each in visited if name == "long"] == list(range(25_500))
