"""No node exceeds a resource's concurrency limit (docs/lifecycle.md)."""

from ....base.token import FencingToken
from ..observed import ObservedNode
from ..property import Property


class BoundedConcurrency(Property):
    name = "bounded concurrency"

    def leaving(self, node: ObservedNode, resource: str, token: FencingToken) -> None:
        client = node.node.resources[resource]
        if client.under_way > client.concurrency:
            raise self.broken(
                f"{node} has {client.under_way} calls in flight at {resource}, which takes {client.concurrency}"
            )
