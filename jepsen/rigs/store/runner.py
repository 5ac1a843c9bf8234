"""What the runs of all embedding programs share: retrying clients, starting and stopping, and the report."""

import asyncio
import random
import shutil
import sqlite3
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ....base.errors import CheckFailed
from ....testing.cluster.network import LocalNetwork
from .nemesis import Nemesis
from .programs import WITHIN_S, Programs, Unanswered

Contents = Mapping[str, list[tuple[Any, ...]]]
"""The rows of each table of a file."""


@dataclass(frozen=True, slots=True)
class Outcome:
    summary: str
    violations: list[str]
    counts: Counter[str]


class Workload:
    """The base of a rig's clients. ``pause_s`` is their mean pause, and ``timeout_s`` is the program's own timeout."""

    launch_pauses = 8
    """How many times longer a client pauses while processes start."""

    def __init__(self, programs: Programs, seed: int, *, pause_s: float, timeout_s: float) -> None:
        self.counts: Counter[str] = Counter()
        self.ending = False
        self._programs, self._pause_s, self._timeout_s = programs, pause_s, timeout_s
        self._chance = random.Random(f"clients {seed}")

    async def _pause(self) -> None:
        pause_s = self._chance.uniform(0, 2 * self._pause_s)
        for _ in range(self.launch_pauses):
            await asyncio.sleep(pause_s)
            if not self._programs.launching:
                break

    def _nodes_for(self, request: dict[str, Any]) -> Sequence[str]:
        return self._programs.nodes

    async def _insist(self, node: str, request: dict[str, Any]) -> Any:
        deadline = time.monotonic() + WITHIN_S
        while time.monotonic() < deadline:
            with suppress(Unanswered):
                answer = await self._programs.ask(node, request, within_s=1.5 * self._timeout_s)
                self.counts[f"changes on {node}"] += 1
                return answer
            self.counts["retries"] += 1
            node = self._chance.choice(self._nodes_for(request))
            await self._pause()
        raise CheckFailed(f"no node answered {request['id']} within {WITHIN_S:g} s")


@asynccontextmanager
async def running(
    programs: Programs, seed: int, answered: Callable[[], int], note: Callable[[str], None]
) -> AsyncIterator[tuple[Nemesis, asyncio.TaskGroup]]:
    """Run the programs during the block. A :class:`CheckFailed` in a task of the group is raised without the group."""
    try:
        async with LocalNetwork(programs.folder, programs.peers) as network, programs, asyncio.TaskGroup() as group:
            nemesis = Nemesis(programs, network, seed, answered, note)
            watching = group.create_task(programs.watch())
            await programs.launch()
            yield nemesis, group
            await programs.stop_cleanly()
            watching.cancel()
    except ExceptionGroup as errors:
        first: Exception = errors
        while isinstance(first, ExceptionGroup):
            first = first.exceptions[0]
        if isinstance(first, CheckFailed):
            raise first from None
        raise
    nemesis.counts["whole snapshots"] = len(programs.events("snapshot_received"))


def read_tables(path: Path, tables: Iterable[str]) -> Contents:
    with closing(sqlite3.connect(path)) as db:
        if (found := db.execute("PRAGMA integrity_check").fetchone()[0]) != "ok":
            raise CheckFailed(f"{path} is damaged: {found}")
        return {table: db.execute(f"SELECT * FROM {table} ORDER BY 1").fetchall() for table in tables}


def passes(rig: str, name: str, run_in: Callable[[Path], Outcome], keep: bool) -> bool:
    """Run in a new folder and print the outcome. The folder is kept after a failure."""
    folder = Path(tempfile.mkdtemp(prefix=f"fencepost-{rig}-"))
    print_note(f"{name} runs in {folder}")
    try:
        outcome = run_in(folder)
    except CheckFailed as error:
        violations = [error.message, *error.tried]
    else:
        violations = outcome.violations
        counts = ", ".join(f"{number} {kind}" for kind, number in outcome.counts.items() if " on " not in kind)
        print_note(f"{name}: {outcome.summary}; {counts}")
    for sentence in violations:
        print_note(f"VIOLATED: {name}: {sentence}")
    if not violations and not keep:
        shutil.rmtree(folder)
    return not violations


def print_note(line: str) -> None:
    print(time.strftime("%H:%M:%S", time.gmtime()), line, flush=True)
