"""Followers and cursors, across failovers, copies and restores."""

import asyncio
from contextlib import aclosing

import pytest

from fencepost import (
    CommandInvalid,
    LogInfo,
    LogRewound,
    NoEndpoint,
    NoLeader,
    NotFound,
    ProposalRejected,
    RecordsTruncated,
    TooManyFollowers,
    TransportError,
)
from fencepost.api.handlers import records as handlers
from fencepost.api.records import ReadRecords
from fencepost.base.errors import Busy
from fencepost.embedded.log import service, tables
from fencepost.raft.node.loop import RaftLoop

from ...machines.disk.support import pass_time, simulated
from .support import both, logs, outcomes, restore, take, used_from

pytestmark = pytest.mark.slow


@both
@simulated
async def test_a_follower_gets_a_new_record_at_once_however_long_it_has_waited(place):
    async with used_from(place) as (cluster, log), aclosing(log.follow(1, timeout_s=2)) as records:
        now = asyncio.get_running_loop().time
        for offset, idle_s in enumerate((0, 0.5, 16), 1):
            coming = asyncio.ensure_future(anext(records))
            await pass_time(idle_s)
            await cluster.machines[await cluster.leader()].append(b"x")
            appended = now()
            assert (await coming).offset == offset
            assert now() - appended < 0.1


@both
@simulated
async def test_a_follower_waits_through_an_outage_and_a_copy(place):
    async with used_from(place, retained_entries=1, snapshot_entries=10) as (cluster, log):
        await log.append(b"1")
        records = log.follow(timeout_s=1)
        await anext(records)
        coming = asyncio.ensure_future(take(records, 50))
        cluster.partition("n1", "n2", "n3")
        await pass_time(12)
        cluster.partition(cluster.own)
        for n in range(2, 52):
            await cluster.machines[await cluster.leader()].append(b"%d" % n)
        behind = cluster.nodes[cluster.own].status.applied_index
        assert cluster.nodes[await cluster.leader()]._started.server.raft.log.first_index > behind + 1
        cluster.heal()
        assert [(each.offset, each.data) for each in await coming] == [(n, b"%d" % n) for n in range(2, 52)]


@simulated
async def test_a_client_follows_through_a_restart_of_all_nodes_but_must_reach_them_first():
    async with used_from("client") as (cluster, log):
        await log.append(b"a")
        await anext(records := log.follow())
        coming = asyncio.ensure_future(anext(records))
        await cluster.stop(*cluster.names, hand_over=False)
        assert await outcomes(anext(log.follow())) == [NoEndpoint]
        await cluster.start()
        await log.append(b"b")
        assert (await coming).data == b"b"


@simulated
async def test_a_client_leaves_a_leader_that_is_cut_off_from_its_peers():
    async with used_from("client") as (cluster, log):
        coming, now = asyncio.ensure_future(anext(log.follow())), asyncio.get_running_loop().time
        await pass_time(1)
        cluster.partition(await cluster.leader())
        await cluster.machines[await cluster.leader()].append(b"a")
        appended = now()
        assert ((await coming).data, now() - appended < 1) == (b"a", True)


@pytest.mark.parametrize("ending", ["closed", "removed"])
@simulated
async def test_following_ends_with_its_node(ending):
    async with used_from("node") as (cluster, log):

        async def consume():
            return [record.data async for record in log.follow()]

        consumer = asyncio.create_task(consume())
        await log.append(b"a")
        await pass_time(1)
        await (
            cluster.stop(cluster.own) if ending == "closed" else cluster.nodes[cluster.own].remove_member(cluster.own)
        )
        assert await consumer == [b"a"]
        assert await outcomes(log.append(b"b")) == [TransportError]


@simulated
async def test_a_client_can_give_up_early_on_a_cluster_that_it_cannot_reach():
    async with logs(1) as cluster, cluster.client(unreachable_after_s=1) as client:
        await cluster.stop("n1")
        now = asyncio.get_running_loop().time
        began = now()
        assert await outcomes(client.log().append(b"a"), client.log().read()) == [NoEndpoint] * 2
        assert 1 <= now() - began < 5


@simulated
async def test_closing_a_client_ends_its_follower_with_an_error():
    async with logs(1) as cluster:
        async with cluster.client() as client:
            coming = asyncio.ensure_future(anext(client.log().follow()))
            await pass_time(1)
        assert await outcomes(coming) == [TransportError]


