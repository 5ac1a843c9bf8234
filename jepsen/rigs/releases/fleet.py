"""A simulated cluster whose nodes run different releases, with a supervisor and a monitor."""

from __future__ import annotations

import asyncio
import importlib.util
import re
import sqlite3
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from random import Random
from traceback import format_exception_only
from typing import Any, TypeVar

from ....base.errors import FencepostError
from ....raft.core.events import Role
from ...embedded.cluster import Cluster
from .rules import CAUSES, History, State

T = TypeVar("T")
Traits = frozenset[str]

TICK_S = 0.25
WITHIN_S = 30
"""How long the cluster may take for what it owes, once the faults have ended."""
ABSENT_S = 4
"""A sound node that is away for less than this still counts towards a majority."""
CONFIRMED_S = 2
"""After this time, a scan has confirmed a copy."""
SPLIT_WITHIN_S = 10
"""A split is justified if there was no majority this shortly before it was reported."""
_SOURCE = Path(__file__).with_name("program.py")


def load_release(traits: Traits, folder: Path) -> Any:
    """Each release is a file of its own, because nodes tell builds apart by their source."""
    path = folder / f"{'_'.join(['release', *sorted(traits)]).replace('-', '_')}.py"
    path.write_text(_SOURCE.read_text().replace("...] = ()", f"...] = {tuple(sorted(traits))}", 1))
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[path.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


class Fleet(Cluster[Any]):
    def __init__(self, size: int, traits: Traits, chance: Random, history: History, *, on_disk: bool, **options: Any):
        super().__init__(size, machine=self._make_machine, outbox=self._make_outbox, **options)
        self.chance, self.history, self.on_disk = chance, history, on_disk
        self.traits = dict.fromkeys(self.names, traits)
        """The release that each node runs at its next start."""
        self.programs: dict[str, Any] = {}
        """The module of each node's latest start."""
        self.releases: dict[Traits, Any] = {}
        self.skip_entries: list[int] = []
        self.starts = 0
        self.failed_at = 0
        """The entry that a stopped node has named in its error."""
        self.altered: set[str] = set()
        """The nodes whose files have an alteration now."""
        self.cut_off: set[str] = set()
        self.findings: set[str] = set()
        """The causes of the leader's latest findings."""
        self._locks: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._copied_s: dict[str, float] = defaultdict(float)
        self._no_majority_s = 0.0
        self._starting = ""
        self._began_s = asyncio.get_running_loop().time()

    def note(self, text: str) -> None:
        self.history.notes.append(f"{asyncio.get_running_loop().time() - self._began_s:8.3f} {text}")

    def log(self, level: str, fields: Mapping[str, Any]) -> None:
        shown = " ".join(f"{key}={value}" for key, value in fields.items() if key not in ("event", "next_step"))
        self.note(f"    {level} {fields['event']} {shown}"[:400])

    def _make_machine(self, path: Path) -> Any:
        name = self._starting = path.stem
        self.starts += 1
        if (traits := self.traits[name]) not in self.releases:
            release = self.releases[traits] = load_release(traits, self.folder)
            release.uniform = self.chance.random
            release.send = lambda payment, operation: self.history.mails[payment].add(operation)
        program = self.programs[name] = self.releases[traits]
        self._options["skip_entries"] = self.skip_entries
        if not self.on_disk:
            return program.InMemory()
        machine = program.on_disk(path)
        replace = machine._replace

        def take_copy(*arguments: Any) -> None:
            replace(*arguments)
            self.history.copies[name] += 1
            self._copied_s[name] = asyncio.get_running_loop().time()
            self.note(f"{name} has taken a copy")
            self.examine(name)

        machine._replace = take_copy
        return machine

    def _make_outbox(self) -> Any:
        return self.programs[self._starting].outbox._copy()

    def path_of(self, name: str) -> Path:
        return self.folder / f"{name}.state"

    def connect(self, name: str) -> sqlite3.Connection:
        return sqlite3.connect(f"file:{self.path_of(name)}?mode=rw", uri=True, timeout=0)

    def state_of(self, name: str) -> State:
        """Look at a node's state directly, whether or not the node would serve it."""
        if not self.on_disk:
            return State.of(self.machines[name].db)
        with closing(self.connect(name)) as db:
            return State.of(db)

    def examine(self, name: str) -> None:
        self.altered.discard(name)
        if self.path_of(name).exists() and not self.state_of(name).is_sound():
            self.altered.add(name)

    async def read(self, name: str, query: Callable[[sqlite3.Connection], T], timeout_s: float) -> T:
        machine = self.machines[name]
        return await self.nodes[name].read(lambda db=None: query(db or machine.db), timeout_s=timeout_s)

    @asynccontextmanager
    async def down(self, name: str, *, hand_over: bool) -> AsyncIterator[None]:
        """Keep a node stopped while the block runs."""
        async with self._locks[name]:
            self.note(f"{name} {'stops' if hand_over else 'is killed'}")
            await self._stop(name, hand_over)
            yield
            await self._start(name)

    async def _stop(self, name: str, hand_over: bool) -> None:
        if (node := self.nodes.get(name)) is not None:
            await self.stop(name, hand_over=hand_over)
            try:
                await node.stopped()
            except Exception as error:  # A node fails with the program's own exception.
                self._alarm("stopped", f"{name}: {error!r}")
                if named := re.search(r"entry (\d+)", "".join(format_exception_only(error))):
                    self.failed_at = int(named[1])

    async def _start(self, name: str) -> None:
        self.note(f"{name} starts with {sorted(self.traits[name])}")
        try:
            await self.start(name)
        except FencepostError as error:
            self._network.down.add(name)
            self._alarm("stopped", f"{name} does not start: {error!r}")

    async def join(self, name: str, traits: Traits) -> str:
        async with self._locks[name]:
            self.traits[name] = traits
            return await self.start_new(name)

    def _alarm(self, alarm: str, message: str) -> None:
        if alarm == "stopped" or alarm not in self.history.alarms:
            self.note(f"alarm {alarm}: {message}")
            if alarm == "split" and asyncio.get_running_loop().time() < self._no_majority_s + SPLIT_WITHIN_S:
                self.history.causes.add("tie")
        self.history.alarms.setdefault(alarm, message)

    async def supervise(self) -> None:
        """Start every node that has stopped by itself."""
        while True:
            await asyncio.sleep(self.chance.uniform(0.2, 1.5))
            for name in self.names:
                if not self._locks[name].locked() and not self.is_up(name):
                    async with self.down(name, hand_over=False):
                        pass

    def is_up(self, name: str) -> bool:
        return name in self.nodes and not self.nodes[name]._started.watch.ended

    async def monitor(self) -> None:
        async with self.client() as client:
            while True:
                await asyncio.sleep(1)
                with suppress(FencepostError):
                    findings = (await client.status(timeout_s=1)).findings or []
                    self.findings = {each.cause for each in findings}
                    for each in findings:
                        if each.cause in CAUSES:
                            self._alarm(each.cause, each.message)

    async def watch_majority(self) -> None:
        """Record whether the story leaves no majority with one outcome. The nodes' own opinion plays no part."""
        now = asyncio.get_running_loop().time
        calm_s = majority_s = now()
        while True:
            await asyncio.sleep(TICK_S / 2)
            odd = self.altered | {name for name, program in self.programs.items() if "random" in program.TRAITS}
            calm_s = calm_s if odd else now()
            # A copy is no second vote for the state of its source.
            sound = [name for name in self.names if name not in odd and self._copied_s[name] < calm_s - CONFIRMED_S]
            sound = [name for name in sound if not odd or not self._needs_copy(name)]
            changed = {name for name, program in self.programs.items() if "logic" in program.TRAITS}
            if odd:  # Two nodes with different logic cannot outvote a third together.
                sound = max(sorted({*sound} - changed), sorted({*sound} & changed), key=len)
            is_even = 2 * len(changed) == len(self.names)
            if not is_even and (not odd or self.is_majority(name for name in sound if self._is_present(name))):
                majority_s = now()
            elif is_even or not self.is_majority(sound) or now() > majority_s + ABSENT_S:
                if now() > self._no_majority_s + 1:
                    self.note(f"no majority: {sorted(odd) or 'two equal halves'} differ, and {sound} are sound")
                self._no_majority_s = now()
                self.history.causes.add("no majority")
            if "split" in self.findings and (self.altered or "logic" in self.history.causes):
                self.history.causes.add("unchecked")

    def _needs_copy(self, name: str) -> bool:
        """Whether the leader has compacted entries that this node lacks, so that its own state cannot catch up."""
        rafts = {each: node._started.server.loop.raft for each, node in self.nodes.items()}
        compacted = [raft.log.previous_index for raft in rafts.values() if raft.role is Role.LEADER]
        return name in rafts and rafts[name].log.last_index < max(compacted, default=0)

    def _is_present(self, name: str) -> bool:
        return self.is_up(name) and name not in self.cut_off

    def is_majority(self, names: Iterable[str]) -> bool:
        return 2 * len(list(names)) > len(self.names)
