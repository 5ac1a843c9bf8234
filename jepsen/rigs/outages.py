"""Takes nodes away from a cluster of real processes, and brings them back."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from ...testing.cluster.network import LocalNetwork
from .nodes import LocalCluster


@dataclass(frozen=True)
class Outages:
    cluster: LocalCluster
    network: LocalNetwork

    @asynccontextmanager
    async def of(
        self, fault: str, victims: Sequence[str], *, inbound: bool = True, outbound: bool = True
    ) -> AsyncIterator[None]:
        """The victims suffer a "kill", a "freeze" or a "partition" during the block. An error leaves them as they are.

        A partition cuts the given directions.
        """
        if fault == "kill":
            self.cluster.kill(*victims)
            yield
            await self.cluster.launch(*victims)
        elif fault == "freeze":
            self.cluster.freeze(*victims)
            yield
            self.cluster.thaw(*victims)
        else:
            for node in victims:
                self.network.isolate(node, inbound=inbound, outbound=outbound)
            yield
            self.network.heal()