@both
@simulated
async def test_a_consumer_resumes_after_its_cursor_on_any_node(place):
    async with used_from(place) as (cluster, log):
        await log.append(b"a", b"b", b"c")
        first, second = await take(log.follow(cursor="billing"), 2)
        assert [await log.save_cursor("billing", each) for each in (second, first, 0)] == [2, 2, 2]
        for each in cluster.machines.values():
            assert (await anext(each.follow(cursor="billing"))).data == b"c"
        assert await log.save_cursor("billing", 0, rewind=True) == 0
        assert await outcomes(log.save_cursor("billing", 4), anext(log.follow(5))) == [LogRewound] * 2
        await log.truncate(before=2)
        assert await outcomes(anext(log.follow(cursor="billing"))) == [RecordsTruncated]
        for _ in range(2):
            await log.delete_cursor("billing")
        assert ((await log.info()).cursors, (await anext(log.follow(cursor="billing"))).data) == ({}, b"b")


@simulated
async def test_cursors_are_limited(monkeypatch):
    monkeypatch.setattr(tables, "CURSORS_MAX", 2)
    async with used_from("client", 1) as (_, log):
        assert await outcomes(*(log.save_cursor(name, 0) for name in "ab")) == [0, 0]
        assert await outcomes(log.save_cursor("c", 0), log.save_cursor("a", 0)) == [ProposalRejected, 0]
        await log.delete_cursor("b")
        assert await log.save_cursor("c", 0) == 0


@simulated
async def test_a_node_bounds_the_calls_that_wait_and_a_client_retries_them(monkeypatch):
    monkeypatch.setattr(handlers, "CALLS_MAX", 2)
    async with logs(1) as cluster, cluster.client() as client:
        await client.log().info()
        ended = await outcomes(*(client.ask(ReadRecords(1)) for _ in range(3)), *map(client.log().append, [b"a"]))
        assert (ended.count(Busy), ended[-1]) == (1, 1)
        assert len(await asyncio.gather(*(client.log().read() for _ in range(9)))) == 9


@simulated
async def test_a_follower_beyond_the_limit_is_refused_at_once_and_other_calls_go_on(monkeypatch):
    monkeypatch.setattr(handlers, "CALLS_MAX", 2)
    monkeypatch.setattr(handlers, "FOLLOWERS_MAX", 2)
    async with used_from("client", 1) as (_, log):
        await log.append(b"a")
        followers = [asyncio.ensure_future(anext(log.follow(2))) for _ in range(3)]
        await pass_time(1)
        [refused] = [each for each in followers if each.done()]
        assert "2 followers" in refused.exception().message
        async with asyncio.timeout(1):
            assert await outcomes(anext(log.follow(1)), log.append(b"b")) == [TooManyFollowers, 2]
        assert [(await each).data for each in followers if each is not refused] == [b"b"] * 2
        assert (await anext(log.follow(1))).data == b"a"


@simulated
async def test_a_follower_whose_place_is_taken_after_a_failover_goes_on_and_gets_it_back(monkeypatch):
    monkeypatch.setattr(handlers, "FOLLOWERS_MAX", 1)
    async with used_from("client") as (cluster, log):
        now, coming = asyncio.get_running_loop().time, asyncio.ensure_future(anext(records := log.follow()))
        await pass_time(1)
        await log.append(b"a")
        await coming
        await cluster.stop(await cluster.leader())
        other = asyncio.ensure_future(anext(log.follow(stream="quiet")))
        await pass_time(3)
        coming = asyncio.ensure_future(take(records, 5000))
        await pass_time(3)
        await log.append(*[b"b"] * 5000)
        async with asyncio.timeout(2):
            await coming
        other.cancel()
        coming = asyncio.ensure_future(anext(records))
        await pass_time(7)
        assert await outcomes(anext(log.follow())) == [TooManyFollowers]
        await log.append(b"c")
        appended = now()
        assert ((await coming).data, now() - appended < 0.1) == (b"c", True)


@pytest.mark.parametrize(("new_records", "truncates"), [(0, False), (5, False), (2, True)])
async def test_after_a_restore_only_those_who_passed_a_lost_record_are_stopped(tmp_path, new_records, truncates):
    async with used_from("client", 1) as (cluster, log):
        await log.append(b"1", b"2")
        await log.save_cursor("billing", 1)
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await anext(unharmed := log.follow(2))
        await log.append(b"lost 3", b"lost 4")
        *_, kept, _, lost = await take(ahead := log.follow(), 4)
        await restore(cluster, tmp_path / "backup")
        for n in range(new_records):
            await log.append(b"new %d" % (n + 3))
        assert await log.confirm_cursor("billing") == 1
        assert (await anext(log.follow(cursor="billing"))).data == b"2"
        if new_records:
            assert [(await anext(each)).data for each in (unharmed, log.follow(3, previous_ns=kept.time_ns))] == [
                b"new 3"
            ] * 2
        if truncates:
            await log.truncate(before=min(5, 3 + new_records))
        resumed = log.follow(5, previous_ns=lost.time_ns)
        assert await outcomes(anext(ahead), anext(resumed), log.save_cursor("billing", lost)) == [LogRewound] * 3
        assert (await log.info()).cursors == {"billing": 1}


