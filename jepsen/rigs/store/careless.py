"""The mistakes of a careless team: bad input, bad releases, and edits of a node's file.

They come one at a time, with crashes in between. After every step, writes must go on and a majority must serve reads.
After every mistake, all nodes must serve the same rows. A mistake counts only once its effect was seen.

While two releases compute different outcomes, only the nodes of one can serve, and they may stay a minority.
With ``apply_on="leader"``, no release may make a node differ.
"""

import asyncio
import random
import sqlite3
import time
from collections.abc import Awaitable, Callable, Sequence, Set
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from ....base.errors import CheckFailed
from ....testing.cluster.local import until
from . import store
from .clients import KEYS, Clients
from .nemesis import Nemesis
from .programs import NODES, WITHIN_S, Refused, Unanswered
from .releases import Deployment

MISTAKES = ("raising", "migration", "kind", "field", "logic", "sqlite", "used_row", "unused_row")
MAJORITY = len(NODES) // 2 + 1
STEP_COMMANDS = 40
"""How many commands must be answered after each step of a mistake."""
BAD_SHARE = 0.04
"""The share of changes with a unit that makes ``apply`` raise. A release corrects that for "dozen", but not "gross"."""
ALTERATIONS_MAX = 3
"""How often a file is altered again because a snapshot has replaced it before anybody noticed."""
_OTHER_OUTCOMES = frozenset({"correction", "logic", "sqlite"})
_ALTERATIONS = {
    "used_row": "UPDATE counter SET changes = changes + 1000",
    "unused_row": "UPDATE journal SET price = -1 WHERE rowid = 1",
}


class CarelessClients(Clients):
    launch_pauses = 40  # Most of a run goes to starting processes.

    def __init__(self, programs: Deployment, seed: int) -> None:
        super().__init__(programs, seed, "linearizable")
        self._changes = programs.changes
        self.may_write = asyncio.Event()
        self.may_write.set()

    async def send_early(self, novelty: str, released: asyncio.Event) -> None:
        """Use a new kind or field. If that is refused, it must never take effect. Retries wait for ``released``."""
        request, began = self._request(self._chance.choice(KEYS)), time.monotonic_ns()
        request["uses"] = novelty
        node = self._chance.choice(self._nodes_for(request))
        try:
            answer = await self._programs.ask(node, request, within_s=2 * store.TIMEOUT_S)
        except Refused:
            self.counts[f"refused {novelty}s"] += 1
            return
        except Unanswered:
            await released.wait()
            answer = await self._insist(node, request)
        self._answered(1000 + request["change"]["value"], began, request, answer)
        self.counts[f"new {novelty}s"] += 1

    async def see_all_alike(self) -> None:
        """Wait until every node serves, and has the same rows for the changes that were answered so far."""
        request = {"audit": max(answer["index"] for answer in self.applied())}

        async def alike() -> bool:
            await asyncio.sleep(0.2)
            with suppress(Unanswered):
                ask = partial(self._programs.ask, request=request, within_s=2 * store.TIMEOUT_S)
                return len({await ask(node) for node in self._programs.nodes}) == 1
            return False

        await until(alike, within_s=WITHIN_S, what="the same rows on all nodes")

    async def see_reads_on(self, nodes: int) -> None:
        """Wait until that many nodes have answered a linearizable read."""
        before = self.counts.copy()

        async def served() -> bool:
            return sum(kind.startswith("reads on") for kind in self.counts - before) >= nodes

        await until(served, within_s=WITHIN_S, what=f"reads on {nodes} nodes")

    def _request(self, key: str) -> dict[str, Any]:
        request = super()._request(key)
        if self._chance.random() < BAD_SHARE:
            request["change"]["unit"] = self._chance.choice(["dozen", "gross"])
        return request

    async def _insist(self, node: str, request: dict[str, Any]) -> Any:
        await self.may_write.wait()
        return await super()._insist(node, request)

    def _nodes_for(self, request: dict[str, Any]) -> Sequence[str]:
        return [node for node, changes in self._changes.items() if "uses" not in request or request["uses"] in changes]


