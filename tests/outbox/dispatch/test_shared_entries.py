"""Calls that start or end together share their dispatch and outcome entries."""

from functools import partial

import pytest

from fencepost.outbox.dispatch.shared_entries import ROWS_COLLECTED_MAX
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.command_state import CommandState

from ...world import ResourceSpec, World


def dispatcher_of(leader):
    return leader.effects._tenure._sessions["ledger"].dispatcher


@pytest.mark.parametrize(("calls", "entries"), [(10, 1), (ROWS_COLLECTED_MAX + 1, 2)])
def test_calls_of_one_loop_iteration_share_log_entries(calls, entries):
    with World(ResourceSpec(guarantee=Guarantee.KEYED, batch_limit=1, concurrency=calls)) as world:
        leader, names = world.active_leader(), [f"c{number}" for number in range(calls)]
        dispatcher, ended = dispatcher_of(leader), []
        executed = dispatcher._executed
        dispatcher._executed = lambda *arguments, **more: ended.append(partial(executed, *arguments, **more))
        world.submit(leader, *names)
        world.until(lambda: len(ended) == calls)
        for each in ended:  # The simulator would deliver each completion in a separate loop iteration.
            each()
        world.until(lambda: all(leader.record(name).state is CommandState.SUCCEEDED for name in names))
        _, dispatches, outcomes = zip(*(leader.record(name).history for name in names), strict=True)
        assert [len({row.index for row in rows}) for rows in (dispatches, outcomes)] == [entries, entries]
        assert sorted(leader.resource.batches) == sorted([name] for name in names)


def test_success_not_yet_written_to_the_log_survives_a_step_down():
    with World(ResourceSpec(guarantee=Guarantee.NAKED, batch_limit=1), voters=("n1",)) as world:
        leader = world.active_leader()
        dispatcher_of(leader)._on_success = lambda: leader.loop.step_down("test")
        world.submit(leader, "a")
        world.until(lambda: not leader.leads)
        world.until(lambda: leader.record("a").state is CommandState.SUCCEEDED)
        assert leader.resource.batches == [["a"]]
