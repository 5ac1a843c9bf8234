"""Streams: their versions and expectations, and the ways to read them."""

import asyncio
import enum
from datetime import UTC, datetime, timedelta

import pytest

from fencepost import (
    CommandInvalid,
    OffsetConflict,
    OperationIdReused,
    OutcomeUnknown,
    RecordsTruncated,
    SyncClient,
)
from fencepost.api.records import Append, Appended, AppendRecords, AppendResults, AppendStatus
from fencepost.client.log.client import LogClient
from fencepost.client.log.sending import Sender
from fencepost.embedded.log import streams

from ...machines.disk.support import pass_time, simulated
from .support import both, data_of, logs, outcomes, take, used_from

pytestmark = pytest.mark.slow


def places(records):
    return [(each.offset, each.stream, each.version) for each in records]


@both
@simulated
async def test_each_stream_counts_its_own_versions_and_offsets_stay_global(place):
    async with used_from(place) as (_, log):
        assert await log.append(b"a1", b"a2", stream="a", expected=0) == 2
        assert [await log.append(b"-"), await log.append(b"b1", stream="b", expected=0)] == [3, 4]
        assert await log.append(b"a3", stream=enum.StrEnum("Name", "a").a, expected=2) == 5
        with pytest.raises(OffsetConflict, match="stream 'a' is 3, and not 0") as conflict:
            await log.append(b"late", stream="a", expected=0)
        assert (conflict.value.stream, conflict.value.last) == ("a", 3)
        everything = await log.read()
        assert places(everything) == [(1, "a", 1), (2, "a", 2), (3, None, 0), (4, "b", 1), (5, "a", 3)]
        assert await log.read(stream="a") == [each for each in everything if each.stream == "a"]
        assert ([await log.version(name) for name in "abc"], await log.read(stream="c")) == ([3, 1, 0], [])
        assert len({each.key for each in everything}) == 5


@simulated
async def test_one_writer_wins_each_version_and_other_streams_cause_no_conflict():
    async with logs() as cluster:
        writers = [(log, f"account-{n}") for log in cluster.machines.values() for n in range(12)]
        for version in range(3):
            ended = await outcomes(*(log.append(b"x", stream=name, expected=version) for log, name in writers))
            winners = [name for (_, name), each in zip(writers, ended, strict=True) if each is not OffsetConflict]
            assert sorted(winners) == sorted({name for _, name in writers})


@both
@simulated
async def test_an_append_to_several_streams_is_all_or_nothing_and_repeats_under_its_id(place):
    async with used_from(place) as (_, log):
        await log.append(b"opened", stream="b")
        move = {"stream": ["a", "b", "a"], "id": "move"}
        for expected in ({"a": 0, "b": 0}, {"a": 1, "b": 1}, {"other": 1}):
            assert await outcomes(log.append(b"1", b"2", b"3", expected=expected, **move)) == [OffsetConflict]
        assert [await log.version("a"), (await log.info()).last] == [0, 1]
        for _ in range(2):
            assert await log.append(b"1", b"2", b"3", expected={"a": 0, "b": 1, "other": 0}, **move) == 4
        assert places(await log.read(2)) == [(2, "a", 1), (3, "b", 2), (4, "a", 2)]
        assert await outcomes(log.append(b"1", b"2", b"3", stream="a", id="move")) == [OperationIdReused]


