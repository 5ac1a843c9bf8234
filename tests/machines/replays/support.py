"""Two releases of a shop, of which the second has changed its logic without a new version."""

import asyncio

import pytest

from fencepost import ApplyContext, Busy, NoLeader, ProposalRejected
from fencepost.api.machine import DismissFindings, KeepState

from ...embedded.upgrades import Fleet, Journal
from ..disk.support import pass_time


class Shop(Journal):
    fee = 2

    def __init__(self) -> None:
        super().__init__()
        self.calls = 0

    def apply(self, context: ApplyContext, order: str) -> int:
        self.calls += 1
        if order == "refused":
            raise ProposalRejected(f"{self!r} refuses it")
        fee = 0 if order == "free" else self.fee
        self.lines.append(fee)
        return fee


class Dearer(Shop):
    fee = 3


class Stricter(Shop):
    def apply(self, context: ApplyContext, order: str) -> int:
        return super().apply(context, "refused" if order == "loan" else order)


class Raising(Shop):
    def apply(self, context: ApplyContext, order: str) -> int:
        return 1 // 0 if order == "loan" else super().apply(context, order)


class Shops(Fleet):
    async def order(self, *orders: str) -> list[int]:
        """Returns their indexes."""
        node = self.nodes[await self.leader()]
        return [(await node.propose(each)).index for each in orders]

    async def crash_into(self, program, *names: str) -> None:
        """All these nodes are down at once."""
        await self.stop(*names, hand_over=False)
        self.programs |= dict.fromkeys(names, program)
        await self.start(*names)

    async def findings(self) -> dict[str, str]:
        await pass_time(7)  # The members' reports have arrived by then.
        [leader] = [each._started.server for each in self.nodes.values() if each.status.role == "leader"]
        return dict(sorted((e.name, e.message) for e in leader.health.findings() if e.cause == "replay-differs"))

    async def dismiss(self) -> list[str]:
        async with self.client() as client:
            return sorted((await client.ask(DismissFindings())).changed_results)

    async def keep(self, name: str) -> None:
        async with self.client() as client:
            await client.ask(KeepState(name))

    async def serves_nothing(self, name: str, *, others_serve: bool = False) -> None:
        """Call this right after the start, so that a read could slip in before the comparison."""
        node = self.nodes[name]
        proposing = asyncio.create_task(node.propose("free", id="during", timeout_s=5))
        for consistency in ("stale", "linearizable"):
            with pytest.raises(NoLeader, match=r"replay differs|its state differs|cannot be applied"):
                await node.read(lambda *view: None, consistency=consistency, timeout_s=5)
        assert not node.status.ready
        await asyncio.wait([proposing])
        assert proposing.exception() is None if others_serve else isinstance(proposing.exception(), Busy | NoLeader)

    def snapshot_index(self, name: str = "n1") -> int:
        return self.nodes[name]._started.server.raft.stored_snapshot_index
