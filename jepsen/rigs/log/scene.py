"""A simulated test cluster of real ``Node``s with a ``Log``, and the faults that it can suffer."""

import asyncio
import tempfile
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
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
from ....testing.virtual.violation import Violation
from ..store.runner import Outcome
from .backups import restore
from .rules import is_explained
from .variants import begins_at_the_floor, variant_of

FAULTS = ("kill", "kill_all", "partition", "stall", "reset", "lose_state", "transfer")
CLIENT = "client"
WITHIN_S = 30
"""How long the users may take to catch up, once the faults have ended."""
_MEMORY = Path("/dev/shm")


def played(seed: int, make: Callable[[str], Scene[Any]], so_far: Callable[[], list[str]]) -> Outcome:
    """Play the scene that ``make`` builds in a folder. If it cannot end, ``so_far`` tells which rules it has broken."""
    errors, scenes = list[str](), list[Scene[Any]]()

    def logged(level: str, fields: Mapping[str, Any]) -> None:
        scenes[0].counts["whole snapshots"] += fields["event"] == "snapshot_received"
        if level == "error" and not is_explained(fields, scenes[0].wiped):
            errors.append(f"a node logged {dict(fields)}")

    async def main(folder: str) -> Outcome:
        scenes.append(make(folder))
        async with scenes[0] as scene:
            last = await scene.play(upgrades=begins_at_the_floor(seed))
        return Outcome(f"{last} records", scene.violations() + errors, scene.counts)

    before = redirect(logged, "info")
    try:
        with (
            tempfile.TemporaryDirectory(prefix="fencepost-log-", dir=_MEMORY if _MEMORY.is_dir() else None) as folder,
            variant_of(seed),
        ):
            return simulate(main(folder), seed=seed, timeout_s=600)
    except (FencepostError, TimeoutError, Violation) as error:
        return Outcome("no end", [*so_far(), *errors, repr(error)], scenes[0].counts)
    finally:
        redirect(*before)


class Scene[T](Cluster[Log[T]], ABC):
    def __init__(
        self, chance: Random, folder: str, machine: Callable[[Path], Log[T]], entries: int = 10, **options: Any
    ) -> None:
        """A snapshot is taken after ``entries``, or four times as many."""
        timing = {"heartbeat_s": 0.125, "election_timeout_s": 0.5}
        compaction = {"snapshot_entries": chance.choice([1, 4]) * entries, "retained_entries": 2}
        options |= {"lease_reads": chance.random() < 0.3, **timing, **compaction}
        super().__init__(chance.choice([3, 3, 5]), machine=machine, folder=folder, **options)
        self._chance, self.counts = chance, Counter[str]()
        self.wiped = set[str]()
        """The files that a fault has deleted."""

    @abstractmethod
    async def play(self, *, upgrades: bool) -> int:
        """Inject every fault once, in random order, around a backup and its restore. Returns the log's last offset."""

    @abstractmethod
    def violations(self) -> list[str]: ...

    def _exposed_client(self) -> Client:
        """With a resolver, the client's connections also go through the relays, where the faults reach them."""
        return self.client(resolver=NodeResolver(self._network, CLIENT))

    async def _inject(self, faults: Iterable[str]) -> None:
        for fault in faults:
            await self._pause(1)
            await getattr(self, f"_{fault}")(await self._minority())
            self.counts[fault] += 1

    async def _upgrade(self, client: Client) -> None:
        await self._pause(2)
        while True:
            with suppress(UpgradeRefused, *PASSING):  # It is refused while a node is away.
                await client.ask(UpgradeCluster(), timeout_s=1)
                break
            await self._pause(0.2)
        self.counts["upgrades"] += 1

    async def _restore(self, backup: Path) -> None:
        """Replace every node's files by the backup, and release the cluster."""
        assert self._simulator is not None
        await self.stop(*self.names, hand_over=False)
        for name in self.names:
            self._delete_state(name)
            restore(backup, self.folder / name, name, self._simulator)
        self.wiped.clear()
        await self.start()
        async with self.client() as client:
            await client.release_cluster()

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
        self.wiped.update(f"{name}.state" for name in victims)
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
