"""What the dispatcher asks before it opens a resource."""

from __future__ import annotations

from ..resource import Resource


class Permits:
    """The defaults are for a cluster that is no drill, and may use all of its resources."""

    async def admit(self, name: str, resource: Resource) -> None:
        """Raises a ``FencepostError`` if the resource must not be opened. Runs on the effects loop."""

    def withholds(self, name: str) -> bool:
        """Whether the resource is not admitted, which neither a retry nor another leader would change."""
        return False