@simulated
async def test_mistakes_with_streams_are_refused_before_anything_is_appended():
    async with used_from("client", 1) as (cluster, log), cluster.client() as client:
        wrong = [{"stream": each} for each in ("", 7, b"a", "a\0", "a" * 257, [], ["a", "b"], [None], {"a"})]
        wrong += [{"stream": "a", "expected": each} for each in (-1, True, "1", {"a": None}, {"": 0})]
        wrong += [{"stream": ["a"], "expected": 0}, {"expected": {f"{n:0250}": 0 for n in range(5000)}}]
        calls = [log.append(b"x", **each) for each in wrong]
        calls += [log.read(stream=""), log.read(5, end=2, backwards=True), log.read(end=-1), log.version("")]
        calls += [log.read(since=each) for each in (datetime(2027, 1, 1), timedelta(hours=1), 5)]
        calls += [client.ask(AppendRecords([Append("id", [b"x"], {}, ["a", "b"])]), leader=True)]
        assert await outcomes(*calls) == [CommandInvalid] * len(calls)
        assert await log.append(bytes(1_000_000), stream="a" * 256, expected=0, id="i" * 256) == 1


@both
@simulated
async def test_ranges_count_versions_in_a_stream_and_offsets_without_one(place):
    async with used_from(place, 1) as (_, log):
        for _ in range(3):
            await log.append(*[bytes(300)] * 2000, stream=["a", "b"] * 1000)
            await pass_time(5)
        everything = await log.read()
        for stream, records in ((None, everything), ("b", everything[1::2])):
            for start, end, limit in ((None, None, None), (31, 2050, None), (33, None, 1), (None, 64, 40), (9, 8, 5)):
                wanted = records[(start or 1) - 1 : end]
                assert await log.read(start, limit, stream=stream, end=end) == wanted[:limit]
                assert await log.read(start, limit, stream=stream, end=end, backwards=True) == wanted[::-1][:limit]
            for since in (datetime(1960, 1, 1, tzinfo=UTC), everything[2000].time, datetime.max.replace(tzinfo=UTC)):
                wanted = [each for each in records if each.time >= since]
                assert await log.read(stream=stream, since=since) == wanted
                assert await log.read(stream=stream, since=since, backwards=True) == wanted[::-1]


@simulated
async def test_a_read_of_a_stream_follows_few_links_however_long_the_stream_is(monkeypatch):
    followed, previous_of = [], streams.Stream._previous_of
    monkeypatch.setattr(streams.Stream, "_previous_of", lambda self, at: followed.append(at) or previous_of(self, at))
    async with used_from("node", 1) as (_, log):
        for _ in range(4):
            await log.append(*[b"x"] * 5000, stream="long")
            await pass_time(1)
        await log.truncate(before=100)
        [middle] = await log.read(10_001, 1)
        for options in ({"start": 10_001}, {"since": middle.time}, {"end": 10_001, "backwards": True}):
            followed.clear()
            assert await log.read(stream="long", limit=1, **options) == [middle]
            assert len(followed) <= 4 * streams.MILESTONE


@simulated
async def test_a_truncation_resets_no_version_also_after_a_restart():
    async with used_from("client", 1) as (cluster, log):
        await log.append(*[b"old"] * 70, stream="a")
        await log.append(b"gone", stream="b")
        await log.append(b"kept", stream="a")
        await log.save_cursor("behind", 69)
        await log.save_cursor("past", 70)
        await log.truncate(before=72)
        await cluster.restart("n1")
        assert (places(await log.read(stream="a")), await log.read(stream="b")) == ([(72, "a", 71)], [])
        with pytest.raises(RecordsTruncated, match="version 1 of stream 'a'") as error:
            await log.read(1, stream="a")
        assert error.value.first == 71
        early = datetime(2000, 1, 1, tzinfo=UTC)
        assert (
            await outcomes(*(log.read(1, stream=each, since=early) for each in (None, "a"))) == [RecordsTruncated] * 2
        )
        assert await outcomes(anext(log.follow(stream="a", cursor="behind"))) == [RecordsTruncated]
        assert (await anext(log.follow(stream="a", cursor="past"))).data == b"kept"
        assert await outcomes(*(log.append(b"new", stream="b", expected=n) for n in (0, 1))) == [OffsetConflict, 73]
        assert places(await log.read(stream="b", backwards=True)) == [(73, "b", 2)]


