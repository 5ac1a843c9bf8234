"""One seed on virtual time: real ``Node``s and a ``Client`` in a simulated test cluster."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from typing import Any

from ....client.api import Client
from ....embedded.log.log import Log
from ..store.runner import Outcome
from .backups import save_in_simulation
from .events import BackingUp
from .rules import History
from .scene import CLIENT, FAULTS, WITHIN_S, Scene, played
from .users import ROAMING, Users

PAUSE_S = 0.15


def run(seed: int, history: History) -> Outcome:
    """Events are recorded in ``history``."""
    outcome = played(seed, partial(_Scene, Random(f"log {seed}"), history), history.violations)
    return replace(outcome, counts=outcome.counts + history.counts)


class _Scene(Scene[bytes]):
    """Each node has users while it runs."""

    def __init__(self, chance: Random, history: History, folder: str) -> None:
        super().__init__(chance, folder, Log)
        self.places, self._history = (*self.names, CLIENT), history
        self._users: dict[str, tuple[Users, asyncio.Task[None]]] = {}
        self._is_used, self._last = False, 0
        self._lives = count(chance.randrange(10**6))

    def violations(self) -> list[str]:
        return self._history.violations(self.places, self._last)

    async def play(self, *, upgrades: bool) -> int:
        faults, backup = self._chance.sample(FAULTS, len(FAULTS)), self.folder / "backup"
        async with self._used() as client:
            await self._inject(faults[:1])
            upgrade = asyncio.create_task(self._upgrade(client) if upgrades else asyncio.sleep(0))
            await self._inject(faults[1:3])
            await upgrade
            await self._until(lambda: self._history.counts["appends to streams"] > 0)
            self._history.add(BackingUp(CLIENT))
            await save_in_simulation(self.nodes[self._chance.choice(self.names)], backup)
            await self._inject(faults[3:4])
            await self._pause(1)
        if self.violations():
            return self._last
        await self._restore(backup)
        async with self.client() as client:
            await Users(client.log(), CLIENT, "restore", self._history.add, PAUSE_S).note_restore()
        async with self._used():
            await self._inject(faults[4:])
            await self._pause(1)
        return self._last

    @asynccontextmanager
    async def _used(self) -> AsyncIterator[Client]:
        """The users work during the block. Then all appends end, and the consumers catch up."""
        async with self._exposed_client() as client:
            self._is_used = True
            for name in self.names:
                self._use(name, self.machines[name])
            outside = self._use(CLIENT, client.log(), truncates_for=[*self.places, ROAMING])
            yield client
            async with asyncio.timeout(WITHIN_S):
                await asyncio.gather(*(users.end_appends() for users, _ in self._users.values()))
            await outside.append_again([*self._history.acknowledged.values()])
            await outside.survey()
            self._last = last = (await client.log().info()).last
            with suppress(TimeoutError):  # After a timeout, ``violations`` reports which consumer is behind.
                await self._until(lambda: not self._history.behind(self.places, last))
            self._users.pop(CLIENT)[1].cancel()
            self._is_used = False

    async def start(self, *names: str) -> None:
        for name in names or self.names:
            await super().start(name)
            if self._is_used:
                self._use(name, self.machines[name])

    async def stop(self, *names: str, hand_over: bool = True) -> None:
        for name in filter(self._users.__contains__, names):
            self._users.pop(name)[1].cancel()
        await super().stop(*names, hand_over=hand_over)

    def _use(self, place: str, log: Any, **options: Any) -> Users:
        users = Users(log, place, str(next(self._lives)), self._history.add, PAUSE_S)
        self._users[place] = users, asyncio.create_task(users.run(**options))
        return users
