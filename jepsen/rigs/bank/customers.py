"""Customers that withdraw on every node. Each request is retried under its id until it is answered."""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import count

from ....testing.cluster.local import until
from ..store.programs import WITHIN_S, Programs, Unanswered
from ..store.runner import Workload
from .program import TIMEOUT_S
from .rules import Withdrawal

DEPOSITS = {f"account-{number}": 10**12 for number in range(20)}
CUSTOMERS_PER_NODE = 12


class Customers(Workload):
    def __init__(self, programs: Programs, seed: int) -> None:
        super().__init__(programs, seed, pause_s=0.08, timeout_s=TIMEOUT_S)
        self.withdrawals: list[Withdrawal] = []
        self._numbers = count(1)

    async def run(self) -> None:
        """Fill the accounts, and withdraw until ``ending`` is set."""
        for account, cents in DEPOSITS.items():
            await self._insist(self._programs.nodes[0], {"id": account, "deposit": [account, cents]})
        async with asyncio.TaskGroup() as group:
            for node in self._programs.nodes * CUSTOMERS_PER_NODE:
                group.create_task(self._withdraw(node))

    async def see_settled(self) -> None:
        for node in self._programs.nodes:
            await until(partial(self._is_settled, node), within_s=WITHIN_S, what=f"every payout's ending on {node}")

    async def _is_settled(self, node: str) -> bool:
        with suppress(Unanswered):
            return bool(await self._programs.ask(node, {"is_settled": True}, within_s=TIMEOUT_S))
        return False

    async def _withdraw(self, node: str) -> None:
        while not self.ending:
            number = next(self._numbers)
            to = f"open-{number}" if number % 10 else f"closed-{number}"
            order = self._chance.choice(list(DEPOSITS)), self._chance.randint(1, 99_999), to
            # Some customers wait for their payout, which also bounds the backlog.
            payout, paid = await self._insist(node, {"id": to, "withdraw": order, "waits": number % 3 == 0})
            self.withdrawals.append(Withdrawal(payout, *order, paid))
            await self._pause()
