"""Lists the commands that a simulated resource has applied."""

from __future__ import annotations

from ..node.world import World


def executed(world: World, resource: int = 0) -> list[str]:
    return [command.operation_id for command in world.specs[resource].store.operations]
