"""Appends and reads, on a node and through a client."""

import asyncio
import json
from dataclasses import dataclass
from datetime import UTC, datetime
from uuid import uuid4

import pytest
from pydantic import BaseModel

from fencepost import (
    CommandInvalid,
    ConfigurationError,
    Log,
    LogInfo,
    NoLeader,
    NotFound,
    OffsetConflict,
    OperationIdReused,
    OutcomeUnknown,
    Record,
)
from fencepost.api.records import APPEND_BYTES_MAX, APPEND_RECORDS_MAX, PAGE_BYTES, PAGE_RECORDS, ReadRecords
from fencepost.testing import Cluster

from ...machines.disk.support import pass_time, simulated
from ..support import Counters
from .support import both, data_of, logs, outcomes, used_from

pytestmark = pytest.mark.slow


@dataclass
class Paid:
    cents: int


class Refunded(BaseModel):
    cents: int


class Json:
    def encode(self, value):
        return json.dumps(value).encode()

    def decode(self, data):
        return json.loads(data)


@both
@simulated
async def test_offsets_have_no_gaps_whatever_else_is_in_the_raft_log(place):
    async with used_from(place) as (cluster, log):
        assert await log.info() == LogInfo(1, 0, 0, {})
        assert await log.append(b"a", id="a") == 1
        await log.save_cursor("c", 1)
        await cluster.transfer_leadership(await cluster.follower())
        assert await outcomes(log.append(b"no", expected=0), log.append(b"no", id="a")) == [
            OffsetConflict,
            OperationIdReused,
        ]
        assert await log.append(b"", bytearray(b"c"), memoryview(b"d")) == 4
        for each in cluster.machines.values():
            assert [(record.offset, record.data) for record in await each.read()] == [
                (1, b"a"),
                (2, b""),
                (3, b"c"),
                (4, b"d"),
            ]
        assert await log.info() == LogInfo(1, 4, 3, {"c": 1})


@both
@simulated
async def test_a_repeated_id_gets_its_first_offset_on_any_node_and_after_restarts(place):
    async with used_from(place) as (cluster, log):
        name = uuid4()
        assert await outcomes(*(log.append(b"a", b"b", id=name, expected=0) for _ in range(2))) == [2, 2]
        await log.append(b"c")
        await cluster.restart()
        for each in cluster.machines.values():
            assert await each.append(b"a", b"b", id=str(name), expected=0) == 2
            assert await outcomes(each.append(b"ab", id=name), each.append(b"a", id=name)) == [OperationIdReused] * 2
            assert await data_of(each) == [b"a", b"b", b"c"]


@both
@simulated
async def test_of_two_writers_that_expect_one_offset_one_wins_and_the_other_keeps_its_id(place):
    async with used_from(place) as (_, log):
        won, lost = await asyncio.gather(
            *(log.append(b"x", id=name, expected=0) for name in "ab"), return_exceptions=True
        )
        assert (won, type(lost), lost.last) == (1, OffsetConflict, 1)
        assert await outcomes(log.append(b"x", expected=2), log.append(b"y", id="b", expected=1)) == [OffsetConflict, 2]


@both
@simulated
async def test_concurrent_appends_share_proposals_and_keep_their_order(place):
    async with used_from(place) as (cluster, log):
        await log.append(b"first")
        applier = cluster.nodes[cluster.own]._machine
        await log.info()
        calls = [
            ([b"%d.%d" % (n, k) for k in range(1 + n % 3)], f"id-{n}" if n % 7 == 0 else None) for n in range(3000)
        ]
        offsets = await asyncio.gather(*(log.append(*records, id=name) for records, name in calls))
        stored = await data_of(log)
        assert stored[1:] == [record for records, _ in calls for record in records]
        assert [stored[offset - 1] for offset in offsets] == [records[-1] for records, _ in calls]
        await cluster.machines[cluster.own].info()
        assert applier.applied == 3  # There are 6,000 records, and a proposal holds 5,000.


