"""Adds a member to a simulated cluster."""

from typing import Any

from ..world import SimNode, World


def add(world: World, leader: SimNode, node: str, **others: Any) -> Any:
    return world.reply(leader, "member.add", node=node, address=f"{node}:1", **others)
