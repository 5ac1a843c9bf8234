"""A query ends with its caller."""

import asyncio
import sqlite3
import threading
from contextlib import suppress

import pytest
from structlog.testing import capture_logs

from fencepost import NoLeader
from fencepost.machines.hosts.disk import reads
from fencepost.machines.sqlite.interrupting import QueryInterrupted
from fencepost.testing import Cluster

from ...cli.running import run
from ...waiting import eventually_async
from ..disk.support import Account, Files
from .support import add, batch, column, make, opened

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT {} FROM n"


def one_statement(db):
    db.execute(ENDLESS.format("count(*)")).fetchall()


def many_rows(db):
    for _ in db.execute(ENDLESS.format("i")):
        pass


def many_statements(db):
    while True:
        with suppress(Exception):
            db.execute("SELECT 1").fetchall()


def keys(db):
    return [key for (key,) in db.execute("SELECT k FROM t")]


class Watched:
    """A query that tells when it has begun and how it has ended."""

    def __init__(self, query):
        self.query, self.began, self.ending = query, threading.Event(), None

    def __call__(self, view):
        self.began.set()
        try:
            self.query(view)
        except BaseException as error:
            self.ending = type(error)
            raise

    async def start(self, node, **options):
        task = asyncio.create_task(node.read(self, **options))
        await eventually_async(self.began.is_set)
        return task


@pytest.fixture
def gate():
    event = threading.Event()
    yield event
    event.set()


def waiting_for(gate):
    def stuck(db):
        for _ in db.execute(ENDLESS.format("(SELECT count(*) FROM t)")):
            gate.wait()

    return Watched(stuck)


def one_node(machine=make, **options):
    return Cluster(1, machine=machine, **options)


def test_an_interrupt_fails_every_later_call_and_no_later_view(tmp_path):
    with opened(tmp_path / "a.db") as machine:
        batch(machine, add(1), add(2))
        with machine.view() as db:
            cursor = db.execute("SELECT k FROM t")
            fetch = cursor.fetchone
            assert machine.interrupt_query(db)
            for call in (fetch, db.cursor, lambda: db.execute("SELECT 1"), lambda: cursor.execute("SELECT 1")):
                with pytest.raises(QueryInterrupted):
                    call()
            cursor.close()
            machine._database.empty_wal()  # This raises while any reader holds the WAL.
        assert column(machine) == [1, 2]


def test_a_connection_is_not_closed_under_a_running_statement(tmp_path):
    closed = []

    def on_connect(db):
        db.create_function("probe", 0, lambda: closed.append(machine.interrupt_query(view)))

    with opened(tmp_path / "a.db", on_connect=on_connect) as machine, machine.view() as view:
        with pytest.raises(QueryInterrupted):
            view.execute(ENDLESS.format("count(probe())"))
        assert (set(closed), machine.interrupt_query(view)) == ({False}, True)


@pytest.mark.slow
async def test_sql_ends_at_a_timeout_a_cancellation_and_the_close():
    with capture_logs() as logs:
        async with one_node() as cluster:
            node, last = cluster.nodes[await cluster.leader()], []
            for query in (one_statement, many_rows, many_statements):
                timed_out, cancelled = Watched(query), Watched(query)
                with pytest.raises(NoLeader, match="has not finished"):
                    await (await timed_out.start(node, timeout_s=0.3, consistency="stale"))
                (await cancelled.start(node)).cancel()
                await eventually_async(lambda: timed_out.ending and cancelled.ending)  # noqa: B023 - awaited at once
                assert timed_out.ending is cancelled.ending is QueryInterrupted
            for watched in map(Watched, (one_statement, many_rows)):
                last.append((watched, await watched.start(node)))
            assert await node.read(keys) == []
        await asyncio.gather(*(task for _, task in last), return_exceptions=True)
    assert [watched.ending for watched, _ in last] == [QueryInterrupted] * 2
    assert not {each["event"] for each in logs} & {"query_storage_failed", "close_timed_out"}


@pytest.mark.slow
async def test_the_end_of_one_caller_does_not_interrupt_a_query_that_shares_its_view(gate):
    async with one_node() as cluster:
        node = cluster.nodes[await cluster.leader()]
        before, after = Watched(lambda db: (gate.wait(), keys(db))), Watched(lambda db: (gate.wait(), keys(db)))
        gone, first, also_gone, second = [asyncio.create_task(node.read(each)) for each in (keys, before, keys, after)]
        await eventually_async(before.began.is_set)
        gone.cancel()
        also_gone.cancel()
        await eventually_async(after.began.is_set)
        (await (endless := Watched(one_statement)).start(node)).cancel()
        await eventually_async(lambda: endless.ending)
        gate.set()
        await asyncio.gather(first, second)


@pytest.mark.slow
async def test_queries_that_are_stuck_in_python_are_named_and_hold_up_nothing_else(tmp_path, gate, monkeypatch):
    monkeypatch.setattr(reads, "STUCK_S", 0.05)
    async with one_node() as cluster:
        node = cluster.nodes[await cluster.leader()]
        await node.propose(add(1))
        stuck = [waiting_for(gate) for _ in range(reads.ORPHANS_MAX)]
        for each in stuck:
            assert (await node.read(keys), node.status.ready) == ([1], True)
            (await each.start(node)).cancel()
        await eventually_async(lambda: not node.status.ready)
        await eventually_async(node._started.server.health.findings)
        for line, code in (("check health --strict", 8), ("status", 0)):
            result = await asyncio.to_thread(run, *line.split(), FENCEPOST_ENDPOINTS=cluster.endpoints[0])
            assert (result.exit_code, f"Watched.__call__ ({__file__}:" in result.output) == (code, True)
        await node.backup(tmp_path / "backup")
        with capture_logs() as logs:
            await cluster.restart()
        assert "close_timed_out" not in [each["event"] for each in logs]
        node = cluster.nodes[await cluster.leader()]
        gate.set()
        await eventually_async(lambda: all(each.ending is QueryInterrupted for each in stuck))
        await node.propose(add(2))
        assert await node.read(keys) == [1, 2]


@pytest.mark.slow
async def test_a_copy_is_installed_under_running_queries_which_begin_again(gate):
    def until_copied(db):
        return keys(db) if len(keys(db)) > 1 else one_statement(db)

    async with Cluster(3, machine=make, retained_entries=1, election_timeout_s=1) as cluster:
        await cluster.nodes[await cluster.leader()].propose(add(1))
        node = cluster.nodes[name := await cluster.follower()]
        assert await node.read(keys) == [1]
        tasks = [await each.start(node) for each in (Watched(until_copied), waiting_for(gate))]
        cluster.partition(name)
        for other in (each for each in cluster.nodes.values() if each is not node):
            for key in range(2, 6):
                await other.propose(add(key))
        for other in (each for each in cluster.nodes.values() if each is not node):
            await other.snapshot()
        cluster.heal()
        await tasks[0]
        assert await node.read(keys) == [1, 2, 3, 4, 5]
        tasks[1].cancel()


@pytest.mark.slow
async def test_another_machine_is_asked_until_its_query_has_ended(gate):
    class Deaf(Account):
        def interrupt_query(self, view):
            self.called("interrupt")
            if self.files.calls.count("interrupt") < 3:
                raise sqlite3.OperationalError("not now")
            gate.set()

    async with one_node(lambda path: Deaf(Files())) as cluster:
        node = cluster.nodes[await cluster.leader()]
        (await Watched(lambda balance: gate.wait()).start(node)).cancel()
        await eventually_async(gate.is_set)
        assert await node.read(int) == 0
