"""Deliveries: each record becomes one command, through failovers, outages, rebuilds and restores."""

import asyncio
from datetime import timedelta

import pytest

from fencepost import (
    Command,
    ConfigurationError,
    NotFound,
    Outbox,
    Permanent,
    ProposalRejected,
    Retry,
    Retryable,
    WrongState,
)
from fencepost.api.records import StoredRecord
from fencepost.embedded.log import delivering
from fencepost.outbox.state.delivery_ids import delivered
from fencepost.outbox.status import Severity

from ...machines.disk.support import pass_time, simulated
from .support import logs
from .targets import Moved, Target, delivering_to, fill, findings_in, status_of

pytestmark = pytest.mark.slow


@simulated
async def test_a_handler_gets_each_record_once_and_each_stream_in_order_through_failovers():
    async with delivering_to(target := Target()) as cluster, cluster.client() as client:
        log = client.log(Moved)
        for _ in range(3):
            await fill(log, 300)
            await log.append(Moved(1), Moved(2))
            await cluster.restart(await cluster.leader(), hand_over=False)
        await pass_time(10)
        records = await log.read()
        assert sorted(target.taken) == sorted(f"delivery:target:{each.key}" for each in records)
        for stream in ("s0", "s1", "s2", None):
            in_stream = [each for each in records if each.stream == stream]
            assert [each for each in target.taken.values() if each.stream == stream] == in_stream
        assert (await log.info()).deliveries == {"target": 906}
        assert ((await status_of(cluster)).log.deliveries["target"].lag, await findings_in(cluster)) == (0, {})


@simulated
async def test_a_delivery_takes_only_its_prefix_and_one_that_starts_next_misses_no_append_of_its_program():
    early = Target(delivery={"prefix": "s1"})
    async with delivering_to(early, 1) as cluster:
        await fill(cluster.machines["n1"], 6)
        await cluster.stop("n1")
        late = Target(early.outbox, "late", delivery={"start": "next"})
        await cluster.start("n1")
        await fill(cluster.machines["n1"], 3)
        await pass_time(1)
        assert (early.offsets, late.offsets) == ([2, 5, 8], [7, 8, 9])


@simulated
async def test_a_delivery_that_only_a_follower_declares_so_far_begins_before_that_nodes_first_append():
    async with delivering_to(early := Target()) as cluster:
        await fill(cluster.machines[own := await cluster.follower()], 6)
        await cluster.stop(own)
        Target(early.outbox, "late", delivery={"start": "next"})
        await cluster.start(own)
        await fill(log := cluster.machines[own], 3)
        assert (await log.info()).deliveries["late"] == 6


@simulated
async def test_a_delivery_has_stalled_only_if_it_has_records_and_is_not_paused(monkeypatch):
    monkeypatch.setattr(delivering, "READ_AHEAD", 2)
    target, stalled = Target(), ("delivery", "target", "stalled")
    target.failure = lambda record: Retryable("down")
    options = {"log": {"record_type": Moved}, "outbox": target.outbox, "stall_after_s": 5}
    async with logs(1, **options) as cluster, cluster.client() as client:
        await pass_time(6)
        await client.pause("target")
        await fill(client.log(Moved), 4)
        await pass_time(6)
        assert stalled not in await findings_in(cluster)
        await client.resume("target")
        await pass_time(4)
        assert stalled not in await findings_in(cluster)
        await pass_time(2)
        assert "its resource has no room" in (await findings_in(cluster))[stalled].message


@simulated
async def test_records_that_were_just_delivered_can_be_truncated():
    async with delivering_to(Target(), 1) as cluster:
        log = cluster.machines["n1"]
        for _ in range(3):
            last = await fill(log, 2)
            assert await log.truncate(before=last + 1) == last + 1


