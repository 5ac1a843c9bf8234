"""A cluster of ``SqliteMachine`` whose commands are SQL, and whose nodes each have a release with its own mistakes."""

import asyncio
import sqlite3
from collections import Counter
from contextlib import closing
from functools import partial

from fencepost import ApplyContext, SqliteMachine
from fencepost.raft.core.entry import EntryKind
from fencepost.raft.node.apply.cluster import encode_change
from fencepost.raft.node.waiters.proposals import ProposalSink

from ...embedded.upgrades import Fleet
from ...waiting import eventually_async
from ..disk.support import pass_time

SCHEMA = "CREATE TABLE stock (item PRIMARY KEY, count); CREATE TABLE idle (note); INSERT INTO idle VALUES ('kept')"


def add(db, item, count=1):
    sql = "INSERT INTO stock VALUES (?, ?) ON CONFLICT DO UPDATE SET count = count + excluded.count RETURNING count"
    return db.execute(sql, (item, count)).fetchall()[0][0]


def faulty(db, context: ApplyContext, item: str) -> int:
    count = add(db, item)
    if item.istitle():
        raise KeyError(item)
    return count


def corrected(db, context: ApplyContext, item: str) -> int:
    return add(db, item)


def stock(db):
    return dict(db.execute("SELECT item, count FROM stock"))


class Stores(Fleet):
    """Counts the copies that each node installs."""

    apply_on = "all"

    def __init__(self, *applies, **options):
        self.copies = Counter()
        super().__init__(*map(self.release, applies), on_disk=True, **options)

    def release(self, apply, **arguments):
        copies, arguments = self.copies, {"apply_on": self.apply_on} | arguments

        class Counting(SqliteMachine):
            def _replace(self, draft):
                super()._replace(draft)
                if draft.name.endswith("-copy"):
                    copies[self._path.stem] += 1

        return lambda path: Counting(path, schema=SCHEMA, apply=apply, **arguments)

    async def stocks(self):
        """What all running nodes hold, which must be the same."""
        first, *others = [await node.read(stock) for node in self.nodes.values()]
        assert others == [first] * len(others)
        return first

    def alter(self, name, sql):
        with closing(sqlite3.connect(self.folder / f"{name}.state")) as db, db:
            db.execute(sql)

    async def findings(self):
        found = self.nodes[await self.leader()]._started.server.health.findings()
        return {each.cause: each.message for each in found}

    async def ask(self, request):
        async with self.client() as client:
            return await client.ask(request)

    async def record(self, verdict):
        """Append a verdict, as an operator's command does."""
        leader = next(node for node in self.nodes.values() if node.status.role == "leader")
        leader._started.server.loop.propose_internal(EntryKind.CLUSTER, [encode_change(verdict)], _Sink(), [None])
        await pass_time(1)

    def delay(self, name, seconds):
        """Let the machine's thread end each job that long after executing it. Returns a function that ends this."""
        host, loop = self.nodes[name]._started.server.staging.host, asyncio.get_running_loop()
        run = host._run
        host._run = lambda work, done=id, **named: run(work, partial(loop.call_later, seconds, done), **named)
        return lambda: delattr(host, "_run")

    async def copied(self, name, times=1):
        await eventually_async(lambda: self.copies[name] >= times and self.nodes[name].status.ready)


class _Sink(ProposalSink):
    pass
