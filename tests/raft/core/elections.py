"""Compares elections by turns with purely random timeouts, on the same seeds and with all property checkers attached.

python -m tests.raft.core.elections [SEEDS [CASE ...]]
"""

import random
import sys
from collections import Counter
from statistics import median
from typing import NamedTuple

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.invariants import all_properties
from fencepost.jepsen.proof.planting import planted
from fencepost.jepsen.sim.observer import Observer
from fencepost.jepsen.sim.settings import DiskSettings, NetworkSettings
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.append_entries import heard_from_leader
from fencepost.raft.core.events import Role
from fencepost.raft.core.options import Options

ALL = ("n1", "n2", "n3", "n4", "n5")
FAULTS = 5
"""The number of faults for each seed."""
DISTANT = NetworkSettings(delay_min_ns=30 * MILLISECOND, delay_spread_ns=40 * MILLISECOND)


class Case(NamedTuple):
    voters: int = 3
    options: Options = Options()
    network: NetworkSettings = NetworkSettings()
    disk: DiskSettings = DiskSettings()
    turns: tuple[str, ...] = ALL
    """The nodes that take turns. The others behave as in 0.5.0."""
    first_is_down: bool = False
    stalls_ms: tuple[int, int] | None = None
    """If set, random nodes stall for a time in this range. Otherwise the leader is cut off until it is replaced."""


CASES = {
    "three": Case(),
    "five": Case(5),
    "400ms": Case(options=Options(election_timeout=400 * MILLISECOND)),
    "lease-reads": Case(options=Options(lease_reads=True)),
    "first-down": Case(5, first_is_down=True),
    "mixed": Case(5, turns=("n1", "n3", "n4")),
    "mixed-distant": Case(network=DISTANT, turns=("n1", "n3")),
    "distant": Case(network=DISTANT),
    "distant-five": Case(5, network=DISTANT),
    "slow-disks": Case(5, disk=DiskSettings(sync_min_ns=40 * MILLISECOND, sync_spread_ns=60 * MILLISECOND)),
    "loss": Case(network=NetworkSettings(loss=0.1)),
    "distant-loss": Case(5, network=DISTANT._replace(loss=0.1)),
    "short-stalls": Case(stalls_ms=(100, 850)),
    "long-stalls": Case(stalls_ms=(850, 1300)),
    "stalls-loss": Case(network=NetworkSettings(loss=0.2), stalls_ms=(100, 850)),
}


class Elections(Observer):
    def __init__(self, case: Case, seeds: int) -> None:
        self.terms = 0
        self.contested = 0
        """The terms with more than one candidate."""
        self.seconds: list[float] = []
        """The time from each lasting fault to the next leader."""
        self._candidates: Counter[int] = Counter()
        with planted(heard_from_leader, "plan_turn(state)", f"state.node_id in {case.turns} and plan_turn(state)"):
            for seed in range(seeds):
                self._run(case, seed)

    def on_role(self, node, change):
        if change.role is Role.CANDIDATE:
            self._candidates[change.term] += 1

    def _run(self, case: Case, seed: int) -> None:
        chance, settings = random.Random(seed), {"options": case.options, "network": case.network, "disk": case.disk}
        with World(seed, case.voters, resources=(), observers=[self], **settings) as world:
            all_properties(world)
            world.start_all()
            world.elect()
            self._candidates.clear()
            for _ in range(FAULTS):
                world.run_for(chance.randint(2 * SECOND, 3 * SECOND))
                if case.stalls_ms:
                    for name in chance.sample(world.names, chance.randint(1, 2)):
                        world.block(name, chance.randint(*case.stalls_ms) * MILLISECOND)
                    world.run_for(2 * SECOND)
                    world.elect()
                else:
                    self._replace_leader(world, case)
        self.terms += len(self._candidates)
        self.contested += sum(count > 1 for count in self._candidates.values())

    def _replace_leader(self, world: World, case: Case) -> None:
        """Unlike a frozen leader, one that is cut off could go on using its lease."""
        old, began = world.elect(), world.now_ns
        world.network.isolate(old.name)
        if case.first_is_down:
            world.block(ALL[(ALL.index(old.name) + 1) % case.voters], 2 * SECOND)
        world.run_until(lambda: world.leader() not in (None, old))
        self.seconds.append((world.now_ns - began) / SECOND)
        world.network.heal()

    def __str__(self) -> str:
        times = f", median {median(self.seconds):.2f} s, longest {max(self.seconds):.2f} s" if self.seconds else ""
        return f"{self.terms} terms, {self.contested} contested{times}"


def compare(name: str, seeds: int) -> tuple[Elections, Elections]:
    """The elections of a case without turns, and with them."""
    return Elections(CASES[name]._replace(turns=()), seeds), Elections(CASES[name], seeds)


if __name__ == "__main__":
    for each in sys.argv[2:] or CASES:
        print("{:<14} random: {}; turns: {}".format(each, *compare(each, int((sys.argv[1:] or [40])[0]))), flush=True)
