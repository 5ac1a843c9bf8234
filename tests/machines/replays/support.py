"""Two releases of a shop, of which the second has changed its logic without a new version."""

from fencepost import ApplyContext, ProposalRejected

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


class Shops(Fleet):
    def __init__(self, *programs, snapshot_at_stop=True, **options) -> None:
        super().__init__(*programs, snapshot_at_stop=snapshot_at_stop, **options)

    async def order(self, *orders: str) -> list[int]:
        """Returns their indexes."""
        node = self.nodes[await self.leader()]
        return [(await node.propose(each)).index for each in orders]

    async def crash_into(self, program, *names: str) -> None:
        for name in names:
            self.programs[name] = program
            await self.restart(name, hand_over=False)

    async def findings(self) -> dict[str, str]:
        await self.leader()
        await pass_time(7)  # The members' reports have arrived by then.
        found = self.nodes[await self.leader()]._started.server.health.findings()
        return {each.name: each.message for each in found if each.cause == "replay-differs"}

    def snapshot_index(self, name: str = "n1") -> int:
        return self.nodes[name]._started.server.raft.stored_snapshot_index