@both
@simulated
async def test_the_largest_appends_are_taken_and_larger_ones_refused(place):
    async with used_from(place) as (_, log):
        many = [bytes(APPEND_BYTES_MAX // APPEND_RECORDS_MAX)] * APPEND_RECORDS_MAX
        assert await outcomes(
            log.append(*many, id="😀" * 64, expected=0),
            log.append(bytes(APPEND_BYTES_MAX)),
            log.append(bytes(APPEND_BYTES_MAX)),
            log.append(*many, b""),
            log.append(bytes(APPEND_BYTES_MAX + 1)),
        ) == [5000, 5001, 5002, CommandInvalid, CommandInvalid]
        assert list(map(len, await data_of(log, 5000))) == [200, APPEND_BYTES_MAX, APPEND_BYTES_MAX]


@both
@simulated
async def test_a_read_gives_any_range_in_bounded_pages(place):
    async with used_from(place, 1) as (_, log):
        records = [b"%d" % n for n in range(2500)] + [bytes([n]) * 20_000 for n in range(40)]
        await log.append(*records)
        for start, limit in [
            (1, None),
            (2, 1),
            (999, 1003),
            (2499, 7),
            (2503, 30),
            (2540, 5),
            (2541, 1),
            (9999, None),
            (1, 0),
        ]:
            found = await log.read(start, limit)
            assert [each.data for each in found] == records[start - 1 :][:limit]
            assert [each.offset for each in found] == list(range(start, start + len(found)))
        pages = [await log._sender.ask(ReadRecords(start, limit=10**6), 5) for start in (1, 2501)]
        assert [len(page.records) for page in pages] == [PAGE_RECORDS, PAGE_BYTES // 20_000 + 1]


@both
@simulated
async def test_only_a_stale_read_works_without_a_quorum(place):
    async with used_from(place) as (cluster, log):
        await log.append(b"a")
        await pass_time(1)
        cluster.partition("n1", "n2", "n3")
        await pass_time(2)
        assert await outcomes(log.read(timeout_s=1), log.append(b"b", timeout_s=1)) == [NoLeader, NoLeader]
        assert await data_of(log, consistency="stale") == [b"a"]
        assert (await log.info(consistency="stale")).last == 1
        cluster.heal()
        assert await log.append(b"c") == 2


@both
@pytest.mark.parametrize("fault", ["partition", "stop"])
@simulated
async def test_appends_without_ids_go_through_a_failover_once_each(place, fault):
    async with used_from(place) as (cluster, log):
        leader, loop = await cluster.leader(), asyncio.get_running_loop()

        async def caller(name):
            return [await log.append(b"%d.%d" % (name, n), timeout_s=5) for n in range(40)]

        callers = asyncio.gather(*map(caller, range(5)))
        await pass_time(0.05)
        began = loop.time()
        cluster.partition(leader) if fault == "partition" else await cluster.stop(leader, hand_over=False)
        offsets = await callers
        assert 0.2 < loop.time() - began < 4
        stored = await data_of(log)
        assert len(stored) == 200
        assert all(
            stored[offset - 1] == b"%d.%d" % (name, n) for name in range(5) for n, offset in enumerate(offsets[name])
        )


@simulated
async def test_an_append_without_an_answer_is_unknown_and_its_id_settles_that():
    async with logs() as cluster:
        log = cluster.machines[leader := await cluster.leader()]
        await log.append(b"a")
        cluster.partition(leader)
        with pytest.raises(OutcomeUnknown, match="append b may have taken effect"):
            await log.append(b"b", id="b", timeout_s=3)
        cluster.heal()
        assert await log.append(b"b", id="b") == 2


@pytest.mark.parametrize(
    ("options", "value", "misfit"),
    [
        ({"record_type": Paid}, Paid(5), "five"),
        ({"record_type": Refunded}, Refunded(cents=5), 5),
        ({"codec": Json()}, [1], b"x"),
    ],
)
@simulated
async def test_records_have_the_type_or_codec_of_the_log(options, value, misfit):
    async with logs(1, log=options) as cluster, cluster.client() as client:
        for log in (cluster.machines["n1"], client.log(**options)):
            assert await data_of(log, await log.append(value)) == [value]
            assert await outcomes(log.append(value, misfit)) == [CommandInvalid]
        with pytest.raises(CommandInvalid, match="does not fit the log's type"):
            await client.log().append(b"\xc1")
        assert (await client.log().info()).last == 2


@simulated
async def test_a_reader_with_another_type_gets_the_records_before_the_one_that_it_cannot_decode():
    async with logs(1, log={"record_type": Paid | str}) as cluster, cluster.client() as client:
        await cluster.machines["n1"].append(Paid(1), "new kind")
        records = client.log(Paid).follow()
        assert (await anext(records)).data == Paid(1)
        with pytest.raises(ConfigurationError, match="record 2 does not fit"):
            await anext(records)


@simulated
async def test_mistakes_are_refused_by_name_and_append_nothing():
    async with used_from("node", 1) as (_, log):
        for call, message in [
            (log.append("text"), "it is str, not bytes"),
            (log.append([b"a", b"b"]), r"append\(\*records\)"),
            (log.append(), "0 records"),
            (log.append(b"a", id=""), "operation id is empty"),
            (log.append(b"a", id=7), "not int"),
            (log.append(b"a", id="x" * 257), "limit is 256"),
            (log.append(b"a", expected=-1), "expected must be"),
            (log.append(b"a", expected=True), "expected must be"),
            (log.read(0), "start must be a whole number from 1"),
            (log.read("1"), "start must be"),
            (log.read(1, -1), "limit must be"),
            (log.truncate(before=2**70), "before must be"),
            (log.save_cursor("", 0), "cursor is empty"),
            (log.save_cursor("a\n", 0), "cannot be printed"),
            (anext(log.follow(1, cursor="a")), "a start and a cursor"),
            (anext(log.follow(previous_ns=1)), "without a start"),
        ]:
            with pytest.raises(CommandInvalid, match=message):
                await call
        assert await outcomes(log.read(consistency="strong")) == [ConfigurationError]
        assert await log.info() == LogInfo(1, 0, 0, {})


@pytest.mark.parametrize(
    "options",
    [
        {"max_age": 0},
        {"max_age": "7d"},
        {"max_bytes": -1},
        {"max_bytes": "1GB"},
        {"record_type": Paid, "codec": Json()},
    ],
)
def test_wrong_options_are_refused(options):
    with pytest.raises(ConfigurationError):
        Log("unused.db", **options)


async def test_a_log_without_a_node_says_so(tmp_path):
    log = Log(tmp_path / "log.db")
    for call in (log.append(b"a"), log.append(b"a", id="a"), log.read(), anext(log.follow())):
        with pytest.raises(ConfigurationError, match="no running node"):
            await call


@pytest.mark.parametrize("machine", [None, Counters])
@simulated
async def test_a_cluster_with_another_machine_refuses_records(machine):
    async with Cluster(1, machine=machine) as cluster, cluster.client() as client:
        for call in (client.log().append(b"a"), anext(client.log().follow())):
            with pytest.raises(NotFound, match="is not a Log"):
                await call


def test_a_record_has_its_time_in_utc():
    assert Record(1, 1_700_000_000_123_456_789, b"").time == datetime(2023, 11, 14, 22, 13, 20, 123456, UTC)


@pytest.mark.parametrize("with_ids", [False, True])
@simulated
async def test_a_record_that_does_not_fit_fails_only_its_own_call(with_ids):
    async with logs(1, log={"record_type": int}) as cluster, cluster.client() as client:
        log, calls = client.log(int | str), [(1, 2), ("bad",), (3,), (4, "bad"), (5,)]
        appends = (log.append(*each, id=str(each) if with_ids else None) for each in calls)
        assert await outcomes(*appends) == [2, CommandInvalid, 3, CommandInvalid, 4]
        assert await data_of(log) == [1, 2, 3, 5]


@simulated
async def test_a_follower_that_nothing_waits_for_applies_several_proposals_together():
    async with logs() as cluster:
        leader, most = await cluster.leader(), 0
        await pass_time(2)
        for _ in range(40):
            await cluster.machines[leader].append(b"a")
            applied = [node.status.applied_index for node in cluster.nodes.values()]
            most = max(most, max(applied) - min(applied))
        assert most > 4
