"""One seed on virtual time: real ``Node``s and a ``Client`` in a simulated test cluster."""

import asyncio
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, cast

from ....api.cluster import UpgradeCluster
from ....base.errors import FencepostError
from ....base.logs import redirect
from ....base.units import SECOND
from ....client.api import Client
from ....client.log.sending import PASSING
from ....embedded.log.log import Log
from ....raft.core.level import UpgradeRefused
from ....testing.embedded.cluster import Cluster
from ....testing.embedded.network import NodeResolver
from ....testing.embedded.simulator import running_simulator, simulate
from ....testing.virtual.sockets import Socket
from ..store.runner import Outcome
from .backups import restore, save_in_simulation
from .events import BackingUp, Leveled
from .rules import History, is_explained
from .users import ROAMING, Users
from .variants import begins_without_streams, variant_of

FAULTS = ("kill", "kill_all", "partition", "stall", "reset", "lose_state", "transfer")
CLIENT = "client"
PAUSE_S = 0.15
WITHIN_S = 30
"""How long the consumers may take to catch up, once the faults have ended."""
_MEMORY = Path("/dev/shm")


def run(seed: int, history: History) -> Outcome:
    """Inject every fault once, in random order, around a backup and its restore. Events are recorded in ``history``."""
    counts, errors = Counter[str](), list[str]()
    wiped = set[str]()

    def logged(level: str, fields: Mapping[str, Any]) -> None:
        counts["whole snapshots"] += fields["event"] == "snapshot_received"
        if level == "error" and not is_explained(fields, wiped):
            errors.append(f"a node logged {dict(fields)}")

    async def main(folder: str) -> Outcome:
        async with _Scene(Random(f"log {seed}"), history, counts, folder, wiped) as scene:
            last = await scene.play(upgrades=begins_without_streams(seed))
        return Outcome(f"{last} records", history.violations(scene.places, last) + errors, counts + history.counts)

    before = redirect(logged, "info")
    try:
        with (
            tempfile.TemporaryDirectory(prefix="fencepost-log-", dir=_MEMORY if _MEMORY.is_dir() else None) as folder,
            variant_of(seed),
        ):
            return simulate(main(folder), seed=seed, timeout_s=600)
    except (FencepostError, TimeoutError) as error:
        return Outcome("no end", [*history.violations(), *errors, repr(error)], counts + history.counts)
    finally:
        redirect(*before)


class _Scene(Cluster[Log[bytes]]):
    """A cluster whose nodes each have users while they run, and the faults that it can suffer."""

    def __init__(self, chance: Random, history: History, counts: Counter[str], folder: str, wiped: set[str]) -> None:
        """``wiped`` is told the files that a fault has deleted."""
        timing = {"heartbeat_s": 0.125, "election_timeout_s": 0.5}
        compaction = {"snapshot_entries": chance.choice([10, 40]), "retained_entries": 2}
        options = {"lease_reads": chance.random() < 0.3, **timing, **compaction}
        super().__init__(chance.choice([3, 3, 5]), machine=Log, folder=folder, **options)
        self.places = (*self.names, CLIENT)
        self._chance, self._history, self._counts = chance, history, counts
        self._users: dict[str, tuple[Users, asyncio.Task[None]]] = {}
        self._wiped, self._is_used, self._last = wiped, False, 0
        self._lives = count(chance.randrange(10**6))

    async def play(self, *, upgrades: bool) -> int:
        """Returns the log's last offset."""
        faults, backup = self._chance.sample(FAULTS, len(FAULTS)), self.folder / "backup"
        self._history.add(Leveled(CLIENT, has_streams=not upgrades))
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
        if self._history.violations(self.places, self._last):
            return self._last
        await self._restore(backup)
        async with self._used():
            await self._inject(faults[4:])
            await self._pause(1)
        return self._last

    @asynccontextmanager
    async def _used(self) -> AsyncIterator[Client]:
        """The users work during the block. Then all appends end, and the consumers catch up."""
        # With a resolver, the client's connections also go through the relays, where the faults reach them.
        async with self.client(resolver=NodeResolver(self._network, CLIENT)) as client:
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

    async def _inject(self, faults: Iterable[str]) -> None:
        for fault in faults:
            await self._pause(1)
            await getattr(self, f"_{fault}")(await self._minority())
            self._counts[fault] += 1

    async def _upgrade(self, client: Client) -> None:
        await self._pause(2)
        while True:
            with suppress(UpgradeRefused, *PASSING):  # It is refused while a node is away.
                await client.ask(UpgradeCluster(), timeout_s=1)
                break
            await self._pause(0.2)
        self._history.add(Leveled(CLIENT, has_streams=True))
        self._counts["upgrades"] += 1

    async def _restore(self, backup: Path) -> None:
        """Replace every node's files by the backup, and look at the restored log before any user does."""
        assert self._simulator is not None
        await self.stop(*self.names, hand_over=False)
        for name in self.names:
            self._delete_state(name)
            restore(backup, self.folder / name, name, self._simulator)
        self._wiped.clear()
        await self.start()
        async with self.client() as client:
            await client.release_cluster()
            await Users(client.log(), CLIENT, "restore", self._history.add, PAUSE_S).note_restore()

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

    def _delete_state(self, name: str) -> None:
        for path in self.folder.glob(f"{name}.state*"):
            path.unlink()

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
            self._delete_state(name)
        self._wiped.update(f"{name}.state" for name in victims)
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
