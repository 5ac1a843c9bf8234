"""Helpers that test_dispatch.py shares with other tests."""

from __future__ import annotations

from ..node.world import World


def executed(world: World, resource: int = 0) -> list[str]:
    return [operation.operation_id for operation in world.specs[resource].store.operations]
