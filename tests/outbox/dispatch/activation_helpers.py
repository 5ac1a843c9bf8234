"""Reads the activation state of a resource on a simulated node."""

from ...world import SimNode


def activation(node: SimNode, resource: str = "ledger") -> str:
    return str(node.effects.status()[resource].activation)
