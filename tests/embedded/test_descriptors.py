"""A node outlasts a time in which its program has used up all file descriptors."""

import asyncio
import errno
import io
import os
import sqlite3
import sys
import threading
import traceback
from contextlib import asynccontextmanager, closing, suppress

import pytest

from fencepost import EffectContext, FencepostError, Outbox, ProposalRejected, SqliteMachine
from fencepost.api.findings import findings_of_all
from fencepost.machines.sqlite.connection import Connection
from fencepost.machines.sqlite.failures import storage_errors
from fencepost.sources.sqlite import SCHEMA
from fencepost.storage import shortage
from fencepost.testing import Cluster

from ..descriptors import exhausted, forbidden
from ..machines.sqlite.support import add, batch, opened
from ..waiting import eventually_async

pytestmark = pytest.mark.slow

LARGE = 200_000
"""Undoing the change of such a row takes a temporary file."""


def write(db, context, text: str) -> int:
    db.execute("UPDATE t SET v = ?, n = n + 1", [text])
    return writes(db)


def writes(db):
    return db.execute("SELECT n FROM t").fetchone()[0]


def store(apply=write, **options):
    schema = "CREATE TABLE t (v, n); INSERT INTO t VALUES ('', 0)"
    return lambda path: SqliteMachine(path, schema=schema, apply=apply, **options)


def needs_a_file():
    os.close(os.open(os.devnull, os.O_RDONLY))
    return 1


class Counter:
    value = 0

    def apply(self, index: int, term: int, text: str) -> int:
        self.value += 1
        if text == "import":
            needs_a_file()
        return self.value

    def snapshot(self):
        return [b"%d" % self.value]

    def restore(self, chunks):
        self.value = int(b"".join(chunks))


@asynccontextmanager
async def alone(machine, first="a", **settings):
    async with Cluster(1, machine=machine, **settings) as cluster:
        await cluster.nodes["n1"].propose(first)
        yield cluster.nodes["n1"]


async def says_why(node):
    server = node._started.server
    check = await eventually_async(lambda: server.readiness({}).get("descriptors"))
    assert (node.status.ready, check.ok) == (False, False)
    assert "out of file descriptors" in check.detail
    [finding] = [each for each in server.health.findings() if each.cause == "descriptors"]
    assert "ulimit -n" in finding.remedy


async def recovers(node):
    await eventually_async(lambda: node.status.ready and not node._started.server.health.findings())


async def test_log_begins_its_next_segment_once_there_are_descriptors():
    async with alone(Counter, segment_bytes=1 << 16) as node:
        with exhausted():
            proposed = asyncio.gather(*(node.propose("x" * 70_000, timeout_s=60) for _ in range(3)))
            await says_why(node)
        assert sorted(each.result for each in await proposed) == [2, 3, 4]
        await recovers(node)


async def test_batch_that_lacks_a_temporary_file_is_applied_once(caplog):
    async with alone(store(), "a" * LARGE) as node:
        with exhausted():
            texts = ["b" * LARGE, "c", "d" * LARGE]
            proposed = asyncio.gather(*(node.propose(text, id=text[0], timeout_s=60) for text in texts))
            await eventually_async(lambda: "out of file descriptors" in node.status.stalled)
            await says_why(node)
        assert sorted(each.result for each in await proposed) == [2, 3, 4]
        assert await node.read(writes) == 4
        await recovers(node)
    assert "state_damaged" not in caplog.text


def importing(db, context, text: str) -> int:
    count = write(db, context, text)
    if text == "import":
        needs_a_file()
    return count


def rejecting(db, context, text: str) -> int:
    try:
        return importing(db, context, text)
    except OSError:
        raise ProposalRejected("no such time zone") from None


def calling(db, context, text: str) -> int:
    db.execute("SELECT needs_a_file()").fetchall()
    return write(db, context, text)


@pytest.mark.parametrize(
    "machine",
    [
        store(importing),
        store(rejecting),
        store(calling, on_connect=lambda db: db.create_function("needs_a_file", 0, needs_a_file)),
        Counter,
    ],
    ids=["raised", "rejected", "function", "memory"],
)
async def test_apply_that_cannot_open_a_file_has_not_failed(machine):
    async with alone(machine) as node:
        with exhausted():
            proposed = asyncio.ensure_future(node.propose("import", timeout_s=60))
            await says_why(node)
        assert (await proposed).result == 2
        assert (await node.propose("b")).result == 3


async def test_machine_that_cannot_be_rebuilt_stops_and_names_the_cause():
    class Stubs(Counter):
        def snapshot(self):
            return []

    async def run():
        async with alone(Stubs) as node:
            with exhausted(), suppress(FencepostError):
                await node.propose("import")

    with pytest.raises(FencepostError, match=r"Stubs\.apply failed: the process is out of file descriptors"):
        await run()


async def test_read_and_snapshot_wait():
    async with alone(store()) as node:
        with exhausted():
            waiting = asyncio.gather(node.read(writes, timeout_s=60), node.snapshot())
            await says_why(node)
        assert (await waiting)[0] == 1
        await recovers(node)


