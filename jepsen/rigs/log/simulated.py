"""One seed on virtual time: real ``Node``s and a ``Client`` in a simulated test cluster."""

import asyncio
import tempfile
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, cast

from ....base.errors import FencepostError
from ....base.logs import redirect
from ....base.units import SECOND
from ....embedded.log.log import Log
from ....testing.embedded.cluster import Cluster
from ....testing.embedded.network import NodeResolver
from ....testing.embedded.simulator import running_simulator, simulate
from ....testing.virtual.sockets import Socket
from ..store.runner import Outcome
from .rules import History
from .users import ROAMING, Users

FAULTS = ("kill", "kill_all", "partition", "stall", "reset", "lose_state", "transfer")
CLIENT = "client"
PAUSE_S = 0.15
WITHIN_S = 30
"""How long the consumers may take to catch up, once the faults have ended."""
_MEMORY = Path("/dev/shm")


def run(seed: int, history: History) -> Outcome:
    """Inject every fault once, in random order. The events are recorded in ``history``."""
    counts, errors = Counter[str](), list[str]()

    def logged(level: str, fields: Mapping[str, Any]) -> None:
        counts["whole snapshots"] += fields["event"] == "snapshot_received"
        if level == "error" and "waits for a copy" not in fields.get("reason", ""):
            errors.append(f"a node logged {dict(fields)}")

    async def main(folder: str) -> Outcome:
        async with _Scene(Random(f"log {seed}"), history, counts, folder) as scene:
            last = await scene.play()
        return Outcome(f"{last} records", history.violations(scene.places, last) + errors, counts + history.counts)

    before = redirect(logged, "info")
    try:
        with tempfile.TemporaryDirectory(prefix="fencepost-log-", dir=_MEMORY if _MEMORY.is_dir() else None) as folder:
            return simulate(main(folder), seed=seed, timeout_s=600)
    except (FencepostError, TimeoutError) as error:
        return Outcome("no end", [*history.violations(), *errors, repr(error)], counts + history.counts)
    finally:
        redirect(*before)


class _Scene(Cluster[Log[bytes]]):
    """A cluster whose nodes each have users while they run, and the faults that it can suffer."""

    def __init__(self, chance: Random, history: History, counts: Counter[str], folder: str) -> None:
        timing = {"heartbeat_s": 0.125, "election_timeout_s": 0.5}
        compaction = {"snapshot_entries": chance.choice([10, 40]), "retained_entries": 2}
        options = {"lease_reads": chance.random() < 0.3, **timing, **compaction}
        super().__init__(chance.choice([3, 3, 5]), machine=Log, folder=folder, **options)
        self.places = (*self.names, CLIENT)
        self._chance, self._history, self._counts = chance, history, counts
        self._users: dict[str, tuple[Users, asyncio.Task[None]]] = {}
        self._lives = count(chance.randrange(10**6))

    async def play(self) -> int:
        """Returns the log's last offset."""
        # With a resolver, the client's connections also go through the relays, where the faults reach them.
        async with self.client(resolver=NodeResolver(self._network, CLIENT)) as client:
            self._use(CLIENT, client.log(), truncates_for=[*self.places, ROAMING])
            for fault in self._chance.sample(FAULTS, len(FAULTS)):
                await self._pause(1)
                await getattr(self, f"_{fault}")(await self._minority())
                self._counts[fault] += 1
            await self._pause(1)
            async with asyncio.timeout(WITHIN_S):
                await asyncio.gather(*(users.end_appends() for users, _ in self._users.values()))
            last = (await client.log().info()).last
            with suppress(TimeoutError):  # After a timeout, ``violations`` reports which consumer is behind.
                await self._until(lambda: not self._history.behind(self.places, last))
            self._users.pop(CLIENT)[1].cancel()
        return last

    async def start(self, *names: str) -> None:
        for name in names or self.names:
            await super().start(name)
            self._use(name, self.machines[name])

    async def stop(self, *names: str, hand_over: bool = True) -> None:
        for name in names:
            self._users.pop(name)[1].cancel()
        await super().stop(*names, hand_over=hand_over)

    def _use(self, place: str, log: Any, **options: Any) -> None:
        users = Users(log, place, str(next(self._lives)), self._history.add, PAUSE_S)
        self._users[place] = users, asyncio.create_task(users.run(**options))

    async def _minority(self) -> list[str]:
        leader = await self.leader()
        others = self._chance.sample([name for name in self.names if name != leader], len(self.names) // 2)
        victims = [leader, *others] if self._chance.random() < 0.6 else others
        return victims[: self._chance.randint(1, len(others))]

    async def _pause(self, most_s: float) -> None:
        await asyncio.sleep(self._chance.uniform(0, most_s))

    async def _until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(WITHIN_S):
            while not condition():  # noqa: ASYNC110 - the time is virtual
                await asyncio.sleep(0.05)

    async def _kill(self, victims: list[str]) -> None:
        await self.stop(*victims, hand_over=False)
        await self._pause(2)
        await self.start(*victims)

    async def _kill_all(self, _victims: list[str]) -> None:
        await self._kill(list(self.names))

    async def _lose_state(self, victims: list[str]) -> None:
        """Delete the machine's files, but not the Raft log. Ends when the nodes have their state again."""
        await self.stop(*victims, hand_over=False)
        for name in victims:
            for path in self.folder.glob(f"{name}.state*"):
                path.unlink()
        await self.start(*victims)
        await self._until(lambda: all(self.nodes[name].status.ready for name in victims))

    async def _partition(self, victims: list[str]) -> None:
        """The client stays with the victims, with the others, or with both."""
        sides = [{*victims}, {*self.names} - {*victims}]
        for side in self._chance.sample(sides, self._chance.randint(1, 2)):
            side.add(CLIENT)
        self._network.partition(sides)
        await self._pause(4)
        self.heal()

    async def _stall(self, victims: list[str]) -> None:
        """The victims' connections deliver nothing for a while, and then everything, as those of a frozen process."""
        simulator = running_simulator()
        assert simulator is not None
        until_ns = simulator.agenda.now_ns + self._chance.randint(0, 4 * SECOND)
        while simulator.agenda.now_ns < until_ns:
            for end in self._network._ends:
                if {*end.route} & {*victims}:
                    cast(Socket, end.transport).hold_until(until_ns)
            await asyncio.sleep(0.01)

    async def _reset(self, _victims: list[str]) -> None:
        """Break connections in quick succession, which loses requests and answers."""
        for _ in range(40):
            await self._pause(0.05)
            for end in [end for end in self._network._ends if self._chance.random() < 0.15]:
                end.transport.abort()

    async def _transfer(self, victims: list[str]) -> None:
        leader = await self.leader()
        await self.transfer_leadership(self._chance.choice([name for name in self.names if name != leader]))