@both
@simulated
async def test_a_follower_of_a_stream_gets_only_its_records_at_once_and_through_a_failover(place):
    async with used_from(place) as (cluster, log):
        await log.append(b"a1", b"b1", stream=["a", "b"])
        records = log.follow(stream="a", cursor="c")
        await log.save_cursor("c", await anext(records))
        for version in (2, 3):
            waiting = asyncio.ensure_future(anext(records))
            await log.append(b"other", stream="b")
            await pass_time(1)
            await log.append(b"a%d" % version, stream="a")
            async with asyncio.timeout(0.5):
                assert (await waiting).version == version
            if (leader := await cluster.leader()) != cluster.own:
                await cluster.restart(leader, hand_over=False)
        for resumed in (log.follow(stream="a", cursor="c"), log.follow(2, stream="a")):
            assert [each.data for each in await take(resumed, 2)] == [b"a2", b"a3"]


async def test_reads_beside_a_busy_writer_see_every_acknowledged_version():
    async with used_from("node", 1) as (_, log):
        acknowledged = [0]

        async def write():
            for _ in range(300):
                acknowledged.append(await log.append(*[b"x"] * 20, stream="hot"))

        writing = asyncio.gather(write(), write())
        while not writing.done():
            before = max(acknowledged)
            newest = [each.version for each in await log.read(stream="hot", limit=3, backwards=True)] or [0]
            assert newest[0] >= before
            assert newest[1:] in ([], [newest[0] - 1, newest[0] - 2])
        await writing


async def test_a_client_without_a_loop_has_streams_too():
    def use():
        with SyncClient(cluster.endpoints) as client:
            log = client.log(str)
            log.append("1", "2", "3", stream="a", expected=0)
            first = next(log.follow(stream="a"))
            log.save_cursor("c", first)
            newest = log.read(stream="a", end=2, since=first.time, backwards=True)
            return [each.data for each in newest], log.version("a"), log.confirm_cursor("c")

    async with logs(1) as cluster:
        assert await asyncio.to_thread(use) == (["2", "1"], 3, 1)
        assert len(await data_of(cluster.machines["n1"], stream="a")) == 3


@pytest.mark.parametrize(("version", "ends"), [(2, OutcomeUnknown), (4, OffsetConflict)])
@simulated
async def test_a_conflict_after_a_lost_try_is_definite_only_if_the_stream_is_beyond_the_expectation(version, ends):
    answers = [OutcomeUnknown("lost"), AppendResults([Appended(AppendStatus.CONFLICT, version, "b")])]

    async def ask(request, timeout_s):
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    log = LogClient(Sender(ask, 5), bytes, None)
    assert await outcomes(log.append(b"x", stream="a", expected={"a": 0, "b": 3})) == [ends]


@both
@simulated
async def test_appends_without_ids_share_one_and_each_record_keeps_its_stream(place):
    async with used_from(place) as (_, log):
        calls = [(["a"] * 2, "a"), (["b", "c"], ["b", "c"]), ([None], None), (["a"], "a"), (["d"] * 3, "d")]
        ended = await outcomes(*(log.append(*[b"x"] * len(names), stream=given) for names, given in calls))
        assert ended == [2, 4, 5, 6, 9]
        assert [each.stream for each in await log.read()] == [name for names, _ in calls for name in names]
        long = "\U0001f600" * 64
        assert await outcomes(*(log.append(*[b"x"] * 2400, stream=long) for _ in range(2))) == [2409, 4809]


@simulated
async def test_a_wrong_record_among_shared_appends_to_streams_fails_only_its_own_call():
    async with logs(1, log={"record_type": int}) as cluster, cluster.client() as client:
        calls = [client.log().append(data, stream=name) for data, name in [(b"\1", "a"), (b"no", "b"), (b"\2", "c")]]
        assert await outcomes(*calls) == [1, CommandInvalid, 2]
        assert [(each.stream, each.data) for each in await client.log(int).read()] == [("a", 1), ("c", 2)]
