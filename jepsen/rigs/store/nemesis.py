"""Faults for the processes of any embedding program, and a rolling upgrade.

A fault lasts for a number of commands, not for a time, and counts only once its effect was seen. So a slow machine
makes a run longer, but not weaker.
"""

import asyncio
import random
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from ....base.errors import CheckFailed
from ....testing.cluster.local import until
from ....testing.cluster.network import LocalNetwork
from ..outages import Outages
from .programs import WITHIN_S, Programs


class Nemesis:
    """``answered()`` counts the workload's finished commands, one per log entry. ``note`` gets a line per fault."""

    def __init__(
        self,
        programs: Programs,
        network: LocalNetwork,
        seed: int,
        answered: Callable[[], int],
        note: Callable[[str], None],
    ) -> None:
        self.counts: Counter[str] = Counter()
        self.faults: dict[str, Callable[[list[str]], Awaitable[None]]] = {
            "kill": partial(self._go_on_without, "kill"),
            "kill_all": self._kill_all,
            "freeze": partial(self._go_on_without, "freeze"),
            "partition": partial(self._go_on_without, "partition"),
            "lose_state": self._lose_state,
        }
        self._programs, self._answered, self._note = programs, answered, note
        self._outages = Outages(programs, network)
        self._chance = random.Random(f"faults {seed}")

    def round(self) -> list[str]:
        """Every fault once, in random order."""
        return self._chance.sample(list(self.faults), len(self.faults))

    def plan(self, rounds: int) -> list[str]:
        """Several rounds. The upgrades of the nodes are spread over the middle third."""
        steps = [name for _ in range(rounds) for name in self.round()]
        third = len(steps) // 3
        for _ in self._programs.nodes:
            steps.insert(self._chance.randint(third, len(steps) - third), "upgrade")
        return steps

    async def run(self, steps: Iterable[str]) -> None:
        """Leaves all nodes running. Raises :class:`CheckFailed` if a fault has no effect or the cluster gets stuck."""
        await self.progress()
        for name in steps:
            if name == "upgrade":
                await self._upgrade()
            else:
                await self.inject(name)
            # The next step may find nodes that are still catching up.
            await self.progress(self._chance.randint(1, self._programs.snapshot_entries))
        await self.progress()

    async def inject(self, fault: str) -> None:
        """One of ``faults``, or "crash", which kills a minority and starts it again at once."""
        victims = list(self._programs.nodes) if fault == "kill_all" else await self.minority(fault)
        self._note(f"{fault} {' '.join(victims)}")
        await self.faults["kill_all" if fault == "crash" else fault](victims)
        self.counts[fault] += 1

    async def minority(self, fault: str) -> list[str]:
        """One or two nodes. The leader is among them the first time, and then every other time."""
        leader = (await self._programs.leader(within_s=WITHIN_S))["node_id"]
        followers = self._chance.sample([node for node in self._programs.nodes if node != leader], 2)
        return (followers if self.counts[fault] % 2 else [leader, *followers])[: self._chance.randint(1, 2)]

    async def progress(self, commands: int | None = None) -> None:
        commands = commands or 3 * self._programs.snapshot_entries
        wanted = self._answered() + commands

        await until(lambda: self._answered() >= wanted, within_s=WITHIN_S, what=f"{commands} more commands")

    async def _go_on_without(self, fault: str, victims: list[str]) -> None:
        async with self._outages.of(fault, victims, outbound=self._chance.random() < 0.7):
            await self._programs.leader(within_s=WITHIN_S, besides=victims)
            await self.progress()
            leader = await self._programs.leader(within_s=WITHIN_S, besides=victims)
            far_behind = leader["commit_index"] - self._programs.snapshot_entries
            for status in await asyncio.gather(*map(self._programs.status, victims)):
                if status is not None and status["commit_index"] > far_behind:
                    raise CheckFailed(f"the fault had no effect: {status['node_id']} has kept up with the leader")

    async def _kill_all(self, victims: list[str]) -> None:
        async with self._outages.of("kill", victims):
            pass

    async def _lose_state(self, victims: list[str]) -> None:
        """Delete the machine's files, but not the log. Ends when the nodes have their state again."""
        programs = self._programs
        async with self._outages.of("kill", victims):
            for node in victims:
                shutil.rmtree(programs.state_folder(node))
        if self._chance.random() < 0.5:  # Kill a node again at about the time when it fetches or installs the state.
            await asyncio.sleep(self._chance.uniform(0, 0.7))
            await self._kill_all(victims[:1])
        index = (await programs.leader(within_s=WITHIN_S))["commit_index"]
        await programs.caught_up(index + 1, *victims, within_s=WITHIN_S)

    async def _upgrade(self) -> None:
        releases = self._programs.releases
        node = self._chance.choice([node for node in releases if releases[node] == min(releases.values())])
        self._note(f"upgrade {node}")
        await self._programs.stop_cleanly(node)
        releases[node] += 1
        await self._programs.launch(node)
        self.counts["upgrade"] += 1