def test_error_still_names_a_shortage_that_has_ended_meanwhile(tmp_path):
    """A read is repeated only if the event loop, which sees the error later, can tell its cause."""
    path = tmp_path / "state.db"
    with pytest.raises(FencepostError) as raised, forbidden(), storage_errors("reading", path):
        sqlite3.connect(path)
    assert shortage.shortage_behind(raised.value).errno == errno.EMFILE


async def test_status_of_another_node_gives_the_finding():
    async with Cluster(1, machine=Counter) as cluster, cluster.client() as client:
        node = cluster.nodes["n1"]
        await node.propose("a")
        await client.status()
        with exhausted():
            taken = asyncio.ensure_future(node.snapshot())
            await says_why(node)
            status = await client.status()
        await taken
        assert [each.cause for each in findings_of_all([status])] == ["descriptors"]


async def test_node_closes_during_a_shortage_and_starts_again():
    async with Cluster(1, machine=store(), segment_bytes=1 << 16) as cluster:
        node = cluster.nodes["n1"]
        await node.propose("a")
        before = set(threading.enumerate())
        with forbidden():
            proposed = asyncio.gather(node.propose("x" * 70_000), return_exceptions=True)
            await says_why(node)
            await cluster.stop("n1", hand_over=False)
        await proposed
        assert not [each for each in before if each.name == "fencepost-log" and each.is_alive()]
        await cluster.start()
        assert await cluster.nodes["n1"].read(writes) == 2


async def test_node_with_a_source_can_be_elected_during_a_shortage(tmp_path):
    def outbox():
        made = Outbox()
        made.source("app", path=tmp_path / "app.db")
        made.handlers("mail", guarantee="keyed")
        effects.append(made.effect(resource="mail")(welcome))
        return made

    def welcome(context: EffectContext, name: str) -> None:
        sent.append(name)

    effects, sent = [], []
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.executescript(SCHEMA)
    async with Cluster(2, outbox=outbox) as cluster:
        follower = cluster.nodes["n1" if await cluster.leader() == "n2" else "n2"]
        server = follower._started.server
        await eventually_async(lambda: server.directory.level > 1 and server.directory.identity.origin)
        with forbidden():
            await cluster.transfer_leadership(follower.status.node_id)
            await eventually_async(lambda: server.sources.is_unavailable("app") or follower.status.failure)
        assert not follower.status.failure
        with closing(sqlite3.connect(tmp_path / "app.db")) as db, db:
            effects[0].enqueue(db, "ada", id="ada")
        await eventually_async(lambda: sent == ["ada"])


def fail_each_open_once(monkeypatch):
    """Let the first try fail on each path through the code by which a file is opened. Returns those paths."""
    failed = set()

    def unlucky(real):
        def call(*arguments, **named):
            stack = traceback.walk_stack(sys._getframe(1))
            path = tuple((frame.f_code.co_qualname, line) for frame, line in stack)
            is_file = arguments[0] not in (os.devnull, ":memory:") and not isinstance(arguments[0], int)
            is_of_node = any(name.startswith(("ThreadRunner.", "FileLogStore.", "RealDisk.")) for name, _ in path)
            if is_file and is_of_node and path not in failed:
                failed.add(path)
                raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
            return real(*arguments, **named)

        return call

    monkeypatch.setattr(shortage, "PAUSE_S", 0.001)
    for owner, name in ((os, "open"), (os, "listdir"), (io, "open"), (sqlite3, "connect"), (Connection, "__init__")):
        monkeypatch.setattr(owner, name, unlucky(getattr(owner, name)))
    return failed


async def test_any_open_may_fail_while_a_member_is_added_and_files_are_rewritten(monkeypatch, caplog):
    async with Cluster(1, machine=store(), segment_bytes=1 << 16, retained_entries=1) as cluster:
        first, address = cluster.nodes["n1"], await cluster.start_new("n2")
        with monkeypatch.context() as patches:
            failed = fail_each_open_once(patches)
            for letter in "abcd":
                await first.propose(letter * LARGE)
                await first.snapshot()
            await first.add_member("n2", address)
            async with cluster.client() as client:
                await client.call("machine.shrink", {})
            for node in cluster.nodes.values():
                host = node._started.server.staging.host
                await eventually_async(lambda host=host: host.rewrite and host.rewrite.state in ("done", "failed"))
                assert host.rewrite.state == "done"
            assert (await cluster.nodes["n2"].propose("e")).result == 5
            assert await cluster.nodes["n2"].read(writes) == 5
        assert {"roll", "FileInbox.seal", "FileInbox.install", "_vacuum"} <= {name for at in failed for name, _ in at}
        errors = {each.getMessage().split()[0] for each in caplog.records if each.levelname == "ERROR"}
        assert errors <= {"descriptors_exhausted", "needs_attention", "applying_stalled"}


def test_file_that_sqlite_has_opened_only_for_reading_fails_while_the_open_can_be_repeated(tmp_path, monkeypatch):
    with opened(tmp_path / "a.db") as machine:
        batch(machine, add(1))
    modes, real = ["ro"], Connection.__init__

    def unlucky(db, path, mode, **options):
        real(db, path, modes.pop() if modes and mode == "rw" else mode, **options)

    monkeypatch.setattr(Connection, "__init__", unlucky)
    with pytest.raises(FencepostError, match="READONLY"), opened(tmp_path / "a.db"):
        pass