class Mistakes:
    def __init__(
        self,
        programs: Deployment,
        clients: CarelessClients,
        nemesis: Nemesis,
        seed: int,
        note: Callable[[str], None],
        *,
        on_leader: bool,
    ) -> None:
        self._programs, self._clients, self._nemesis, self._note = programs, clients, nemesis, note
        self._chance = random.Random(f"mistakes {seed}")
        self._on_leader = on_leader
        self._altered: set[str] = set()

    async def make(self, mistakes: Sequence[str]) -> None:
        """Make these mistakes in random order. After each, a node loses its file and has to rebuild it."""
        ways: dict[str, Callable[[], Awaitable[None]]] = {
            "raising": self._correct_raising,
            "migration": self._migrate,
            **{name: partial(self._use_early, name) for name in ("kind", "field")},
            **{name: partial(self._change_outcomes, name) for name in ("logic", "sqlite")},
            **{name: partial(self._alter, name) for name in _ALTERATIONS},
        }
        await self._nemesis.progress()
        for name in self._chance.sample(mistakes, len(mistakes)):
            self._note(f"mistake {name}")
            before, self._altered = {node: self._programs.differences(node) for node in self._programs.nodes}, set()
            await ways[name]()
            await self._clients.see_all_alike()
            self._nemesis.counts[name] += 1
            await self._nemesis.inject("lose_state")
            await self._clients.see_all_alike()
            differing = {node for node, times in before.items() if self._programs.differences(node) > times}
            if self._on_leader and (sound := sorted(differing - self._altered)):
                raise CheckFailed(f"{name} has made {', '.join(sound)} differ, although only the leader runs apply")
        await self._see_findings(
            lambda causes: causes <= {"abandoned", "migration-failed", "overruled"}, "no split and no stalled node"
        )

    async def _correct_raising(self) -> None:
        async def has_raised() -> bool:
            answers = self._clients.answers
            return any(asked["change"]["unit"] == "dozen" and "abandoned" in answer for asked, answer in answers)

        await until(has_raised, within_s=WITHIN_S, what="an abandoned command")
        await self._see_findings(lambda causes: "abandoned" in causes, "a finding about an abandoned command")
        await self._roll(add={"correction"})

    async def _migrate(self) -> None:
        """A migration fails, is rolled back or not, and is corrected. Then some nodes are rolled back too late."""
        both, programs = {"migration", "bad_migration"}, self._programs
        await self._roll(add=both)
        await self._see_findings(lambda causes: "migration-failed" in causes, "a finding about the migration")
        await self._roll(drop=both, nodes=self._some(self._chance.choice([2, 5])))
        await self._roll(add={"migration"}, drop={"bad_migration"})
        await self._clients.see_version(2)
        await self._clients.see_all_alike()

        victims = await self._nemesis.minority("late rollback")
        self._note(f"roll back {' '.join(victims)} too late")
        programs.kill(*victims)
        programs.outdated, before = set(victims), programs.restarts.copy()
        programs.changes |= {node: programs.changes[node] - both for node in victims}
        programs.start(*victims)

        async def restarted() -> bool:
            return all(programs.restarts[node] > before[node] for node in victims)

        await until(restarted, within_s=WITHIN_S, what="the refusal of the older program")
        await self._goes_on()
        programs.kill(*victims)
        programs.outdated = set()
        programs.changes |= {node: programs.changes[node] | {"migration"} for node in victims}
        await programs.launch(*victims)

    async def _use_early(self, novelty: str) -> None:
        """The nodes that have the release use its novelty at once, also while the last old one restarts."""
        counts, released = self._clients.counts, asyncio.Event()

        def send() -> None:
            if any(novelty in changes for changes in self._programs.changes.values()):
                for _ in range(2):
                    group.create_task(self._clients.send_early(novelty, released))

        async with asyncio.TaskGroup() as group:
            await self._roll(add={novelty}, meanwhile=send)
            released.set()
        if not counts[f"refused {novelty}s"] or not counts[f"new {novelty}s"]:
            raise CheckFailed(f"the run shows too little: the new {novelty} was not both refused and accepted")

    async def _change_outcomes(self, change: str) -> None:
        """The release computes other prices. It reaches some nodes, is rolled back, and then reaches all."""
        nodes, before = self._some(self._chance.randint(1, 3)), self._programs.differences()
        await self._roll(add={change}, nodes=nodes)
        await self._roll(drop={change}, nodes=nodes)
        await self._roll(add={change})
        if self._programs.differences() == before and not self._on_leader:
            raise CheckFailed(f"no node has noticed the change of {change}")

    async def _alter(self, row: str) -> None:
        """The next command must show a wrong counter. An old row is altered during a restart, which causes a scan.

        Writes pause meanwhile. Otherwise the node would fall behind, and a snapshot would replace the altered file.
        """
        programs, node = self._programs, (await self._nemesis.minority(row))[0]
        before, restarted = programs.differences(node), [node] if row == "unused_row" else []
        self._altered.add(node)
        for _ in range(ALTERATIONS_MAX):
            self._note(f"alter {node}")
            self._clients.may_write.clear()
            programs.kill(*restarted)
            # The node may hold the write lock until it hears from its peers, whose messages pass through this loop.
            await asyncio.to_thread(_execute, programs.state_folder(node) / store.FILE, _ALTERATIONS[row])
            if restarted:  # Without the checksums of its pages, only the scan can find the row.
                (programs.state_folder(node) / f"{store.FILE}-sums").unlink(missing_ok=True)
                await programs.launch(node)
            self._clients.may_write.set()
            await self._goes_on()
            await self._clients.see_all_alike()
            if programs.differences(node) > before:
                return
        raise CheckFailed(f"{node} has not noticed that its file was altered")

    def _some(self, count: int) -> list[str]:
        return self._chance.sample(self._programs.nodes, count)

    async def _roll(
        self,
        add: Set[str] = frozenset(),
        drop: Set[str] = frozenset(),
        nodes: Sequence[str] = (),
        meanwhile: Callable[[], None] = lambda: None,
    ) -> None:
        """Restart nodes, by default all, with another release. Nobody waits until one is ready, and a crash comes."""
        programs, nodes = self._programs, nodes or self._some(len(self._programs.nodes))
        crash_after = self._chance.choice(nodes)
        # These are known to have the cluster's state. After a crash, either release can prevail.
        holders = set() if self._outcomes_differ() else set(programs.nodes)
        for node in nodes:
            changes = (programs.changes[node] | add) - drop
            self._note(f"release {node}: {' '.join(sorted(changes)) or 'the first'}")
            if self._chance.random() < 0.5:
                programs.kill(node)
            else:
                await programs.stop_cleanly(node)
            meanwhile()
            programs.changes[node] = changes
            await programs.launch(node)
            holders.discard(node)
            serving = min(max(len(holders), 1), MAJORITY) if self._outcomes_differ() else MAJORITY
            await self._goes_on(serving)
            meanwhile()
            if node == crash_after:
                # Writes need not go on while all nodes that have the state are down.
                await self._nemesis.inject(
                    self._chance.choice(["kill" if serving == MAJORITY else "crash", "kill_all"])
                )
                holders.clear()
                await self._goes_on(1 if self._outcomes_differ() else MAJORITY)

    def _outcomes_differ(self) -> bool:
        programs = {changes & _OTHER_OUTCOMES for changes in self._programs.changes.values()}
        return len(programs) > 1 and not self._on_leader

    async def _goes_on(self, serving: int = MAJORITY) -> None:
        await self._nemesis.progress(STEP_COMMANDS)
        await self._clients.see_reads_on(serving)

    async def _see_findings(self, holds: Callable[[set[str]], bool], what: str) -> None:
        async def seen() -> bool:
            await asyncio.sleep(0.2)
            findings = (await client.status()).findings
            return findings is not None and holds({finding.cause for finding in findings})

        async with self._programs.client() as client:
            await until(seen, within_s=WITHIN_S, what=what)


def _execute(file: Path, statement: str) -> None:
    with closing(sqlite3.connect(file, timeout=WITHIN_S)) as db, db:
        db.execute(statement)
