"""The stories for ``apply_on="leader"``. A majority of the nodes always stays sound, so no violation is excused."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from ....base.errors import FencepostError
from ....testing.virtual.violation import Violation
from .callers import Callers
from .fleet import WITHIN_S, Fleet
from .program import FIRED, SET
from .serial import Promises
from .story import HARMLESS, Event, Story, until

Mishap = Callable[[str], Awaitable[None]]

UNVERSIONED = ("logic", "fee", "raising", "result")
"""The traits that change what a payment writes or answers."""


class LeaderStory(Story):
    """The trait ``leader`` leaves out ``apply_on="all"``. With ``free``, the program uses a clock and random values."""

    def __init__(self, fleet: Fleet, callers: Callers, promises: Promises, *, switches: bool) -> None:
        super().__init__(fleet, callers, is_harmless=False, stops=False)
        self._promises, self._switches = promises, switches
        self._has_all_endings = "ending" in self.release

    async def tell(self) -> None:
        if "leader" not in self.release:
            await self._switch_on()
        for _ in range(self._chance.randint(1, 3)):
            await self.act()
        if self._switches and self._chance.random() < 0.25:
            await self._switch_off()
            if self._chance.random() < 0.4:
                await self._switch_on()
                await self.act()

    async def act(self) -> None:
        """Up to one release, one mishap, a new member and two faults, all at the same time."""
        chance, fleet = self._chance, self._fleet
        changes: list[Event] = [partial(self._roll_out, {each}) for each in HARMLESS if each not in self.release]
        changes += [partial(way, each) for each in UNVERSIONED for way in (self._try_out, self._toggle)]
        changes += [self._roll_back]
        if "migration" not in self.release:
            changes += [self._fail_migration, partial(self._toggle, "migration")] * 2
        on_files: list[Mishap] = [self._alter, self._alter, self._lose_file, partial(self._flip_bit, in_header=True)]
        mishaps: list[Event] = [partial(self._spoil, each) for each in on_files]
        mishaps += [partial(self._in_an_outage, partial(self._spoil, each)) for each in on_files[1:]]
        mishaps += [self._shake_all, self._shake_all, self._shake_one, self._shake_one]
        mishaps += [partial(self._in_an_outage, self._shake_one)]
        events = chance.sample(changes, chance.random() < 0.8) + chance.sample(mishaps, chance.random() < 0.8)
        if len(fleet.names) % 2 and chance.random() < 0.15:
            events.append(self._add_member)
        if (roll := chance.random()) < 0.06:
            await self._flip_on_follower()
        elif roll < 0.12 and "migration" not in self.release:
            await self._among_faults(self._shake_migration, self._send_bursts)
        else:
            await self._among_faults(*events, self._send_bursts)
        await self._heal()

    async def _heal(self) -> None:
        """Wait until every node is sound, so that two mishaps never add up to a majority."""
        fleet = self._fleet
        await self._see_release()
        index = max(node.status.commit_index for node in fleet.nodes.values())

        def is_sound(name: str) -> bool:
            if not (fleet.is_up(name) and (status := fleet.nodes[name].status).ready and status.applied_index >= index):
                return False
            if name in self._promises.suspects:
                fleet.examine(name)
            return not fleet.flaws[name]

        await until("all nodes are sound", lambda: all(map(is_sound, fleet.names)))
        await asyncio.sleep(2)  # The monitor may still get a finding about them.
        self._promises.suspects, self._promises.odd = set(), set()

    async def see_consequences(self) -> None:
        def have_arrived() -> bool:
            state = self._fleet.state_of("n1")
            due = {each.replace(SET, FIRED) for each in state.timers}
            ended = {row.id for row in state.journal if self._has_all_endings}
            return due.issubset(state.timers) and ended.issubset(state.mailed)

        await until("all timers and endings arrive", have_arrived)

    async def _send_bursts(self, shaky_share: float = 0) -> None:
        for _ in range(self._chance.randint(1, 3)):
            await self._callers.burst(self._victim(), shaky_share=shaky_share)
            await self._pause(4)

    async def _toggle(self, trait: str) -> None:
        await self._roll_out({trait})

    # -- switching ----------------------------------------------------------------------------------

    async def _switch_on(self) -> None:
        """Roll out ``apply_on="leader"`` with no other change. Only the next release relies on it."""
        fleet = self._fleet
        self._causes.add("switch")
        if is_split := "random" in self.release:
            await until("random values split the replicas", lambda: "split" in fleet.findings)
        await self._among_faults(partial(self._toggle, "leader"), self._send_bursts)
        if is_split:
            await until("the switch says that it waits", lambda: "switch-waits" in fleet.findings)
            await self._callers.require_service(everywhere=True)
            await fleet.keep(self._victim())
        await self._see_apply_on("leader")
        if is_split:
            await self._heal()
            self._promises.may_split = False
        await self._among_faults(partial(self._deploy, self.release - {"random"} | {"free"}), self._send_bursts)
        await self._heal()

    async def _switch_off(self) -> None:
        """Roll out one release that removes both ``apply_on="leader"`` and the code that relies on it."""
        self._causes.add("switch back")
        await self._among_faults(partial(self._deploy, self.release - {"leader", "free"}), self._send_bursts)
        await self._see_apply_on("all")
        await self._among_faults(self._send_bursts)
        await self._heal()

    async def _see_apply_on(self, place: str) -> None:
        async with self._fleet.client() as client:
            for _ in range(WITHIN_S * 4):
                with suppress(FencepostError):
                    status = await client.call("machine.status", {}, leader=True, timeout_s=1)
                    if status["admitted"]["apply_on"] == place:
                        return self._fleet.note(f"apply runs on {place}")
                await asyncio.sleep(0.25)
        raise Violation(f"the cluster does not switch to apply_on={place!r}")

    # -- mishaps ------------------------------------------------------------------------------------

    async def _spoil(self, mishap: Mishap, name: str = "") -> None:
        self._promises.suspects.add(name := name or self._victim())
        await mishap(name)

    async def _flip_on_follower(self) -> None:
        """Flip a bit on a follower, with no other mishap.

        A leader would not notice the wrong rate, and would use it.
        """
        await self._spoil(self._flip_bit, await self._fleet.follower())

    async def _shake_all(self) -> None:
        """Make ``echo`` unreliable on all nodes.

        A payment that calls it then writes other rows in each replay than in the leader's trial. The later entries of
        its batch were computed from the trial's rows, and so must not count.
        """
        fleet = self._fleet
        self._causes.add("shaky")
        fleet.shaky = {*fleet.names}
        await self._send_bursts(0.15)
        fleet.shaky = set()

    async def _shake_one(self, name: str = "") -> None:
        """Make ``echo`` return a wrong value on one node.

        If that node leads, no other can replay payments that call it.
        """
        fleet = self._fleet
        self._causes.add("shaky")
        fleet.odd = {name or self._victim()}
        fleet.note(f"the SQL function of {fleet.odd} is odd")
        self._promises.suspects |= fleet.odd
        self._promises.odd |= fleet.odd
        await self._send_bursts(0.15)
        fleet.odd = set()

    async def _shake_migration(self) -> None:
        self._causes.add("shaky")
        self._fleet.shaky = {*self._fleet.names}
        await self._fail_migration("shaky-migration")
        self._fleet.shaky = set()
