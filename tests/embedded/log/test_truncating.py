"""Records stay until a call or a limit truncates them."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from fencepost import LogInfo, NotFound, ProposalRejected, RecordsTruncated, StorageError
from fencepost.embedded.log import tables
from fencepost.raft.core import id_index

from ...machines.disk.support import pass_time, simulated
from .support import both, data_of, logs, outcomes, used_from

pytestmark = pytest.mark.slow


@simulated
async def test_compaction_removes_no_record_and_a_new_member_gets_them_all():
    async with used_from("node", snapshot_entries=5, retained_entries=1) as (cluster, log):
        for n in range(30):
            await log.append(b"%d" % n, id=f"id-{n}")
        node = cluster.nodes[cluster.own]
        assert await outcomes(anext(node.entries(1))) == [NotFound]
        await node.add_member("n4", await cluster.start_new("n4"))
        assert await data_of(cluster.machines["n4"]) == [b"%d" % n for n in range(30)]
        assert await cluster.machines["n4"].append(b"0", id="id-0") == 1


@both
@simulated
async def test_a_truncated_record_is_an_error_that_names_the_first_that_is_left(place):
    async with used_from(place) as (_, log):
        await log.append(b"a", b"b", b"cc")
        await log.append(b"d")
        assert [await log.truncate(before=before) for before in (0, 1, 3, 2)] == [1, 1, 3, 3]
        for call in (log.read(2), anext(log.follow(1))):
            with pytest.raises(RecordsTruncated, match="the first offset that is left is 3") as raised:
                await call
            assert raised.value.first == 3
        assert (await data_of(log), await log.info()) == ([b"cc", b"d"], LogInfo(3, 4, 3, {}))
        assert await outcomes(log.truncate(before=6)) == [ProposalRejected]
        assert await log.truncate(before=5) == 5
        assert (await data_of(log), await log.info()) == ([], LogInfo(5, 4, 0, {}))
        assert await log.append(b"e", expected=4) == 5


@pytest.mark.parametrize(("size", "count", "steps"), [(1, 5000, 3), (900_000, 11, 2)])
@simulated
async def test_a_long_truncation_goes_in_steps(size, count, steps):
    async with used_from("node", 1) as (cluster, log):
        await asyncio.gather(*(log.append(bytes(size)) for _ in range(count)))
        before = (applier := cluster.nodes["n1"]._machine).applied
        assert await log.truncate(before=count) == count
        assert (applier.applied - before, await log.info()) == (steps, LogInfo(count, count, size, {}))


@simulated
async def test_truncated_data_leaves_the_file_although_it_shared_a_row(tmp_path):
    async with used_from("node", 1, folder=tmp_path) as (_, log):
        await log.append(b"secret", b"public")
        await log.truncate(before=2)
    stored = (tmp_path / "n1.state").read_bytes()
    assert (b"secret" in stored, b"public" in stored) == (False, True)


@simulated
async def test_an_id_is_forgotten_once_it_is_truncated_and_not_among_the_newest(monkeypatch):
    monkeypatch.setattr(tables, "IDS_KEPT", 3000)
    monkeypatch.setattr(id_index, "RECENT_MIN", 16)
    async with used_from("node", 1) as (_, log):

        async def remembered():
            found = await outcomes(*(log.append(b"x", id=str(n), expected=0) for n in range(5000)))
            return [each for each in found if isinstance(each, int)]

        for start in range(0, 5000, 100):
            await asyncio.gather(*(log.append(b"x", id=str(n)) for n in range(start, start + 100)))
        await log.truncate(before=251)
        assert await remembered() == list(range(201, 5001))  # The ids of one proposal go together.
        await log.truncate(before=5001)
        assert await remembered() == list(range(2001, 5001))


@simulated
async def test_an_idle_log_loses_records_at_their_age_under_any_leader():
    async with logs(log={"max_age": timedelta(seconds=20)}) as cluster, cluster.client() as client:
        log = client.log()
        await log.append(b"a", b"b")
        await pass_time(10)
        await log.append(b"c")
        await pass_time(9)
        assert await data_of(log) == [b"a", b"b", b"c"]
        await pass_time(3)
        assert await data_of(log) == [b"c"]
        await cluster.stop(await cluster.leader())
        await pass_time(10)
        assert await log.info() == LogInfo(4, 3, 0, {})
        applier = cluster.nodes[await cluster.leader()]._machine
        before = applier.applied
        await pass_time(10)
        assert applier.applied == before


@simulated
async def test_a_log_keeps_the_newest_records_that_fit_its_size():
    async with used_from("node", log={"max_bytes": 1000}) as (_, log):
        await log.append(*[bytes(10)] * 5000)
        await pass_time(2)
        assert await log.info() == LogInfo(4901, 5000, 1000, {})


@simulated
async def test_a_row_that_was_deleted_by_hand_is_an_error_and_not_a_gap(tmp_path):
    async with used_from("node", 1, folder=tmp_path) as (_, log):
        for data in (b"a", b"b", b"c"):
            await log.append(data)
        with closing(sqlite3.connect(tmp_path / "n1.state")) as db, db:
            db.execute("DELETE FROM chunks WHERE last_offset = 2")
        with pytest.raises(StorageError, match="record 2 is missing"):
            await log.read()
