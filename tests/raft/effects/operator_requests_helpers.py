"""An effect that fails a set number of times, and the list of commands that took effect."""

from __future__ import annotations

from typing import Any

from fencepost.raft.handlers import Retryable
from fencepost.raft.ports import Attempt

from ..node.world import World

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
