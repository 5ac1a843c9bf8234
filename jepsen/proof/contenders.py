"""Processes that compete for scopes, write to a guarded resource and save checkpoints."""

import asyncio
from collections import Counter

from ...base.errors import FencepostError, LeaseLost, Outcome, StaleLeader
from ...base.units import SECOND
from ...client.holder import Leader
from ...leases.state.token import ScopeToken
from ...sources.guards.tokens import check_scope
from ...storage.backup.forced_recovery import force_recovery, recovered_configuration
from ..invariants import Properties
from ..invariants.outbox.stalls import StallsAreReported
from ..invariants.outbox.waiting import BoundedWait, HonestHealth
from ..invariants.property import PropertyViolated
from ..invariants.scopes import STARVES, ScopeProperties
from ..sim.node import DATA_DIRECTORY
from ..sim.users.holders import HolderProcess
from ..sim.world import World
from .releasing import release

SCOPES = ("a", "b")
SERVED_WITHIN_TTLS = 60
_OF_PROGRESS = (BoundedWait, HonestHealth, StallsAreReported)


class Contenders:
    def __init__(self, world: World, happened: Counter[str]) -> None:
        self._world = world
        self._happened = happened
        self.ttl_ns = 3 * world.options.election_timeout // 2
        self.holders: list[HolderProcess] = []
        self.working: list[HolderProcess] = []
        self.restore_after_ns = 0
        """If non-zero, the run ends by restoring a backup of this age."""
        self._properties = ScopeProperties(world)
        self._fences: dict[str, tuple[str, int, int]] = {}
        self._tasks: dict[asyncio.Task[None], HolderProcess] = {}
        self._repeat = True

    def start(self, count: int) -> None:
        self._world.hooks.add(self._properties)
        for _ in range(count):
            self.add()

    def add(self) -> None:
        holder = HolderProcess(self._world, f"h{len(self.holders)}")
        holder.on_reply.append(self._properties.replied)
        self.holders.append(holder)
        for scope in SCOPES:
            self.contend(holder, scope)

    def alive(self) -> list[HolderProcess]:
        return [holder for holder in self.holders if not holder.process.dead]

    def pick(self, number: int) -> HolderProcess | None:
        """Choose the process that a fault will hit, usually a process that holds a scope."""
        holders = 3 * self.working + self.alive()
        return holders[number % len(holders)] if holders else None

    def contend(self, holder: HolderProcess, scope: str, *, briefly: bool = False) -> None:
        task = holder.spawn(self._acquire(holder, scope, 1, None) if briefly else self._campaign(holder, scope))
        self._tasks[task] = holder
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        task.result()

    async def _campaign(self, holder: HolderProcess, scope: str) -> None:
        while self._repeat:
            timeout_s = holder.random.choice((None, None, None, 0, 1.0))
            try:
                await self._acquire(holder, scope, holder.random.choice((1, 3, 10, 30)), timeout_s)
            except FencepostError as error:
                if timeout_s is None or error.outcome is not Outcome.RETRY:
                    raise

    async def _acquire(self, holder: HolderProcess, scope: str, steps: int, timeout_s: float | None) -> None:
        try:
            async with holder.lead(scope, self.ttl_ns / SECOND, timeout_s) as leader:
                self._world.note(holder.name, "leads", scope, "with", str(leader.token))
                try:
                    await self._work(holder, leader, steps)
                except PropertyViolated as error:
                    self._world.fail(error)
        except LeaseLost:
            self._world.note(holder.name, "lost", scope)

    async def _work(self, holder: HolderProcess, leader: Leader, steps: int) -> None:
        properties = self._properties
        rank = properties.began(leader)
        self.working.append(holder)
        try:
            for step in range(steps):
                await leader.ready()
                properties.works(leader)
                # Model a blocking call to the resource: the write happens even if the process is paused and this task
                # is cancelled before the call returns.
                holder.process.loop.call_after_ns(self.ttl_ns // 12, self._write, leader.token)
                if holder.random.random() < 0.3:
                    await leader.save(checkpoint := b"%06d %02d" % (rank, step))
                    properties.saved(leader.scope, checkpoint)
                if steps == 1 or not self._repeat:
                    break
                await asyncio.sleep(self.ttl_ns / 10 / SECOND)  # A step of work takes simulated time.
        except asyncio.CancelledError:
            await asyncio.sleep(leader.margin_s / 2)  # Cleaning up takes half of the margin, in simulated time.
            raise
        finally:
            self.working.remove(holder)
            properties.stopped(leader)

    def _write(self, token: ScopeToken) -> None:
        try:
            check_scope(token, self._fences.get(token.scope))
        except StaleLeader:
            self._happened["observed.stale-holder"] += 1
        else:
            self._fences[token.scope] = (token.cluster, token.incarnation, token.index)
            self._properties.accepted(token)

    def heal(self) -> None:
        """Make the processes stop asking for scopes. Processes that are already queued for a scope keep waiting."""
        self._repeat = False
        for holder in self.holders:
            holder.heal()

    def serve_all(self) -> None:
        """Check that every live process that waits for a scope gets it, and that the leases of dead processes
        expire.
        """
        world, waiting = self._world, []
        for _ in range(SERVED_WITHIN_TTLS):
            world.run_for(self.ttl_ns)
            waiting = [holder.name for holder in self._tasks.values() if not holder.process.dead]
            leader = world.leader()
            if not waiting and leader is not None and not leader.lease_machine.state.leases:
                return
        violation = PropertyViolated(STARVES, f"leases remain long after healing; still waiting: {waiting}")
        raise world.violation(str(violation)) from violation

    def restore(self, properties: Properties) -> None:
        """Lose the cluster and continue from an older copy of one disk, while the holders keep running."""
        world = self._world
        self._repeat = True
        for holder in self.alive():
            for scope in SCOPES:
                self.contend(holder, scope)
        world.run_for(self.ttl_ns)
        host = world.elect().host
        backup = host.disk.copy()
        world.run_for(self.restore_after_ns)
        for name in world.names:
            world.kill(name)
        host.disk.restore(backup)
        alone = recovered_configuration(host.name, {}, ())
        kept = force_recovery(DATA_DIRECTORY, lambda _: alone, disk=host.disk, entropy=host.chance.randbytes)
        # The other checks assume that an operator has prepared the restore. The properties of progress go on looking
        # at the leader by themselves, and would judge it by an outdated record if they got no events.
        world.hooks.clear()
        properties.all = [each for each in properties.all if isinstance(each, _OF_PROGRESS)]
        properties.begin_incarnation(kept.last_index, kept.last_term, forced=True)
        world.hooks.add(properties)
        self._properties.restored()
        world.start(host.name)
        release(world)
        world.run_for(4 * self.ttl_ns)
        self.heal()
        self.serve_all()
