"""Expensive work is spread over iterations of the loop. The tests make work expensive by advancing the node's clock."""

import dataclasses
from collections import Counter

import pytest

from fencepost.base.units import MILLISECOND
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.raft.node import budget
from fencepost.raft.node.step_executor import SLICE_ENTRIES

from ...world import OPTIONS, World

COUNT = 300
IDS = [f"op{number}" for number in range(COUNT)]
PATIENT = dataclasses.replace(OPTIONS, election_timeout=1000 * MILLISECOND, stall_bound=1000 * MILLISECOND)


class Slow:
    """Makes each call of a method take a millisecond, and counts the calls in each iteration of the loop."""

    def __init__(self, node, owner, name, units=lambda *_: 1):
        self.per_iteration = Counter()
        self._iteration, self._marked = 0, False
        real = getattr(owner, name)

        def slow(*arguments):
            node.clock._offset_ns += MILLISECOND * units(*arguments)
            self.per_iteration[self._iteration] += units(*arguments)
            if not self._marked:
                self._marked = True
                node.process.loop.call_soon(self._next_iteration)
            return real(*arguments)

        setattr(owner, name, slow)

    def _next_iteration(self):
        self._iteration, self._marked = self._iteration + 1, False

    @property
    def most(self):
        return max(self.per_iteration.values())


@pytest.fixture
def world():
    with World(voters=("n1",), options=PATIENT) as world:
        yield world


def archived(world):
    leader = world.active_leader()
    world.done(leader, *IDS)
    assert leader.machine.archive.count == COUNT
    return leader, Slow(leader, leader.machine.archive, "record")


def test_many_resubmissions_are_answered_over_several_loop_iterations_without_delaying_new_commands(world):
    leader, reads = archived(world)
    *repeats, new = world.submit(leader, *IDS[::-1], "new", wait=Wait.ACCEPTED)
    world.until(lambda: world.answered([*repeats, new]))
    assert all(world.answer(each).replayed for each in repeats)
    assert reads.most == 10
    assert leader.record("new").submitted_ns < leader.loop.cluster_time_ns() - COUNT // 2 * MILLISECOND


def test_queries_are_spread_over_loop_iterations(world):
    leader, reads = archived(world)
    calls = [world.call(leader, "command.get", id=name) for name in IDS]
    world.until(lambda: all(map(world.heard, calls)))
    assert (reads.most, reads.per_iteration.total()) == (10, COUNT)


def test_frames_are_spread_over_loop_iterations_and_keep_their_order(world):
    leader = world.active_leader()
    lookups = Slow(leader, leader.loop, "propose")
    requests = [world.submit(leader, name)[0] for name in IDS]
    indexes = [world.answer(each).index for each in requests]
    assert lookups.most == 10
    assert indexes == sorted(indexes)


def test_slow_entries_are_applied_over_several_iterations(world):
    leader = world.active_leader()
    entries = Slow(leader, leader.applier, "apply", units=len)
    world.done(leader, *IDS)
    assert entries.most <= SLICE_ENTRIES


def test_node_answers_busy_when_its_queue_of_requests_is_full(world, monkeypatch):
    leader, _ = archived(world)
    monkeypatch.setattr(budget, "WAITING_BYTES_MAX", 10_000)
    answers = [world.answer(each) for each in world.submit(leader, *IDS)]
    assert {(each.status, each.code) for each in answers} == {(AnswerStatus.DONE, ""), (AnswerStatus.RETRY, "BUSY")}


def test_work_of_half_a_budget_is_never_cut(world):
    loop, clock = (leader := world.active_leader()).loop, leader.clock
    own = budget.Budget(loop, lambda: pytest.fail("nothing had to wait"))
    for _ in range(10):
        with own:
            clock._offset_ns += budget.BUDGET_NS * 4 // 10
            assert own.has_time()
        world.advance(0.001)