@simulated
async def test_a_stopped_target_holds_its_records_on_disk_and_delays_no_other_delivery(monkeypatch):
    monkeypatch.setattr(delivering, "READ_AHEAD", 40)
    down = Target()
    up, down.failure = Target(down.outbox, "other"), lambda record: Retryable("down")
    async with delivering_to(down, max_age=timedelta(seconds=1)) as cluster:
        log = cluster.machines[await cluster.follower()]
        await fill(log, 200)
        await pass_time(5)
        shown = (await status_of(cluster)).log
        assert (len(up.taken), shown.deliveries["other"].lag) == (200, 0)
        assert (shown.first, shown.deliveries["target"].unfinished, shown.deliveries["target"].lag) == (41, 40, 200)
        with pytest.raises(ProposalRejected, match="delivery 'target' has yet to pass offset 41"):
            await log.truncate(before=42)
        await cluster.restart(await cluster.leader())
        await pass_time(5)
        assert (await status_of(cluster)).log.deliveries["target"].unfinished == 40
        down.failure = lambda record: None
        await pass_time(120)
        assert (down.offsets, (await log.info()).first) == ([*range(1, 201)], 201)


@simulated
async def test_deliveries_leave_half_of_a_small_limit_to_other_callers():
    target = Target(max_pending=10)
    target.failure = lambda record: Retryable("down")
    for name in "ab":
        target.outbox.deliver(target.effect, name=name)
    async with delivering_to(target, 1) as cluster:
        await fill(cluster.machines["n1"], 50)
        await pass_time(2)
        assert sum(each.unfinished for each in (await status_of(cluster)).log.deliveries.values()) == 5
        target.failure = lambda record: None
        await pass_time(120)
        assert target.offsets == sorted([*range(1, 51)] * 3)


@pytest.mark.parametrize("is_final", [False, True])
@simulated
async def test_a_refused_record_holds_up_its_stream_so_that_a_redrive_keeps_the_order(is_final):
    target = Target()
    target.failure = lambda record: Permanent("404", final=is_final) if record.offset == 1 else None
    async with delivering_to(target) as cluster, cluster.client() as client:
        await fill(log := client.log(Moved), 4, streams=2)
        await pass_time(2)
        await cluster.restart(await cluster.leader(), hand_over=False)
        await pass_time(5)
        assert target.offsets == [2, 4]
        target.failure = lambda record: None
        await client.redrive(f"delivery:target:{(await log.read())[0].key}")
        await pass_time(2)
        assert ([each.offset for each in target.taken.values()], await findings_in(cluster)) == ([2, 4, 1, 3], {})


@pytest.mark.parametrize("name", ["delivery:acme:2027-01", "delivery:order:7-20270109", f"delivery:to:7-{'f' * 32}"])
@simulated
async def test_a_client_whose_id_only_resembles_that_of_a_delivery_is_told_of_a_refusal(name):
    outbox = Outbox()
    outbox.handlers("parcels", guarantee="keyed")

    @outbox.effect(resource="parcels")
    async def send(context, payload):
        raise Permanent("no such street")

    async with logs(1, outbox=outbox) as cluster, cluster.client() as client:
        assert (await client.submit(Command(name, "parcels", "send"))).state == "failed"


def test_a_key_that_begins_with_zeros_is_recognised_in_an_id():
    assert delivered(f"delivery:target:{StoredRecord(7, 1 << 60, b'', salt=1 << 60 | 5).key}:a") == ("target", 7, 10)


@simulated
async def test_a_refused_record_is_a_finding_until_it_is_redriven_or_discarded_and_too_many_stop_the_delivery(
    monkeypatch,
):
    monkeypatch.setattr(delivering, "READ_AHEAD", 2)
    target = Target()
    target.failure = lambda record: Permanent("refused") if record.offset < 3 else None
    async with delivering_to(target, 1) as cluster, cluster.client() as client:
        await fill(log := client.log(Moved), 4)
        await pass_time(2)
        found = await findings_in(cluster)
        assert set(found) == {("resource", "target", "dead"), ("delivery", "target", "stalled")}
        assert (target.offsets, found["delivery", "target", "stalled"].severity) == ([], Severity.DEGRADED)
        first, second = (f"delivery:target:{each.key}" for each in await log.read(limit=2))
        target.failure = lambda record: None
        await client.redrive(first)
        await client.discard(second)
        await pass_time(2)
        assert (target.offsets, await findings_in(cluster)) == ([1, 3, 4], {})
        with pytest.raises(WrongState, match="discarded"):
            await client.redrive(second)


