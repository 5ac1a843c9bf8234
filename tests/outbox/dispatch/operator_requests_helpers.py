"""Ways to make attempts fail, and the list of commands that took effect."""

from typing import Any

from fencepost.outbox.handlers import Retryable
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Attempt

from ...world import World

S = 1_000_000_000


def failing(times: dict[str, int]) -> dict[str, Any]:
    """Effects that raise ``Retryable`` for each operation id as often as ``times`` says, and then succeed."""

    def credit(attempt: Attempt) -> bytes:
        left = times.get(attempt.operation_id, 0)
        if left:
            times[attempt.operation_id] = left - 1
            raise Retryable("503")
        return b'{"rows":1}'

    return {"credit": credit}


def executed(world: World) -> list[str]:
    return [operation_id for _, operation_id in world.specs[0].store.effects]


def unanswered(world: World, leader) -> None:
    """Submit "a", let its first attempt go unanswered without being applied, and leave its resource paused."""
    leader.resource.hold_before, leader.resource.executes_fail = True, ConnectionError("no answer")
    world.submit(leader, "a", wait=Wait.COMMITTED)
    world.until(lambda: leader.resource.held)
    world.reply(leader, "resource.pause", name="ledger")
    leader.resource.release()
    world.until(lambda: leader.record("a").maybe_applied)
    leader.resource.hold_before, leader.resource.executes_fail = False, None
    world.advance(1)
