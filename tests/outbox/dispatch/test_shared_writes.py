"""A busy leader's dispatch and outcome entries share log writes, and batches are bounded in bytes."""

import pytest
from msgspec.structs import replace

from fencepost.outbox.dispatch import dispatcher
from fencepost.outbox.dispatch.choosing import queue
from fencepost.outbox.dispatch.dispatcher import PACE_NS
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.record import CommandRecord
from fencepost.raft.node.loop import DEFERRAL_NS

from ...world import ResourceSpec, World
from .dispatch_helpers import executed


def busy_leader(world):
    leader = world.active_leader()
    world.done(leader, "first")
    return leader


@pytest.mark.parametrize(
    ("spec", "pause_s", "recorded"),
    [
        ({}, 0, False),
        ({}, 1, True),
        ({"dedupes_by_position": True}, 0, True),
        ({"guarantee": Guarantee.KEYED}, 0, True),
        ({"guarantee": Guarantee.NAKED}, 0, True),
    ],
)
def test_dispatch_entry_is_briefly_deferred_only_for_a_busy_fenced_resource(spec, pause_s, recorded):
    with World(ResourceSpec(**spec)) as world:
        leader = busy_leader(world)
        world.advance(pause_s)
        leader.resource.hold_before = True
        world.submit(leader, "a")
        world.until(lambda: leader.resource.held)
        index = leader.record("a").index
        assert leader.raft.log.last_index == index + recorded
        world.run_for(DEFERRAL_NS)
        assert leader.raft.log.last_index == index + 1


@pytest.mark.parametrize("wait", [Wait.DONE, Wait.COMMITTED])
def test_dispatch_and_outcome_share_a_write_that_is_deferred_unless_a_client_waits(wait):
    with World() as world:
        leader = busy_leader(world)
        writes = leader.raft.write_sequence
        world.submit(leader, "a", wait=wait)
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        command = leader.record("a")
        assert leader.raft.write_sequence == writes + 2
        assert [row.state for row in command.history] == ["committed", "dispatched", "succeeded"]
        assert (command.finished_ns - command.submitted_ns >= DEFERRAL_NS) is (wait is Wait.COMMITTED)


@pytest.mark.parametrize(
    ("spec", "wait", "paced"),
    [({}, Wait.COMMITTED, True), ({}, Wait.DONE, False), ({"guarantee": Guarantee.KEYED}, Wait.COMMITTED, False)],
)
@pytest.mark.parametrize("pace_ns", [PACE_NS, 37_000_000], ids=["default", "apart from other timers"])
def test_busy_fenced_resource_batches_commands_that_no_client_awaits(spec, wait, paced, pace_ns, monkeypatch):
    monkeypatch.setattr(dispatcher, "PACE_NS", pace_ns)
    with World(ResourceSpec(**spec)) as world:
        leader, started = busy_leader(world), {}

        def submit(_, attempts):
            started[attempts[0].operation_id] = leader.loop.now()
            if "b" not in started:
                world.submit(leader, "b", wait=wait)

        leader.resource.watch = submit
        world.submit(leader, "a", wait=wait)
        world.until(lambda: "b" in started)
        gap_ns = started["b"] - started["a"]
        assert gap_ns == pytest.approx(pace_ns, rel=0.01) if paced else gap_ns < PACE_NS * 0.9


def test_batches_of_a_backlog_start_without_delay(monkeypatch):
    monkeypatch.setattr(queue, "BATCH_BYTES_MAX", 250)
    with World() as world:
        leader, started = busy_leader(world), []
        leader.resource.watch = lambda *_: started.append(leader.loop.now())
        for lane in ("", "one"):
            started.clear()
            ids = [f"{lane}-{number}" for number in range(9)]
            world.submit(leader, *ids, lane=lane, payload=b"1" * 100, wait=Wait.COMMITTED)
            world.until(lambda: len(started) == 3)
            assert started[-1] - started[0] < PACE_NS


@pytest.mark.parametrize(
    ("before", "after", "collects"),
    [
        pytest.param([{}], [{}] * 2, True, id="a trickle"),
        pytest.param([{}], [{}] * 3, False, id="a full batch"),
        pytest.param([{}], [{"deadline_ns": 9}, {}], False, id="a deadline"),
        pytest.param([{}, {"not_before_ns": 5}], [], False, id="a time has come"),
        pytest.param([{"lane": "a", "state": CommandState.RETRY_WAIT}] * 2, [], False, id="a lane of retries"),
    ],
)
def test_queue_delays_a_batch_to_fill_it_only_while_unscheduled_commands_arrive_a_few_at_a_time(
    before, after, collects
):
    waiting, plain = queue.DispatchQueue(frozenset({"e"})), CommandRecord("id", "r", "e", "", b"", b"", 1, 1, 1)
    for fields in before:
        waiting.offer(replace(plain, **fields))
    assert len(waiting.take(3)) == 1
    for fields in after:
        waiting.offer(replace(plain, **fields))
    waiting.wake(5)
    assert (waiting.may_collect > 0) is collects


@pytest.mark.parametrize("crash", [False, True])
def test_an_effect_whose_deferred_entries_are_lost_is_applied_once(crash):
    with World() as world:
        old, store = busy_leader(world), world.specs[0].store
        world.submit(old, "a", wait=Wait.COMMITTED)
        world.until(lambda: ("ledger", "a") in store.first)
        assert old.raft.log.last_index == old.record("a").index
        if crash:
            world.crash(old.name)
        else:
            old.loop.step_down("test")
        new = world.active_leader(other_than=old.name)
        world.until(lambda: new.record("a").state is CommandState.SUCCEEDED)
        assert executed(world) == ["first", "a"]
        world.check_store()


def test_log_entries_about_commands_from_an_earlier_term_are_written_without_delay():
    """A command from an earlier term may have crashed the previous leader, so the log must count its attempts."""
    with World() as world:
        old, deferred = world.active_leader(), []
        old.resource.hold_before = True
        world.submit(old, *map(str, range(100)), lane="one")
        world.until(lambda: old.resource.held)
        world.crash(old.name)
        for node in world.up():

            def record(*proposal, propose=node.loop.propose_deferred):
                deferred.append(proposal)
                propose(*proposal)

            node.loop.propose_deferred = record
        new = world.active_leader()
        world.until(lambda: new.record("99").state is CommandState.SUCCEEDED)
        assert not deferred
        world.done(new, "own")
        assert deferred


@pytest.mark.parametrize("lane", ["", "one"])
def test_a_batch_ends_at_its_byte_limit(lane, monkeypatch):
    monkeypatch.setattr(queue, "BATCH_BYTES_MAX", 250)
    with World() as world:
        leader, batches = busy_leader(world), []
        leader.resource.watch = lambda _, attempts: batches.append("".join(each.operation_id for each in attempts))
        world.submit(leader, *"abcdefg", lane=lane, payload=b"1" * 100)
        world.until(lambda: leader.record("g").state is CommandState.SUCCEEDED)
        assert batches == ["abc", "def", "g"]