async def test_a_restored_cursor_serves_nobody_until_it_is_confirmed_and_no_key_comes_again(tmp_path, monkeypatch):
    # The clock stands still, as the cluster's time does after a clock was ahead. So times alone would repeat keys.
    monkeypatch.setattr(RaftLoop, "cluster_time_ns", lambda self: 10**18)
    async with used_from("client", 1) as (cluster, log):
        await log.append(b"kept", stream="s")
        await log.save_cursor("billing", 1)
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await log.append(b"lost", stream="s")
        lost, kept = await anext(log.follow(cursor="billing")), await anext(log.follow(cursor="later"))
        await restore(cluster, tmp_path / "backup")
        await (own := cluster.machines["n1"]).append(b"new", stream="s")
        uses = [anext(own.follow(cursor="billing", stream=each)) for each in (None, "s")]
        uses += [own.save_cursor("billing", each, rewind=rewind) for each in (2, kept) for rewind in (False, True)]
        assert await outcomes(*uses, log.save_cursor("later", 2)) == [LogRewound] * 7
        await cluster.restart("n1")
        assert await log.info() == LogInfo(1, 2, 7, {"billing": 1}, ["billing"])
        assert await outcomes(*map(cluster.machines["n1"].confirm_cursor, ["billing"] * 2 + ["no"])) == [1, 1, NotFound]
        # Someone else has confirmed the cursor, and this consumer's offset still stands for the lost record.
        assert await outcomes(log.save_cursor("billing", lost.offset)) == [LogRewound]
        new = await anext(log.follow(cursor="billing"))
        assert (new.data, new.version, await log.save_cursor("billing", new.offset)) == (b"new", 2, 2)
        assert (await log.info()).restored_cursors == []
        await restore(cluster, tmp_path / "backup")
        await log.append(b"newer")
        first, newer = await log.read()
        assert (first, len({lost.key, new.key, newer.key})) == (kept, 3)


@simulated
async def test_followers_that_wait_for_a_quorum_do_not_hold_up_other_reads():
    async with used_from("node") as (cluster, log):
        await log.append(b"a")
        followers = [asyncio.ensure_future(anext(log.follow(2))) for _ in range(service.PAGES_AT_ONCE + 8)]
        await pass_time(1)
        await cluster.stop(*(name for name in cluster.names if name != cluster.own))
        await pass_time(10)
        async with asyncio.timeout(3):
            assert [each.data for each in await log.read(consistency="stale", timeout_s=1)] == [b"a"]
            assert await outcomes(log.read(timeout_s=1)) == [NoLeader]
        for each in followers:
            each.cancel()


@pytest.mark.parametrize(("records", "sent"), [([b"a", b"b"], 2), ([bytes(5000)], 0), ([b""] * 1000, 92)])
@simulated
async def test_a_follower_that_has_waited_is_sent_little_and_asks_for_the_rest(records, sent):
    async with used_from("client", 1) as (cluster, log), cluster.client() as client:
        page = asyncio.ensure_future(client.ask(ReadRecords(1, wait_s=5)))
        following = asyncio.ensure_future(take(log.follow(1), len(records)))
        await pass_time(2)
        await log.append(*records)
        assert len((await page).records) == sent
        assert [each.data for each in await following] == records


@simulated
async def test_a_truncation_between_the_two_steps_of_a_read_is_reported_as_one(monkeypatch):
    async def truncate_first(self, *arguments):
        await log.truncate(before=2)
        return await read(self, *arguments)

    async with used_from("node", 1) as (_, log):
        await log.append(b"a", b"b")
        await log.save_cursor("c", 0)
        read = service.LogService._records_of
        monkeypatch.setattr(service.LogService, "_records_of", truncate_first)
        with pytest.raises(RecordsTruncated) as raised:
            await anext(log.follow(cursor="c"))
        assert raised.value.next_step.endswith("save_cursor('c', 1)")
        await log.save_cursor("c", 1)
        assert (await anext(log.follow(cursor="c"))).data == b"b"
        assert await outcomes(anext(log.follow(2, previous_ns=None))) == [CommandInvalid]
