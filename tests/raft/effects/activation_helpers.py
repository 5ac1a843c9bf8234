"""Helpers that test_activation.py shares with other tests."""

from __future__ import annotations

from ..node.world import SimNode


def activation(node: SimNode, resource: str = "ledger") -> str:
    return str(node.effects.status()[resource]["activation"])
