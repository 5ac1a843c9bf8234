"""A timer reaches the machine once, is never in doubt, and its cancellation is no news."""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager
from datetime import timedelta

import msgspec
import pytest
from structlog.testing import capture_logs

from fencepost import ApplyContext, ConfigurationError, Outbox, enqueue_cancel
from fencepost.cli.root import fencepost
from fencepost.machines.applying.endings import Deliveries
from fencepost.outbox.dispatch.dispatcher import Dispatcher
from fencepost.outbox.state.command_state import CommandState
from fencepost.resources.common.handlers import HandlerAdapter
from fencepost.sources.ending_rows import DIGEST_BYTES, KeptEnding
from fencepost.sources.kept_endings import KeptEndings
from fencepost.testing import Cluster

from ...embedded.upgrades import Journal
from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Cancel, Payout, Shop, both


class Hold(msgspec.Struct, tag=True):
    seat: str
    for_s: float


class Expire(msgspec.Struct, tag=True):
    seat: str


class Seats(Shop):
    """The machine's state lists the timers that it has got."""

    def __init__(self, on_disk=False):
        self.on_disk, self.outbox = on_disk, Outbox()
        self.expire = self.outbox.timer(Expire)

    def act(self, context, change, note):
        match change:
            case Hold(seat, for_s):
                self.expire.enqueue(context, Expire(seat), id=seat, not_before=timedelta(seconds=for_s))
            case Cancel():
                enqueue_cancel(context, change.id)
            case Expire(seat):
                note(seat)

    def machine(self, path):
        act = self.act

        class InMemory(Journal):
            def apply(self, context: ApplyContext, change: Hold | Cancel | Expire) -> None:
                act(context, change, self.lines.append)

        def apply(db, context: ApplyContext, change: Hold | Cancel | Expire) -> None:
            act(context, change, lambda line: db.execute("INSERT INTO lines VALUES (?)", [json.dumps(line)]))

        return self.database(path, apply) if self.on_disk else InMemory()

    @asynccontextmanager
    async def quietly(self, nodes=3, **options):
        """In the end, nothing about a command has been a warning, none has been in doubt, and health is clean."""
        with capture_logs() as logs:
            async with self.running(nodes, **options) as cluster:
                yield cluster
                commands = self.state(await cluster.leader()).by_id.values()
                assert "in-doubt" not in [row.state for each in commands for row in each.history]
                assert await self.causes() == []
        warnings = [each for each in logs if each["log_level"] in ("warning", "error") and "resource" in each]
        # A node that is stopped during a call says so.
        assert [each for each in warnings if each.get("error") != "CancelledError"] == []

    async def ending_of(self, name):
        return str(self.state(await self.cluster.leader()).commands.get(name).state)


@pytest.mark.slow
@both
@simulated
async def test_a_timer_arrives_when_it_is_due_unless_it_is_cancelled(on_disk):
    async with (seats := Seats(on_disk)).quietly() as cluster:
        for change in (Hold("a", 3), Hold("b", 3), Hold("c", 1)):
            await seats.propose(change)
        await pass_time(2)
        assert [await seats.ending_of(name) for name in "abc"] == ["committed", "committed", "succeeded"]
        await cluster.stop(await cluster.leader(), hand_over=False)
        for name in ("b", "c", "unknown"):
            await seats.propose(Cancel(name))
        assert (await seats.endings(), await seats.ending_of("b")) == (["c", "a"], "cancelled")


@pytest.mark.slow
@simulated
async def test_no_timer_arrives_while_the_cluster_is_held():
    async with (seats := Seats()).running(1):
        for change in (Hold("a", 3), Hold("b", 3)):
            await seats.propose(change)
        await seats.restore(seats.save_log(), release=False)
        await pass_time(5)
        await seats.propose(Cancel("b"))
        assert await seats.ending_of("a") == "committed"
        await seats.client.release_cluster()
        assert await seats.endings() == ["a"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("has_arrived", "on_disk"), [(False, False), (True, True), (False, "leader"), (True, "leader")]
)
@pytest.mark.parametrize("cancels", ["never", "before", "after"])
@simulated
async def test_a_timer_that_is_on_its_way_at_a_failover_arrives_once(on_disk, has_arrived, cancels, monkeypatch):
    held = []
    step = (Dispatcher, "_propose_outcomes") if has_arrived else (Deliveries, "propose")
    monkeypatch.setattr(*step, lambda *_: held.append(1))
    async with (seats := Seats(on_disk)).quietly() as cluster:
        await seats.propose(Hold("a", 0.1))
        await eventually_async(lambda: held)
        if cancels == "before":
            await seats.propose(Cancel("a"))
        await seats.client.pause("state-machine")
        await cluster.stop(await cluster.leader(), hand_over=False)
        monkeypatch.undo()
        if cancels == "after":
            await seats.propose(Cancel("a"))
        await seats.client.resume("state-machine")
        assert (await seats.endings(), await seats.ending_of("a")) == (["a"], "succeeded")


@pytest.mark.slow
@simulated
async def test_cancellations_race_with_their_timers():
    async def hold_and_cancel(number):
        await seats.propose(Hold(str(number), 0.5))
        await pass_time(0.48 + number / 1000)
        await seats.propose(Cancel(str(number)))

    async with (seats := Seats()).quietly():
        await asyncio.gather(*map(hold_and_cancel, range(60)))
        arrived, states = await seats.endings(), {str(each): await seats.ending_of(str(each)) for each in range(60)}
        assert set(states.values()) == {"cancelled", "succeeded"}
        assert sorted(arrived) == sorted(name for name in states if states[name] == "succeeded")


