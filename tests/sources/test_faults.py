"""Transactions on a real database while real leaders are killed and frozen.

The full run: ``SOURCE_TRANSACTIONS=100000 pytest -m endure tests/sources/test_faults.py -k once``.
"""

import asyncio
import itertools
import os
import queue
from collections import defaultdict
from urllib.request import urlopen

import pytest

from fencepost.jepsen.rigs.cluster.preludes import DELETES_BEFORE_COMMIT, SKIPS_LOWER_IDS
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.testing.cluster.local import free_port, node_command

from ..waiting import eventually_async
from .support import only_postgres, only_sqlite

pytestmark = pytest.mark.endure

TRANSACTIONS = int(os.environ.get("SOURCE_TRANSACTIONS", "1500"))
LANES = "abcdefgh"
DEFINITIONS = """
[raft]
heartbeat = "50ms"
election_timeout = "500ms"
[sources.shop]
{keys}
[resources.cards]
{keys}
[resources.cards.effects.charge]
sql = "INSERT INTO charges(lane, number) VALUES (:lane, :number)"
"""


class Run:
    def __init__(self, shop, cluster):
        self.shop, self.cluster = shop, cluster
        self.committed = defaultdict(list)
        self.numbers = itertools.count()
        self.connections = [shop.connect() for _ in range(4)]
        self.lanes = queue.SimpleQueue()
        for lane in LANES:
            self.lanes.put(lane)

    def insert(self, lane, connection=None, commits=True):
        number = next(self.numbers)
        self.shop.insert(f'{{"number": {number}}}', on=connection, lane=lane)
        if commits:
            self.committed[lane].append(number)
        return number

    def write(self, connection, transactions):
        """Write rows from changing connections, one transaction at a time per lane. Every third one is rolled back."""
        for transaction in transactions:
            lane, commits = self.lanes.get(), transaction % 3 > 0
            connection.execute("BEGIN")
            for _ in range(1 + transaction % 2):
                self.insert(lane, connection, commits)
            connection.execute("COMMIT" if commits else "ROLLBACK")
            self.lanes.put(lane)

    async def drain(self):
        """Add a last command to every lane, and wait until all of these commands have taken effect."""
        last = tuple(self.insert(lane) for lane in LANES)
        count = f"SELECT count(DISTINCT number) FROM charges WHERE number IN {last}"
        await eventually_async(lambda: self.shop.execute(count).fetchone() == (len(LANES),), within_s=180)

    async def depose_under_load(self, transactions, *, kill):
        cluster, work = self.cluster, iter(range(transactions))
        before = await cluster.ready()
        leader = before["node_id"]
        writers = asyncio.gather(*(asyncio.to_thread(self.write, each, work) for each in self.connections))

        async def relaying():
            return writers.done() or (await cluster.leader())["last_index"] > before["last_index"] + transactions / 5

        await eventually_async(relaying, within_s=180, what="relayed rows")
        (cluster.kill if kill else cluster.freeze)(leader)
        await cluster.leader(besides=[leader])
        (cluster.start if kill else cluster.thaw)(leader)
        await writers

    async def lose_uncommitted_entries(self):
        await self.drain()
        leader = (await self.cluster.ready())["node_id"]
        followers = set(self.cluster.nodes) - {leader}
        self.cluster.kill(*followers)
        self.insert("a")

        async def deposed():
            return (status := await self.cluster.status(leader)) and status["role"] != "leader"

        await eventually_async(deposed, within_s=30, what="the leader steps down")
        self.cluster.kill(leader)
        self.cluster.start(*followers)

    async def commit_late(self):
        with self.connections[0].transaction():
            number = self.insert("b", self.connections[0], commits=False)
            await self.drain()
        self.committed["b"].append(number)


def create_charges(shop):
    shop.execute(f"CREATE TABLE charges(id {'serial' if shop.url else 'integer'} PRIMARY KEY, lane text, number int)")
    shop.execute("CREATE INDEX by_number ON charges(number)")


