"""Scripts the effects of a simulated resource, and lists the commands that it has applied."""

from collections.abc import Callable

from fencepost.outbox.resource import Attempt

from ...world import SimNode, World


def executed(world: World, resource: int = 0) -> list[str]:
    return [command.operation_id for command in world.specs[resource].store.operations]


def script(faults: dict[str, list[Exception]]) -> dict[str, Callable[[Attempt], bytes]]:
    """Effects that raise the errors listed for an operation id, in order, and then succeed."""

    def credit(attempt: Attempt) -> bytes:
        left = faults.get(attempt.operation_id)
        if left:
            raise left.pop(0)
        return b'{"rows":1}'

    return {"credit": credit}


def hold(world: World, where: str) -> SimNode:
    """Return the active leader, with its next call held ``"before"`` or ``"after"`` the effect."""
    leader = world.active_leader()
    setattr(leader.resource, f"hold_{where}", True)
    return leader