@simulated
async def test_a_record_that_cannot_become_a_command_stops_the_delivery_until_it_is_skipped():
    target = Target(kind=bytes)
    async with delivering_to(target, record_type=bytes) as cluster:
        log = cluster.machines[await cluster.follower()]
        for data in (b'"abcd"', b"\xff" * 900_000, b"{ }"):
            await log.append(data)
        await pass_time(2)
        assert (await findings_in(cluster))["delivery", "target", "undeliverable"].remedy.endswith("skip target 2")
        with pytest.raises(WrongState, match="has not stopped at record 3"):
            await log.skip_record("target", 3)
        await log.skip_record("target", 2)
        await pass_time(2)
        with pytest.raises(WrongState, match="has not stopped at record 3"):
            await log.skip_record("target", 3)
        assert ([each.data for each in target.taken.values()], await findings_in(cluster)) == ([b'"abcd"', b"{ }"], {})


@simulated
async def test_a_log_of_bytes_delivers_json_and_a_typed_clients_records_as_fields():
    async with delivering_to(target := Target(), 1, bytes) as cluster, cluster.client() as client:
        await client.log().append(b'{\n"cents": 5}')
        await client.log().append(b"no JSON", stream="other")
        await client.log(Moved).append(Moved(7))
        await pass_time(1)
        assert list(await findings_in(cluster)) == [("resource", "target", "dead")]
        assert [each.data for each in target.taken.values()] == [Moved(5), Moved(7)]


@simulated
async def test_a_field_that_the_leaders_program_lacks_is_not_dropped():
    async with delivering_to(target := Target(), 1) as cluster, cluster.client() as client:
        await client.log(dict).append({"cents": 5, "fee": 1})
        await pass_time(2)
        assert "data.fee" in (await findings_in(cluster))["resource", "target", "unknown-field"].message
        assert not target.taken


@simulated
async def test_a_record_whose_command_was_not_admitted_is_submitted_again(monkeypatch):
    monkeypatch.setattr(delivering.Deliverer, "_room", lambda self: (10**9,) * 3)
    async with delivering_to(target := Target(max_pending=4), 1) as cluster:
        await fill(cluster.machines["n1"], 20, streams=1)
        await pass_time(10)
        assert [each.offset for each in target.taken.values()] == list(range(1, 21))


@simulated
async def test_the_offset_from_before_a_rebuild_is_not_saved_after_it(monkeypatch):
    async def slowly(*arguments):
        await pass_time(3)
        return await end_earlier_rounds(*arguments)

    end_earlier_rounds = delivering.end_earlier_rounds
    monkeypatch.setattr(delivering, "SAVE_EVERY_S", 2)
    async with delivering_to(target := Target(), 1) as cluster, cluster.client() as client:
        log = cluster.machines["n1"]
        for _ in range(2):  # The second offset waits for the pause after the first save.
            await fill(log, 2)
            await pass_time(0.3)
        monkeypatch.setattr(delivering, "end_earlier_rounds", slowly)
        await client.pause("target")
        await log.rebuild_delivery("target")
        await client.resume("target")
        await pass_time(10)
        assert target.offsets == [1, 1, 2, 2, 3, 3, 4, 4]


@simulated
async def test_a_rebuild_uses_new_ids_and_ends_the_earlier_commands_of_its_records_only():
    target = Target(retry=Retry(max_attempts=1))
    target.failure = lambda record: Retryable("down") if record.offset == 5 else None
    async with delivering_to(target) as cluster, cluster.client() as client:
        log = cluster.machines[await cluster.follower()]
        await fill(log, 9)
        await pass_time(2)
        assert target.offsets == [1, 2, 3, 4, 6, 7, 9]
        with pytest.raises(WrongState, match="not paused"):
            await log.rebuild_delivery("target")
        await client.pause("target")
        with pytest.raises(NotFound, match="target"):
            await log.rebuild_delivery("targte")
        with pytest.raises(ProposalRejected, match="to 10, the delivery's next"):
            await log.rebuild_delivery("target", 11)
        await log.rebuild_delivery("target", 4)
        await cluster.restart(await cluster.leader(), hand_over=False)
        target.failure = lambda record: None
        await client.resume("target")
        await pass_time(5)
        assert (target.offsets, await findings_in(cluster)) == ([1, 2, 3, 4, 4, 5, 6, 6, 7, 7, 8, 9, 9], {})


