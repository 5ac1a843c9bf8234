"""What the dispatcher asks before it opens a resource."""

from ..resource import Resource
from ..status import Cause


class Permits:
    """The defaults are for a cluster that is neither a drill nor held, and may use all of its resources."""

    @property
    def hold(self) -> Cause | None:
        """Why the cluster must not begin any work. After this has become None, it never changes again."""
        return None

    async def admit(self, name: str, resource: Resource) -> None:
        """Raises a ``FencepostError`` if the resource must not be opened. Runs on the effects loop."""

    def withholds(self, name: str) -> bool:
        """Whether the resource is not admitted, which neither a retry nor another leader would change."""
        return False
