"""A follower that saves its cursor in the background."""

import asyncio
import gc
import time
from contextlib import aclosing

import pytest

from fencepost import (
    CommandInvalid,
    Credentials,
    LogRewound,
    PermissionDenied,
    ProposalRejected,
    SyncClient,
    TransportError,
)
from fencepost.api.credentials import CreateToken
from fencepost.api.records import SaveCursor
from fencepost.base.principal import make_token, token_hash

from ...machines.disk.support import pass_time, simulated
from .support import both, logs, outcomes, restore, take, used_from

pytestmark = pytest.mark.slow


async def saved(cluster):
    return (await cluster.machines[await cluster.leader()].info()).cursors.get("c")


def savers():
    return [task for task in asyncio.all_tasks() if task.get_name() == "fencepost-cursor"]


def noted_saves(log):
    """The saves that the log sends from now on, and how many were under way as each began."""
    saves, under_way, ask = [], [], log._sender.try_once

    async def noting(request, timeout_s):
        if not isinstance(request, SaveCursor):
            return await ask(request, timeout_s)
        saves.append((request, len(under_way)))
        under_way.append(request)
        try:
            return await ask(request, timeout_s)
        finally:
            under_way.pop()

    log._sender.try_once = noting
    return saves


@both
@simulated
async def test_a_record_is_saved_once_the_next_is_asked_for_and_only_with_save(place):
    async with used_from(place) as (cluster, log), aclosing(log.follow(cursor="c", save=True)) as records:
        await log.append(b"a", b"b", b"c")
        await take(log.follow(cursor="c"), 3)
        for finished in (None, 1, 2):
            await anext(records)
            await pass_time(1)
            assert await saved(cluster) == finished
        coming = asyncio.ensure_future(anext(records))
        await pass_time(1)
        assert (await saved(cluster), savers()) == (3, [])
        await log.append(b"d")
        await coming
        assert await outcomes(anext(log.follow(save=True))) == [CommandInvalid]


@both
@pytest.mark.parametrize("ending", ["break", "raise", "cancel"])
@simulated
async def test_leaving_the_loop_and_closing_at_once_saves_all_but_the_unfinished_record(place, ending):
    async def consume():
        try:
            async for record in log.follow(cursor="c", save=True):
                if record.offset < 5:
                    continue
                if ending == "break":
                    break
                if ending == "raise":
                    raise KeyError
                asyncio.current_task().cancel()
                await asyncio.Event().wait()
        finally:
            await (client if place == "client" else cluster.nodes[own]).close()

    async with logs() as cluster, cluster.client() as client:
        own = await cluster.follower()
        log = client.log() if place == "client" else cluster.machines[own]
        await log.append(*[b"x"] * 9)
        await outcomes(consume())
        assert (await saved(cluster), savers()) == (4, [])


@both
@simulated
async def test_a_waiting_follower_ends_with_its_node_or_client_as_one_that_does_not_save(place):
    async def consume():
        return [record.data async for record in log.follow(cursor="c", save=True)]

    async with logs() as cluster, cluster.client() as client:
        own = await cluster.follower()
        log = client.log() if place == "client" else cluster.machines[own]
        consumer = asyncio.create_task(consume())
        await log.append(b"a")
        await pass_time(1)
        await (client if place == "client" else cluster.nodes[own]).close()
        assert await outcomes(consumer) == [TransportError if place == "client" else [b"a"]]


@both
@simulated
async def test_saves_are_few_and_one_at_a_time_and_ride_out_an_outage(place):
    async def consume():
        async for _ in log.follow(cursor="c", save=True):
            await pass_time(0.01)

    async with used_from(place) as (cluster, log):
        await log.append(*[b"x"] * 300)
        saves, consumer = noted_saves(log), asyncio.create_task(consume())
        await pass_time(1)
        assert 5 <= len(saves) <= 11
        cluster.partition("n1", "n2", "n3")
        await pass_time(40)
        cluster.heal()
        await pass_time(10)
        assert (await saved(cluster), consumer.done(), {others for _, others in saves}) == (300, False, {0})
        consumer.cancel()


@simulated
async def test_the_last_save_is_given_up_in_an_outage():
    async with used_from("client") as (cluster, log):
        await log.append(b"a", b"b")
        await anext(records := log.follow(cursor="c", save=True))
        cluster.partition("n1", "n2", "n3")
        await anext(records)
        async with asyncio.timeout(3):
            await records.aclose()
        assert (savers(), log._sender.savers) == ([], {})