@simulated
async def test_a_rebuild_gives_up_the_commands_that_may_have_been_applied_and_waits_for_a_running_one(caplog):
    target, released = Target(), asyncio.Event()
    target.failure = lambda record: TimeoutError()
    async with delivering_to(target) as cluster, cluster.client() as client:
        await fill(log := client.log(Moved), 6)
        await pass_time(1)
        await cluster.restart(await cluster.leader(), hand_over=False)
        target.delay = released.wait
        await pass_time(10)
        await client.pause("target")
        with pytest.raises(WrongState, match="still running"):
            await log.rebuild_delivery("target")
        released.set()
        await cluster.restart(await cluster.leader())
        caplog.clear()
        assert await log.rebuild_delivery("target") == 6
        target.failure = lambda record: None
        await client.resume("target")
        await pass_time(5)
        assert (target.offsets, await findings_in(cluster)) == ([1, 2, 3, 4, 5, 6], {})
        assert {each.levelname for each in caplog.records if "delivery:target" in each.getMessage()} == {"WARNING"}


@simulated
async def test_a_removed_delivery_is_a_finding_until_it_is_deleted_and_waits_if_it_comes_back():
    async with delivering_to(target := Target(), 1) as cluster, cluster.client() as client:
        await fill(log := client.log(Moved), 2)
        await pass_time(1)
        with pytest.raises(WrongState, match="declares"):
            await log.delete_delivery("target")
        await cluster.stop("n1")
        target.outbox._deliveries.clear()
        await cluster.start("n1")
        await fill(log, 1)
        assert (await findings_in(cluster))["delivery", "target", "undefined"].severity is Severity.DEGRADED
        await log.delete_delivery("target")
        assert ((await log.info()).deliveries, await findings_in(cluster)) == ({}, {})
        await cluster.stop("n1")
        target.outbox.deliver(target.effect)
        await cluster.start("n1")
        await pass_time(2)
        assert "once deleted" in (await findings_in(cluster))["delivery", "target", "restored"].message
        assert (target.offsets, await log.confirm_delivery("target")) == ([1, 2], 2)
        await pass_time(2)
        assert (target.offsets, await findings_in(cluster)) == ([1, 2, 3], {})


@pytest.mark.parametrize("start", ["first", "next"])
@simulated
async def test_a_renamed_delivery_repeats_nothing_and_goes_on_under_its_earlier_name(start):
    async with delivering_to(target := Target(), 1) as cluster, cluster.client() as client:

        async def release(name):
            await cluster.stop("n1")
            target.outbox._deliveries.clear()
            target.outbox.deliver(target.effect, name=name, start=start)
            await cluster.start("n1")
            await fill(log, 1)
            await pass_time(2)

        await fill(log := client.log(Moved), 2)
        await pass_time(1)
        await release("renamed")
        assert target.offsets == [1, 2]
        assert "earlier name" in (await findings_in(cluster))["delivery", "renamed", "restored"].remedy
        await release("target")
        await log.delete_delivery("renamed")
        assert (target.offsets, await findings_in(cluster)) == ([1, 2, 3, 4], {})
        await release("new")
        await log.confirm_delivery("new")
        await pass_time(2)
        assert target.offsets == ([1, 1, 2, 2, 3, 3, 4, 4, 5] if start == "first" else [1, 2, 3, 4, 5])


def test_a_wrong_declaration_is_explained():
    target = Target()
    with pytest.raises(ConfigurationError, match="defined twice"):
        target.outbox.deliver(target.effect)
    with pytest.raises(ConfigurationError, match="no effect of this outbox"):
        Outbox().deliver(target.effect)
    with pytest.raises(ConfigurationError, match="not a name"):
        target.outbox.deliver(target.effect, name="a:b")
    with pytest.raises(ConfigurationError, match='"first" or "next"'):
        target.outbox.deliver(target.effect, name="b", start="last")
    with pytest.raises(ConfigurationError, match="whole records"):
        target.outbox.deliver(target.outbox.declare("bare", resource="target", payload=Moved))
