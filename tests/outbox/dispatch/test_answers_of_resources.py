"""A resource's responses go into the log of every node. Plugins may return anything, and must not crash a node."""

from collections.abc import Sequence
from typing import Any

import pytest

from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.calls.batch import RESULT_BYTES_MAX
from fencepost.outbox.handlers import Permanent
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Guarantee, QueryResult, QueryStatus
from fencepost.outbox.state.command_state import CommandState

from ...world import ResourceSpec, World


def test_error_with_invalid_unicode_is_escaped() -> None:
    """A lone surrogate, as in an undecodable file name, cannot be encoded in a log entry."""

    def credit(attempt: Attempt) -> bytes:
        raise Permanent("no account '\udc80'")

    with World(ResourceSpec(effects={"credit": credit})) as world:
        leader = world.active_leader()
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.FAILED)
        assert leader.record("a").error == "no account '\\udc80'"
        assert leader.effects.acting.session("ledger").health(leader.effects.now_ns()).last_error.endswith("\\udc80'")
        assert not any(node.loop.failed.done() for node in world.up())


ODD: dict[str, Any] = {
    "nothing": None,
    "too few": [],
    "no outcome": [b"{}"],
    "no such status": [AttemptOutcome(17, b"", "", False)],
    "a text for a result": [AttemptOutcome(AttemptStatus.SUCCEEDED, "{}", "", False)],
    "an error for an error": [AttemptOutcome(AttemptStatus.FAILED, b"", ValueError(), False)],
    "seconds for a pause": [AttemptOutcome(AttemptStatus.RETRY, b"", "later", False, 1.5)],
    "a pause for ever": [AttemptOutcome(AttemptStatus.RETRY, b"", "later", False, 1 << 70)],
}


@pytest.mark.parametrize("odd", ODD)
def test_malformed_outcome_leaves_command_in_doubt_and_node_running(odd: str) -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED)) as world:
        leader = world.active_leader()
        execute = leader.resource.execute

        async def once(token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> Any:
            leader.resource.execute = execute
            await execute(token, holder, attempts)
            return ODD[odd]

        leader.resource.execute = once
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.IN_DOUBT)
        world.done(leader, "b")
        world.settle_log()
        assert not any(node.loop.failed.done() for node in world.up())


def test_oversized_result_is_dropped_and_command_succeeds() -> None:
    """The result does not fit into a log entry. If the success went unrecorded, each leader would retry."""
    with World(ResourceSpec(effects={"credit": lambda attempt: b"x" * (RESULT_BYTES_MAX + 1)})) as world:
        leader = world.active_leader()
        (answer,) = world.done(leader, "a", lane="k")
        assert (answer.state, answer.result) == ("succeeded", b"null")


@pytest.mark.parametrize("odd", [None, False, QueryResult("applied"), QueryResult(QueryStatus.APPLIED, "{}")])
def test_malformed_query_result_leaves_command_in_doubt_and_node_running(odd: Any) -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED, queryable=True)) as world:
        leader = world.active_leader()
        asked: list[Attempt] = []

        async def query(attempt: Attempt) -> Any:
            asked.append(attempt)
            return odd

        leader.resource.query = query
        leader.resource.executes_fail = ConnectionError("no answer")
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: asked)
        world.settle_log()
        assert leader.record("a").state is CommandState.IN_DOUBT
        assert not any(node.loop.failed.done() for node in world.up())