async def test_a_missing_right_is_raised_although_the_log_is_idle():
    token = make_token("caller", bytes(32))
    async with (
        logs(1) as cluster,
        cluster.client() as admin,
        cluster.client(credentials=Credentials(token=token)) as client,
    ):
        await admin.log().append(b"a")
        await admin.ask(CreateToken("caller", token_hash(token), ["read"]))
        async with asyncio.timeout(3):
            assert await outcomes(take(client.log().follow(cursor="c", save=True), 2)) == [PermissionDenied]


async def test_a_restore_stops_a_consumer_in_the_middle_of_its_page(tmp_path):
    async with used_from("client", 1) as (cluster, log):
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await log.append(*[b"lost"] * 9)
        await anext(records := log.follow(cursor="c", save=True))
        await restore(cluster, tmp_path / "backup")
        await log.append(*[b"new"] * 9)
        await anext(records)
        await asyncio.sleep(0)
        await asyncio.wait(savers())
        assert (await outcomes(anext(records)), await saved(cluster)) == ([LogRewound], None)


@pytest.mark.parametrize("place", ["client", "follower"])
@simulated
async def test_the_cursor_of_one_stream_lets_no_other_consumer_skip_its_records(place):
    async with used_from(place) as (_, log):
        await log.append(b"t1", b"t2", b"s1", b"s2", b"t3", stream=["t", "t", "s", "s", "t"])
        early = log.follow(stream="t", cursor="c", save=True)
        await anext(early)
        async with aclosing(log.follow(stream="s", cursor="c", save=True)) as records:
            await take(records, 2)
        others = [anext(log.follow(stream=each, cursor="c")) for each in ("t", None)]
        assert await outcomes(*others, take(early, 3)) == [CommandInvalid, CommandInvalid, ProposalRejected]
        assert (await anext(log.follow(stream="s", cursor="c"))).data == b"s2"


@simulated
async def test_a_look_at_one_stream_leaves_the_cursor_to_the_consumer_of_the_whole_log():
    async with used_from("client", 1) as (_, log):
        await log.append(b"a", b"b", stream=["s", "t"])
        first = await anext(log.follow(cursor="c"))
        assert await anext(log.follow(stream="s", cursor="c")) == first
        await log.save_cursor("c", first)
        assert (await anext(log.follow(cursor="c"))).data == b"b"


@simulated
async def test_the_cursor_of_one_stream_is_saved_with_its_name():
    async with used_from("client", 1) as (_, log):
        await log.append(b"a", b"b", b"c", stream=["s", "t", "s"])
        saves = noted_saves(log)
        async with aclosing(log.follow(stream="s", cursor="c", save=True)) as records:
            await take(records, 2)
        await log.save_cursor("d", (await anext(log.follow(stream="t", cursor="d"))).offset)
        await log.save_cursor("d", (await log.read(3))[0])
        assert [(each.name, each.offset, each.stream) for each, _ in saves] == [
            ("c", 1, "s"),
            ("d", 2, "t"),
            ("d", 3, ""),
        ]


async def test_a_body_that_never_awaits_does_not_hold_up_the_saves():
    async with used_from("client", 1) as (_, log), aclosing(log.follow(cursor="c", save=True)) as records:
        await log.append(*[b"x"] * 1000)
        saves = noted_saves(log)
        async for record in records:
            assert record.offset < 500
            if saves:
                break
            until = time.monotonic() + 0.005
            while time.monotonic() < until:
                pass


async def test_a_blocking_consumer_is_saved_while_its_body_runs_and_when_it_breaks():
    def use(endpoints):
        with SyncClient(endpoints) as client:
            log = client.log()
            log.append(*[b"x"] * 9)
            for record in log.follow(cursor="c", save=True):
                deadline = time.monotonic() + 5
                while record.offset == 4 and log.info().cursors.get("c") != 3:
                    assert time.monotonic() < deadline
                if record.offset == 6:
                    break
            assert log.info().cursors == {"c": 5}
            records = log.follow(cursor="c", save=True)
            assert [next(records).offset for _ in range(3)] == [6, 7, 8]
        with pytest.raises(TransportError):
            next(records)

    async with logs(1) as cluster:
        await asyncio.to_thread(use, cluster.endpoints)
        assert await saved(cluster) == 7


async def test_a_blocking_follower_may_be_collected_on_the_thread_of_its_client():
    async def collect():
        gc.collect()

    def use(endpoints):
        with SyncClient(endpoints) as client:
            client.log().append(b"a", b"b")
            cycle = [client.log().follow(cursor="c", save=True)]
            cycle += [cycle, next(cycle[0]), next(cycle[0])]
            del cycle
            client._start(collect()).result(5)

    async with logs(1) as cluster:
        await asyncio.to_thread(use, cluster.endpoints)
        assert await saved(cluster) == 1
