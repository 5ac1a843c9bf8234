"""A missing record settles a lost call only if the resource has made sure that the call cannot arrive any more."""

import pytest

from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.state.command_state import CommandState
from fencepost.resources.common.outcomes import doubt, unknown

from ...world import ResourceSpec, World


@pytest.mark.parametrize(
    ("outcome", "can_rule_out", "state"),
    [
        (unknown("lost"), True, CommandState.DEAD),
        (unknown("lost"), False, CommandState.IN_DOUBT),
        (doubt("partly applied"), True, CommandState.IN_DOUBT),
    ],
)
def test_only_a_lost_call_that_is_ruled_out_counts_as_not_applied(outcome, can_rule_out, state):
    barred = []

    async def execute(token, holder, attempts):
        return [outcome]

    async def rule_out(token, holder, attempt):
        barred.append(attempt.number)
        return can_rule_out

    with World(ResourceSpec(queryable=True, policy=RetryPolicy(max_attempts=1))) as world:
        leader = world.active_leader()
        leader.resource.execute, leader.resource._rule_out = execute, rule_out
        world.submit(leader, "a")
        world.advance(1)
        assert (leader.record("a").state, barred) == (state, [1])
