"""A log answers without votes, and its nodes still find damage and edits, and repair themselves."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from fencepost import OffsetConflict
from fencepost.machines.hosts.disk.host import DiskHost
from fencepost.machines.verdicts import checker

from ...machines.disk.support import pass_time, simulated
from .support import logs, outcomes

pytestmark = pytest.mark.slow


async def fill(log):
    await asyncio.gather(*(log.append(b"x", stream="a", id=str(n)) for n in range(1000)))
    await pass_time(10)  # The first scan ends.


async def is_whole(cluster, last):
    """Whether every node serves the stream, and recognises the ids."""
    await pass_time(30)
    for name, log in cluster.machines.items():
        await cluster.transfer_leadership(name)
        assert [(each.offset, each.version) for each in await log.read(stream="a")] == [
            (n, n) for n in range(1, last + 1)
        ]
        assert await asyncio.gather(*(log.append(b"x", stream="a", id=str(n)) for n in range(1000))) == [
            *range(1, 1001)
        ]
    return True


def edit(cluster, name, sql):
    with closing(sqlite3.connect(cluster.folder / f"{name}.state")) as db, db:
        db.execute(sql)


@simulated
async def test_appends_are_answered_while_the_followers_machines_hang_but_only_so_many(monkeypatch):
    monkeypatch.setattr(checker, "AHEAD_MARKS_MAX", 20)
    async with logs() as cluster:
        await fill(log := cluster.machines[leader := await cluster.leader()])
        own, apply, held = cluster.nodes[leader]._host, DiskHost.apply, []
        monkeypatch.setattr(DiskHost, "apply", lambda *call: apply(*call) if call[0] is own else held.append(call))
        async with asyncio.timeout(0.3):
            for n in range(1001, 1020):
                assert await log.append(b"x", stream="a") == n
        later = [asyncio.ensure_future(log.append(b"x", stream="a"))]
        for _ in range(3):
            await pass_time(0.02)
            later.append(asyncio.ensure_future(log.append(b"x", stream="a")))
        await pass_time(0.05)
        assert not later[-1].done()
        monkeypatch.setattr(DiskHost, "apply", apply)
        for each in held:
            apply(*each)
        assert await asyncio.gather(*later) == [1020, 1021, 1022, 1023]


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize(
    "sql", ["UPDATE head SET last_offset = 5000", *(f"DELETE FROM {each}" for each in ("appends", "shards", "links"))]
)
@simulated
async def test_an_edited_node_tells_no_caller_a_wrong_result_and_takes_a_copy(role, sql):
    async with logs() as cluster, cluster.client() as client:
        await fill(log := client.log())
        edit(cluster, await getattr(cluster, role)(), sql)
        calls = log.append(b"x", stream="a", id="7"), *(log.append(b"x", stream="a", expected=1000) for _ in range(2))
        assert await outcomes(*calls) == [8, 1001, OffsetConflict]
        assert await is_whole(cluster, 1001)


@pytest.mark.parametrize("role", ["leader", "follower"])
@simulated
async def test_a_node_whose_memory_is_wrong_is_outvoted_afterwards_and_takes_a_copy(role, caplog):
    async with logs() as cluster, cluster.client() as client:
        await fill(log := client.log())
        cluster.machines[await getattr(cluster, role)()]._machine.state.tips._memory[0].clear()
        assert await log.append(b"x", stream="a") == 1001
        await pass_time(1)
        assert "state_differs" in caplog.text
        assert await is_whole(cluster, 1001)


@pytest.mark.parametrize(
    ("sql", "said"),
    [
        ("UPDATE links SET links = substr(links, 2)", "a row of an index does not match"),
        ("UPDATE shards SET volume = zeroblob(length(volume))", "a volume of the index of ids does not match"),
        ("DELETE FROM progress", "state_damaged"),
    ],
)
@simulated
async def test_a_node_that_starts_on_a_damaged_index_takes_a_copy(sql, said, caplog):
    async with logs() as cluster, cluster.client() as client:
        await fill(client.log())
        await cluster.stop(name := await cluster.follower())
        edit(cluster, name, sql)
        (cluster.folder / f"{name}.state-sums").unlink()  # A start verifies only the first pages of a large file.
        await cluster.start(name)
        assert said in caplog.text
        assert await is_whole(cluster, 1000)
