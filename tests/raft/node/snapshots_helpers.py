"""Options for frequent snapshots, and a network that records and drops messages."""

import dataclasses
from collections.abc import Callable
from itertools import pairwise

from fencepost.raft.core.entry import Snapshot
from fencepost.raft.core.messages import AppendEntries, InstallSnapshot, Message

from ...world import OPTIONS, SimNode, World

SMALL = dataclasses.replace(OPTIONS, snapshot_entries=20, retained_entries=5, chunk_bytes=500)


class Network:
    """Wraps the world's network. It records every message, and drops those for which ``drops`` is true."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._carry = world.carry
        self.seen: list[tuple[float, str, str, Message]] = []
        self.drops: Callable[[str, str, Message], bool] = lambda source, to, message: False
        world.carry = self.carry

    def carry(self, source: str, to: str, message: Message) -> None:
        self.seen.append((self._world.outside.time(), source, to, message))
        if not self.drops(source, to, message):
            self._carry(source, to, message)

    def snapshots_begun(self) -> list[Snapshot]:
        return [each.snapshot for *_, each in self.seen if isinstance(each, InstallSnapshot) and each.offset == 0]

    def longest_silence(self, source: str, to: str) -> float:
        """The longest time between two appends on a link."""
        times = [at for at, a, b, each in self.seen if (a, b) == (source, to) and isinstance(each, AppendEntries)]
        return max(after - before for before, after in pairwise(times))


def work(world: World, node: SimNode, first: int, count: int) -> None:
    world.done(node, *[f"op{number}" for number in range(first, first + count)])
