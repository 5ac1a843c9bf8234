"""What happens to a fleet: releases, mishaps with files, and faults of nodes and the network."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from ....base.errors import FencepostError, StorageError
from ....testing.virtual.violation import Violation
from .callers import Callers
from .fleet import TICK_S, WITHIN_S, Fleet, Traits
from .rules import ALTERED, DIFFERING

Event = Callable[[], Awaitable[None]]

HARMLESS = ("result", "digest", "reworded", "migration", "kind", "field", "ending")
BINDING = {"migration", "kind", "field", "ending"}
"""Once the cluster has used one of these, a release without it cannot stay."""
ALTERATIONS = (
    "UPDATE accounts SET cents = cents + 1000",
    "UPDATE accounts SET cents = -1000 WHERE name = 'a'",  # The node rejects what the others apply.
    "DELETE FROM accounts WHERE name = 'b'",  # The node fails alone.
    f"UPDATE journal SET note = '{ALTERED}' WHERE position = 1",  # No command touches this row.
)


async def until(what: str, is_done: Callable[[], object], within_s: float = WITHIN_S) -> None:
    for _ in range(int(within_s / TICK_S)):
        if is_done():
            return
        await asyncio.sleep(TICK_S)
    raise Violation(f"not within {within_s:g} s: {what}")


def _is_idle(machine: Any) -> bool:
    return bool(machine._is_open and not machine._database.writer.in_transaction)


class Story:
    def __init__(self, fleet: Fleet, callers: Callers, *, is_harmless: bool, stops: bool) -> None:
        self._fleet, self._callers, self._chance, self._causes = fleet, callers, fleet.chance, fleet.history.causes
        self._is_harmless, self._stops = is_harmless, stops
        self.release = fleet.traits["n1"]
        self._alterations: dict[str, str] = {}

    async def tell(self) -> None:
        fleet = self._fleet
        for _ in range(self._chance.randint(1, 3)):
            await self.act()
            await self._see_release()
            if "random" in self.release:
                await until("random values split the replicas", lambda: "split" in fleet.findings)
                await self._callers.require_service(everywhere=True)
            elif "split" in fleet.findings and self._chance.random() < 0.5:
                await self.end_split()

    async def see_consequences(self) -> None:
        """Wait for the remaining consequences of the last payments, other than their mails."""

    async def _see_release(self) -> None:
        await self.complete_release()
        await self._callers.require_service()
        if "migration" in self.release:
            nodes = self._fleet.nodes
            await until("the version rises", lambda: any(node.status.machine_version == 2 for node in nodes.values()))

    async def act(self) -> None:
        """Up to one release, two mishaps and two faults, all at the same time."""
        chance, fleet = self._chance, self._fleet
        changes: list[Event] = [partial(self._roll_out, {each}) for each in HARMLESS if each not in self.release]
        mishaps: list[Event] = [self._add_member] if len(fleet.names) % 2 else []
        if self._stops:
            changes = [self._skip_poison, *changes[:1]]
        elif not self._is_harmless:
            changes += [partial(self._roll_out, {"raising"}), self._roll_back] * 2
            changes += [self._skip_any]
            changes += 2 * [self._fail_migration] * ("migration" not in self.release)
            if fleet.on_disk:
                changes += [partial(self._roll_out, {trait}) for trait in ("logic", "fee", "random")]
                changes += [partial(self._try_out, trait) for trait in ("logic", "fee", "fee")]
                mishaps += [self._alter, self._alter, self._alter, self._lose_file]
                mishaps += [partial(self._in_an_outage, each) for each in (self._alter, self._lose_file)]
        events = chance.sample(changes, chance.random() < 0.8 and bool(changes))
        events += chance.sample(mishaps, min(len(mishaps), chance.choice([0, 1, 1, 1, 2])))
        if self._alter in mishaps and not self._causes & DIFFERING and chance.random() < 0.12:
            # A flipped bit is the round's only event. If other faults left no node to dispute the outcome, the damaged
            # node would not verify its checksums.
            flips: list[Event] = [self._flip_bit, partial(self._in_an_outage, self._flip_bit)]
            events = [chance.choice(flips)]
        await self._among_faults(*events)

    async def _among_faults(self, *events: Event) -> None:
        faults = self._chance.sample(
            [self._partition, self._kill, self._kill_all], self._chance.choice([0, 0, 1, 1, 2])
        )
        await asyncio.gather(*map(self._later, [*events, *faults]))

    async def _later(self, event: Event) -> None:
        await self._pause(3)
        await event()

    async def _pause(self, longest_s: float) -> None:
        await asyncio.sleep(self._chance.choice([0.01, 0.3, 1]) * self._chance.uniform(0, longest_s))

    def _victim(self) -> str:
        leaders = [name for name, node in self._fleet.nodes.items() if node.status.role == "leader"]
        return self._chance.choice(self._chance.choice([leaders or self._fleet.names, self._fleet.names]))

    # -- releases -----------------------------------------------------------------------------------

    async def _deploy(self, traits: Traits, count: int | None = None) -> None:
        """Restart the nodes one by one, without waiting until they are ready."""
        self._causes |= traits | {f"mixed {each}" for each in (traits ^ self.release) & {"raising"}}
        fleet, self.release = self._fleet, traits
        for name in self._chance.sample(fleet.names, len(fleet.names))[:count]:
            async with fleet.down(name, hand_over=self._chance.random() < 0.7):
                await self._pause(1.5)
                fleet.traits[name] = traits
            await self._pause(2)

    async def _roll_out(self, traits: set[str]) -> None:
        """Add the traits, or take them out if the release has them, which corrects an ``apply`` that raises."""
        await self._deploy(self.release ^ traits)

    async def _try_out(self, trait: str) -> None:
        """A canary runs for a while. Then the release is rolled out or back."""
        before = self.release
        await self._deploy(before ^ {trait}, 1)
        await asyncio.sleep(self._chance.uniform(2, 15))
        if self._chance.random() < 0.5:
            self.release = before
        await self.complete_release()

    async def _roll_back(self) -> None:
        before, trait = (
            self.release,
            self._chance.choice([each for each in HARMLESS if each not in self.release] or ["raising"]),
        )
        await self._deploy(before | {trait}, self._chance.choice([1, 2, None, None]))
        self._causes.add("rollback")
        await self._deploy(before)
        if trait in BINDING:
            await self._deploy(before | {trait})

    async def _fail_migration(self, trait: str = "bad-migration") -> None:
        before, fleet = self.release, self._fleet
        await self._deploy(before | {"migration", trait})
        await self.complete_release()
        await until("the failed migration is reported", lambda: "migration-failed" in fleet.findings)
        await self._deploy(self._chance.choice([before, before | {"migration"}]))

    async def complete_release(self) -> None:
        """Restart the nodes that run another release. One of them may have joined during a rollout."""
        for name in self._fleet.names:
            if self._fleet.traits[name] != self.release:
                async with self._fleet.down(name, hand_over=True):
                    self._fleet.traits[name] = self.release

    async def _skip_any(self) -> None:
        """List an entry that has just passed or is still to come."""
        newest = max((node.status.commit_index for node in self._fleet.nodes.values()), default=0)
        await self._skip(max(1, newest + self._chance.randint(-10, 40)))

    async def _skip_poison(self) -> None:
        """With ``on_error="stop"``, one command stops the nodes until the operator lists it."""
        fleet = self._fleet
        self._causes.add("skip")
        fleet.failed_at = 0
        payment = self._callers.new_payment("n1", is_poison=True, is_plain=True)
        while not fleet.failed_at and not payment.answers and not payment.refusals:
            await self._callers.pay(self._victim(), payment)
            await asyncio.sleep(TICK_S)
        await self._skip(fleet.failed_at)
        await self._callers.pay(self._victim(), payment)

    async def _skip(self, index: int) -> None:
        self._causes.add("skip")
        self._fleet.note(f"skip_entries is [{index}]")
        self._fleet.skip_entries = [index]
        await self._deploy(self.release)
        try:
            await self._callers.require_service()
        except Violation:
            # Half of the nodes may have applied the entry already. The other half then stalls, and asks for
            # ``skip_entries`` to be removed.
            stalls = [node.status.stalled for node in self._fleet.nodes.values()]
            if 2 * sum("remove it if others have applied it" in each for each in stalls) != len(self._fleet.names):
                raise
        self._fleet.skip_entries = []
        await self._deploy(self.release)

    # -- mishaps ------------------------------------------------------------------------------------

    async def _alter(self, name: str = "") -> None:
        name, statement = name or self._victim(), self._chance.choice(ALTERATIONS)
        if self._alterations.setdefault(statement, name) != name:
            return  # Two nodes that are wrong in the same way could be a majority, and nothing can tell that.
        if self._chance.random() < 0.5:
            self._execute(name, statement)
        else:
            async with self._fleet.down(name, hand_over=False):
                self._execute(name, statement)
        # Otherwise a scan would mostly find the rows before a command does.
        payments = [self._callers.new_payment(name, is_plain=True, account=account) for account in "ab"]
        await asyncio.gather(*(self._callers.pay(name, payment) for payment in payments))

    def _execute(self, name: str, statement: str) -> None:
        fleet = self._fleet
        self._causes.add("altered")
        # A node may be in a transaction, or have no file just now.
        with suppress(sqlite3.OperationalError), closing(fleet.connect(name)) as db:
            with db:
                db.execute(statement)
            fleet.note(f"{name} is altered: {statement}")
            fleet.examine(name)

    async def _flip_bit(self, name: str = "", *, in_header: bool = False) -> None:
        """Change the rate in a running node's file. The next payment reads it, before any scan does.

        With ``in_header``, the bit is in the type of the rate's page, so SQLite refuses to read that page.
        """
        fleet, name = self._fleet, name or self._victim()
        # A machine does not signal the end of a batch, and polling is free on virtual time.
        while not (fleet.is_up(name) and _is_idle(machine := fleet.machines[name])):  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(TICK_S / 10)
        try:  # Empty the WAL and the cache, so that SQLite reads the page from the file.
            machine._database.empty_wal()
        except StorageError:  # The node is giving out a copy.
            return
        machine._database.writer.own("PRAGMA shrink_memory")
        if (at := (content := fleet.path_of(name).read_bytes()).find(b"the rate\x64")) >= 0:
            at = at - at % int.from_bytes(content[16:18]) if in_header else at + len("the rate")
            self._causes.add("flipped")
            with fleet.path_of(name).open("r+b") as file:
                file.seek(at)
                file.write(bytes([content[at] ^ 0x40]))
            fleet.note(f"a bit flips on {name}")
            fleet.majorities.shaken.add(name)
            fleet.examine(name)

    async def _lose_file(self, name: str = "") -> None:
        """Delete a node's file, or set it back to a copy of a few seconds ago."""
        fleet, name = self._fleet, name or self._victim()
        older = fleet.folder / f"older-{self._chance.getrandbits(32)}"
        self._causes.add("lost")
        if fleet.path_of(name).exists():
            with closing(fleet.connect(name)) as db, closing(sqlite3.connect(older)) as copy:
                db.backup(copy)
        await self._pause(8)
        async with fleet.down(name, hand_over=False):
            for suffix in ("", "-wal", "-shm"):
                fleet.folder.joinpath(f"{name}.state{suffix}").unlink(missing_ok=True)
            if self._chance.random() < 0.5 and older.exists():
                older.replace(fleet.path_of(name))
            fleet.note(f"the file of {name} is {'set back' if fleet.path_of(name).exists() else 'lost'}")
            fleet.majorities.shaken.add(name)
            fleet.examine(name)

    async def _add_member(self) -> None:
        fleet, name = self._fleet, f"n{len(self._fleet.names) + 1}"
        fleet.note(f"{name} joins")
        address = await fleet.join(name, fleet.traits[self._victim()])
        async with fleet.client() as client:
            for _ in range(WITHIN_S * 2):
                with suppress(FencepostError):
                    await client.add_member(name, address, timeout_s=3)
                    return
                with suppress(FencepostError):  # An interrupted attempt leaves a learner or a voter.
                    if name not in (await client.status(timeout_s=3)).voters:
                        await client.promote_member(name, timeout_s=3)
                    return
                await asyncio.sleep(1)
        raise Violation(f"{name} cannot be added")

    async def end_split(self) -> None:
        """The program is deterministic again, so the operator chooses a state."""
        fleet = self._fleet
        await self._callers.require_service(everywhere=True)
        await fleet.keep(self._victim())
        await until("the split ends", lambda: "split" not in fleet.findings)
        await self._callers.require_service(everywhere=True)

    # -- faults -------------------------------------------------------------------------------------

    async def _partition(self) -> None:
        fleet = self._fleet
        fleet.cut_off = {self._victim() for _ in range(len(fleet.names) // 2)}
        fleet.note(f"{sorted(fleet.cut_off)} are cut off")
        fleet.partition(fleet.cut_off)
        await self._pause(8)
        fleet.note("the partition ends")
        fleet.cut_off = set()
        fleet.heal()

    async def _kill(self, name: str = "") -> None:
        async with self._fleet.down(name or self._victim(), hand_over=False):
            await self._pause(2 if name else 8)

    async def _in_an_outage(self, mishap: Callable[[str], Awaitable[None]]) -> None:
        """The leader has the mishap, while a follower is down for about as long as a tie waits for it."""
        fleet = self._fleet
        leader = next((name for name, node in fleet.nodes.items() if node.status.role == "leader"), "")
        follower = self._chance.choice([name for name in fleet.names if name != leader])

        async def outage() -> None:
            async with fleet.down(follower, hand_over=False):
                await asyncio.sleep(self._chance.uniform(2, 10))

        await asyncio.gather(outage(), self._later(partial(mishap, leader)))

    async def _kill_all(self) -> None:
        await asyncio.gather(*map(self._kill, self._fleet.names))
