"""A simulated cluster whose nodes run different releases, with a supervisor, a monitor and an operator."""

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
from typing import Any

from ....base.errors import FencepostError
from ....raft.core.events import Role
from ....testing.embedded.cluster import Cluster
from .majorities import Majorities, Voter
from .rules import CAUSES, FLIPPED, Flaws, History, State

Traits = frozenset[str]

TICK_S = 0.25
WITHIN_S = 30
"""How long the cluster may take for what it owes, once the faults have ended."""
OPERATOR_S = 3
"""For how long a finding must ask for a choice of state before the operator makes one."""
_SOURCE = Path(__file__).with_name("program.py")


def load_release(traits: Traits, folder: Path) -> Any:
    """Write and import the program with these traits.

    Each release needs its own file, because nodes distinguish builds by their source. The trait ``fee`` is set outside
    the source, so it changes the results without changing the build.
    """
    path = folder / f"{'_'.join(['release', *sorted(traits)]).replace('-', '_')}.py"
    path.write_text(_SOURCE.read_text().replace("...] = ()", f"...] = {tuple(sorted(traits - {'fee'}))}", 1))
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[path.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    vars(module)["FEE_CENTS"] = int("fee" in traits)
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
        self.failed_at = 0
        """The entry that a stopped node has named in its error."""
        self.flaws: dict[str, Flaws] = defaultdict(frozenset)
        self.majorities = Majorities(history, asyncio.get_running_loop().time)
        self.cut_off: set[str] = set()
        self.shaky: set[str] = set()
        """The nodes on which the SQL function ``echo`` gives another value at each call, or raises."""
        self.odd: set[str] = set()
        """The nodes on which ``echo`` always returns the same wrong value."""
        self.findings: set[str] = set()
        """The causes of the leader's latest findings."""
        self._locks: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._running: dict[str, Traits] = {}
        """The traits of each node's latest start, with ``skip`` if it was told to skip an entry."""
        self._stalled: dict[str, bool] = defaultdict(bool)
        self._starting = ""
        self._began_s = asyncio.get_running_loop().time()

    def note(self, text: str) -> None:
        self.history.notes.append(f"{asyncio.get_running_loop().time() - self._began_s:8.3f} {text}")

    def log(self, level: str, fields: Mapping[str, Any]) -> None:
        shown = " ".join(f"{key}={value}" for key, value in fields.items() if key not in ("event", "next_step"))
        self.note(f"    {level} {fields['event']} {shown}"[:400])
        if fields["event"] == "replicas_split":
            self._look()
            self.majorities.split(fields["reason"])

    def _make_machine(self, path: Path) -> Any:
        name = self._starting = path.stem
        self.majorities.pauses_end()
        if (traits := self.traits[name]) not in self.releases:
            release = self.releases[traits] = load_release(traits, self.folder)
            release.uniform, release.clock = self.chance.random, self._read_clock
            release.send, release.echo = self._send, self._echo
        program = self.programs[name] = self.releases[traits]
        self._options["skip_entries"] = self.skip_entries
        self._running[name] = traits | {"skip"} if self.skip_entries else traits
        self._look()
        if not self.on_disk:
            return program.InMemory()
        machine = program.on_disk(path)
        replace = machine._replace

        def take_copy(*arguments: Any) -> None:
            self._look()
            replace(*arguments)
            self.history.copies[name] += 1
            self.note(f"{name} has taken a copy")
            before, staging = self.flaws[name], name in self.nodes and self.nodes[name]._started.server.staging
            self.examine(name)
            self.majorities.copied(name, before, self.flaws[name], had_given_way=bool(staging and staging._given_way))

        machine._replace = take_copy
        return machine

    def _read_clock(self) -> float:
        """No two readings agree, not even at the same moment of virtual time."""
        return asyncio.get_running_loop().time() + self.chance.uniform(-1, 1)

    def _send(self, mail: str, operation: str) -> None:
        payment, _, stamp = mail.partition(" ")
        self.history.mails[payment].add(operation)
        self.history.stamps_mailed[payment].add(stamp)

    def _echo(self, name: str, text: str) -> str:
        if name not in self.shaky:
            return f"{text} on {name}" if name in self.odd else text
        if self.chance.random() < 0.2:
            raise ValueError(text)
        return f"{text} {self.chance.random()}"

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
        """Call this when a node's file was changed by anything but its commands."""
        try:
            self.flaws[name] = self.state_of(name).flaws() if self.path_of(name).exists() else frozenset()
        except sqlite3.DatabaseError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_CORRUPT:
                raise
            self.flaws[name] = frozenset([FLIPPED])
        self._look()

    def is_edited(self, name: str) -> bool:
        return any("accounts" in flaw for flaw in self.flaws[name])

    async def read[T](self, name: str, query: Callable[[sqlite3.Connection], T], timeout_s: float) -> T:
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
            self.majorities.shaken.add(name)
            return await self.start_new(name)

    def _alarm(self, alarm: str, message: str) -> None:
        if alarm == "stopped" or alarm not in self.history.alarms:
            self.note(f"alarm {alarm}: {message}")
            if alarm == "overruled":
                self.majorities.overruled(message)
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
        """Record the findings, and follow the remedy if no voter has a state to give."""
        asked_s = 0
        async with self.client() as client:
            while True:
                was_cut_off = self.cut_off
                await asyncio.sleep(1)
                with suppress(FencepostError):
                    findings = (await client.status(timeout_s=1)).findings or []
                    self.findings = {each.cause for each in findings}
                    for each in findings:
                        # A node that was cut off while an entry waited for its verdict really lags, and reports that
                        # when it returns. This is no false alarm.
                        is_back = each.only_lags and each.member in was_cut_off
                        if each.cause in CAUSES and not is_back:
                            self._alarm(each.cause, each.message)
                    choice = re.search(r"so choose among (\w+)", " ".join(each.remedy for each in findings))
                    if (asked_s := asked_s + 1 if choice else 0) >= OPERATOR_S and choice:
                        self.majorities.stranded()
                        await self.keep(choice[1])

    async def keep(self, name: str) -> None:
        self.note(f"the operator keeps the state of {name}")
        self.majorities.shaken.update(self.names)
        self.majorities.pauses_end()
        async with self.client() as client:
            await client.call("machine.keep", {"node": name}, leader=True, timeout_s=5)

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(TICK_S / 2)
            self._look()

    def _look(self) -> None:
        self.majorities.look([self._voter(name) for name in self._running], is_split="split" in self.findings)

    def _voter(self, name: str) -> Voter:
        if is_up := self.is_up(name):  # A node that is down counts as it was last seen.
            self._stalled[name] = bool(self.nodes[name].status.stalled)
        return Voter(
            name,
            self._running[name],
            self.flaws[name],
            is_present=is_up and name not in self.cut_off,
            is_ready=is_up and self.nodes[name].status.ready,
            is_stalled=self._stalled[name],
            is_behind=self._needs_copy(name),
        )

    def _needs_copy(self, name: str) -> bool:
        rafts = {each: node._started.server.loop.raft for each, node in self.nodes.items()}
        compacted = [raft.log.previous_index for raft in rafts.values() if raft.role is Role.LEADER]
        return name in rafts and rafts[name].log.last_index < max(compacted, default=0)

    def is_majority(self, names: Iterable[str]) -> bool:
        return 2 * len(list(names)) > len(self.names)