async def wrong_lanes(shop, transactions, prelude=""):
    """Return the lanes in which the executed commands differ from the committed rows, in content or order."""
    create_charges(shop)
    definitions = DEFINITIONS.format(keys=shop.keys)
    async with LocalCluster(shop.folder / "cluster", definitions=definitions, command=node_command(prelude)) as cluster:
        cluster.start()
        run = Run(shop, cluster)
        rounds = transactions and max(2, transactions // 5000)
        for number in range(rounds):
            await run.depose_under_load(transactions // rounds, kill=number % 2)
        await run.lose_uncommitted_entries()
        if shop.url:
            await run.commit_late()
        await run.drain()
        if not prelude:
            await eventually_async(lambda: not shop.errors())
    charged = defaultdict(list)
    for lane, number in shop.execute("SELECT lane, number FROM charges ORDER BY id"):
        charged[lane].append(number)
    return [lane for lane in LANES if charged[lane] != run.committed[lane]]


async def test_committed_rows_take_effect_once_and_in_order(shop):
    assert await wrong_lanes(shop, TRANSACTIONS) == []


FREEZE_BEFORE_FIRST_DELETE = """
import os, pathlib, signal
from fencepost.sources.relay import Relay
marker, step = pathlib.Path({marker!r}), Relay.step

async def freeze(*arguments, **options):
    marker.write_text(str(os.getpid()))
    signal.raise_signal(signal.SIGSTOP)
    return await settle(*arguments, **options)

async def freezing_step(relay):
    global settle
    table = relay._table
    settle = type(table).settle.__get__(table)
    table.settle = settle if marker.exists() else freeze
    return await step(relay)

Relay.step = freezing_step
"""


@only_postgres  # A frozen leader may hold SQLite's write lock.
async def test_a_leader_frozen_between_commit_and_delete_repeats_nothing(shop):
    create_charges(shop)
    marker = shop.folder / "frozen"
    command = node_command(FREEZE_BEFORE_FIRST_DELETE.format(marker=str(marker)))
    definitions = DEFINITIONS.format(keys=shop.keys)
    async with LocalCluster(shop.folder / "cluster", definitions=definitions, command=command) as cluster:
        run = Run(shop, cluster)
        run.insert("a")
        cluster.start()
        await eventually_async(lambda: marker.exists() and marker.read_text(), within_s=60)
        [frozen] = [node for node, process in cluster.processes.items() if str(process.pid) == marker.read_text()]
        await run.drain()
        successor = await cluster.leader(besides=[frozen])
        cluster.thaw(frozen)
        await cluster.caught_up(successor["commit_index"])
        await run.drain()
    charged = shop.execute("SELECT number FROM charges WHERE lane = 'a' ORDER BY id")
    assert [number for (number,) in charged] == run.committed["a"]


@only_postgres
@pytest.mark.parametrize(
    ("prelude", "lane"),
    [(SKIPS_LOWER_IDS, "b"), (DELETES_BEFORE_COMMIT, "a")],
    ids=["highest id", "delete before commit"],
)
async def test_lane_check_detects_a_planted_fault(shop, prelude, lane):
    assert lane in await wrong_lanes(shop, 0, prelude)


@only_sqlite
async def test_a_source_exports_metrics_and_its_node_stops_cleanly(shop):
    shop.fill(3, resource="undefined")
    shop.execute("UPDATE fencepost_outbox SET created_at = datetime('now', '-1 day') WHERE id = 2")
    http = f"127.0.0.1:{free_port()}"
    options = {"definitions": DEFINITIONS.format(keys=shop.keys), "environment": {"FENCEPOST_NODE_HTTP": http}}

    def metric(name):
        with urlopen(f"http://{http}/metrics") as response:
            prefix = f'fencepost_source_{name}{{source="shop"}}'.encode()
            return next((float(line.split()[1]) for line in response if line.startswith(prefix)), None)

    async with LocalCluster(shop.folder / "cluster", nodes=["n1"], **options) as cluster:
        cluster.start()
        await cluster.leader()
        await eventually_async(lambda: [metric(name) for name in ("up", "backlog_rows", "refused_rows")] == [1, 3, 1])
        assert metric("oldest_seconds") >= 86_400
        assert metric("relayed_total") == 0
        assert await cluster.stop() == {"n1": 0}
