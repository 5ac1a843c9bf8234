"""A shop whose machine does as its commands say, in memory or on disk."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import msgspec
import pytest

from fencepost import ApplyContext, Ending, Outbox, Permanent, ProposalRejected, SqliteMachine, enqueue_cancel
from fencepost.outbox.state.invariants import violations
from fencepost.storage.backup.forced_recovery import force_recovery
from fencepost.testing import Cluster

from ...embedded.upgrades import Journal
from ...waiting import eventually_async

on_every_node = pytest.mark.parametrize("on_disk", [False, pytest.param(True, marks=pytest.mark.slow)])
both = pytest.mark.parametrize(
    "on_disk", [False, *(pytest.param(each, marks=pytest.mark.slow) for each in (True, "leader"))]
)
"""In memory, on disk, and on disk with ``apply_on="leader"``."""


@dataclass
class Payout:
    to: str


class Pay(msgspec.Struct, tag=True):
    to: Any
    id: Any = None
    lane: Any = None
    in_s: int = 0
    times: int = 1
    repeat_name: int = 1
    then: str = ""


class Cancel(msgspec.Struct, tag=True):
    id: str


class Settled(msgspec.Struct, tag=True):
    ending: Ending[Payout | None, str]


Change = Pay | Cancel | Settled


class Shop:
    """``paid`` has the handler's calls. The machine's state is the list of the endings that it has got."""

    def __init__(self, on_disk=False, *, on_end=Settled, guarantee="keyed", **resource):
        self.on_disk, self.paid, self.declines, self.error_at_ending = on_disk, [], True, None
        self.outbox, self.payout = Outbox(), Payout
        self.outbox.handlers("bank", guarantee=guarantee, **resource)

        @self.outbox.effect(resource="bank", on_end=on_end)
        async def pay(context, payout: Payout) -> str:
            if payout.to == "nobody" and self.declines:
                raise Permanent("declined")
            self.paid.append(context.operation_id)
            return f"paid {payout.to}"

        self.pay = pay

    def act(self, context, change, note):
        match change:
            case Pay():
                for _ in range(change.times):
                    payout, due = self.payout(change.to * change.repeat_name), timedelta(seconds=change.in_s) or None
                    name = self.pay.enqueue(context, payout, id=change.id, lane=change.lane, not_before=due)
                if change.then == "cancel":
                    enqueue_cancel(context, name)
                elif change.then == "reject":
                    raise ProposalRejected("no")
            case Cancel():
                enqueue_cancel(context, change.id)
            case Settled(ending):
                note([ending.command_id, str(ending.state), ending.request and ending.request.to, *ending.omitted])
                if self.error_at_ending:
                    raise self.error_at_ending("not now")

    def machine(self, path):
        act = self.act

        class InMemory(Journal):
            def apply(self, context: ApplyContext, change: Change) -> None:
                act(context, change, self.lines.append)

        def apply(db, context: ApplyContext, change: Change) -> None:
            act(context, change, lambda line: db.execute("INSERT INTO lines VALUES (?)", [json.dumps(line)]))

        return self.database(path, apply) if self.on_disk else InMemory()

    def database(self, path, apply):
        apply_on = "leader" if self.on_disk == "leader" else "all"
        return SqliteMachine(path, schema="CREATE TABLE lines (line)", apply=apply, apply_on=apply_on)

    @asynccontextmanager
    async def running(self, nodes=3, **options):
        self.cluster = Cluster(nodes, **{"machine": self.machine, "outbox": self.outbox, **options})
        async with self.cluster, self.cluster.client() as self.client:
            await self.cluster.leader()
            yield self.cluster
            assert not [each for name in self.cluster.nodes for each in violations(self.state(name))]

    def state(self, name):
        return self.cluster.nodes[name]._started.server.machine

    def save_log(self):
        """A copy of the simulated disk of a lone node."""
        return self.cluster.nodes["n1"]._platform.disk.after_kill()

    async def restore(self, saved, *, release=True):
        disk = self.cluster.nodes["n1"]._platform.disk
        await self.cluster.stop("n1")
        disk.restore(saved)
        force_recovery(self.cluster.folder / "n1", lambda plan: plan.configuration, disk=disk)
        await self.cluster.start()
        if release:
            await self.client.release_cluster()

    async def propose(self, change, **options):
        return await self.cluster.nodes[await self.cluster.leader()].propose(change, **options)

    async def command(self, change):
        return (await self.propose(change)).commands[0]

    async def endings(self):
        """What every machine has got once the outbox has nothing left to do."""

        def is_idle(state):
            return not state.index_queue and not any(state.pending.values())

        def lines(name, db=None):
            if db is None:
                return list(self.cluster.machines[name].lines)
            return [json.loads(line) for (line,) in db.execute("SELECT line FROM lines ORDER BY rowid")]

        leader = await self.cluster.leader()
        await eventually_async(lambda: is_idle(self.state(leader)), what="an idle outbox")
        nodes = self.cluster.nodes.items()
        first, *others = await asyncio.gather(*(node.read(lambda *db, n=n: lines(n, *db)) for n, node in nodes))
        assert all(each == first for each in others)
        return first

    async def causes(self):
        return [each.cause for each in await self.cluster.outboxes[await self.cluster.leader()].findings()]