@pytest.mark.parametrize(
    "on_disk", [pytest.param(False, marks=pytest.mark.endure), pytest.param(True, marks=pytest.mark.slow)]
)
async def test_a_restore_takes_timers_back_with_the_machine(on_disk, tmp_path):
    """At the restore, ``due`` has arrived in the lost history, and ``later`` is not due yet."""
    async with (seats := Seats(on_disk)).quietly() as cluster:
        await seats.propose(Hold("past", 0))
        await seats.endings()
        await seats.client.pause("state-machine")
        for change in (Hold("due", 0.01), Hold("due-cancelled", 0.01), Hold("later", 2), Hold("cancelled", 600)):
            await seats.propose(change)
        await cluster.nodes[await cluster.leader()].backup(tmp_path / "backup")
        await seats.client.resume("state-machine")
        await seats.propose(Cancel("later"))
        await seats.propose(Cancel("cancelled"))
        assert await seats.endings() == ["past", "due", "due-cancelled"]
        await cluster.stop(*cluster.names)
        shutil.rmtree(cluster.folder)
        for name in cluster.names:
            words = ["snapshot", "restore", str(tmp_path / "backup"), str(cluster.folder / name), "--node", name]
            assert not await asyncio.to_thread(fencepost.main, words, standalone_mode=False)
        await cluster.start()
        await seats.propose(Cancel("due-cancelled"))
        await seats.propose(Cancel("cancelled"))
        await seats.client.release_cluster()
        await seats.client.resume("state-machine")
        assert await seats.endings() == ["past", "due", "later"]


class RefundedSeats(Seats):
    """Each timer has its seat refunded. That of ``due`` also sets a timer that is overdue, as in catching up."""

    def __init__(self, **resource):
        Shop.__init__(self, on_end=None, **resource)
        self.expire = self.outbox.timer(Expire)

    def act(self, context, change, note):
        super().act(context, change, note)
        if isinstance(change, Expire):
            self.pay.enqueue(context, Payout("ann"), id=f"refund-{change.seat}")
        if change == Expire("due"):
            super().act(context, Hold("next", -3), note)


@pytest.mark.slow
@pytest.mark.parametrize("guarantee", ["naked", "fenced"], ids=["naked", "ordered lanes"])
@simulated
async def test_after_a_restore_only_the_commands_of_repeated_timers_are_in_doubt(guarantee, monkeypatch):
    monkeypatch.setattr(HandlerAdapter, "dedupes_by_position", guarantee == "fenced")
    async with (seats := RefundedSeats(guarantee=guarantee, allow_duplicates=guarantee == "naked")).running(1):
        for change in (Hold("due", 1), Hold("later", 10)):
            await seats.propose(change)
        saved = seats.save_log()
        await pass_time(5)
        await seats.restore(saved)
        await seats.propose(Hold("new", -3))
        await pass_time(6)
        assert [await seats.ending_of(f"refund-{seat}") for seat in ("due", "next")] == ["in-doubt"] * 2
        assert seats.paid == ["refund-due", "refund-next", "refund-new", "refund-later"]


@pytest.mark.slow
@simulated
async def test_an_id_that_the_outbox_has_forgotten_names_a_new_timer_if_ids_may_be_reused():
    async with (seats := Seats()).running(1, retention_s=60, reuse_ids_after_s=0):
        await seats.propose(Hold("a", 0))
        assert await seats.endings() == ["a"]
        await eventually_async(lambda: seats.state("n1").commands.get("a") is None, interval_s=1, within_s=200)
        await seats.propose(Hold("a", 0))
        assert await seats.endings() == ["a", "a"]
        assert len(seats.cluster.nodes["n1"]._machine.ids.endings) == 1


@pytest.mark.slow
@simulated
async def test_a_timer_with_a_forgotten_id_is_a_dead_letter_by_default():
    async with (seats := Seats()).running(1, retention_s=60):
        await seats.propose(Hold("a", 0))
        assert await seats.endings() == ["a"]
        await eventually_async(lambda: not seats.state("n1").commands, interval_s=1, within_s=200)
        await seats.propose(Hold("a", 0))
        await pass_time(5)
        (refused,) = [each for each in seats.state("n1").commands.values() if each.error]
        assert (refused.state.name, "'a' is older than the retention" in refused.error) == ("DEAD", True)


async def test_a_timer_needs_a_machine_and_a_name():
    with pytest.raises(ConfigurationError, match="has no name"):
        Outbox().timer(Hold | Expire)
    with pytest.raises(ConfigurationError, match="has a timer, and this node has no state machine"):
        async with Cluster(1, outbox=Seats().outbox):
            pass


@simulated
async def test_a_cancellation_that_a_source_has_kept_does_not_end_a_restored_timer():
    """The restored machine has not made that cancellation, and still waits for its timer."""
    async with (seats := Seats()).running(1):
        await seats.propose(Hold("a", 600))
        timer = await eventually_async(lambda: seats.state("n1").commands.get("a"))
        kept = KeptEndings(seats.state("n1"), lambda name: 0)
        kept.add([KeptEnding("a", timer.digest[:DIGEST_BYTES], 1, timer.not_before_ns, 0, CommandState.CANCELLED)])
        assert kept.own(timer) is None
