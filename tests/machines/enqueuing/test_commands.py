"""What ``apply`` enqueues becomes ordinary commands, each once."""

import asyncio
import pickle
import shutil
from dataclasses import asdict, dataclass

import pytest

from fencepost import Busy, Command, CommandFailed, Outbox, OutcomeUnknown, ProposalRejected, SqliteMachine, enqueue
from fencepost.base.errors import WrongState
from fencepost.outbox.dispatch.follow_ups import FollowUps

from ...embedded.upgrades import cli
from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Cancel, Pay, Payout, Shop, both

pytestmark = pytest.mark.slow


def keep_in_queue(patch):
    patch.setattr(FollowUps, "enqueue", lambda self: None)


@both
@simulated
async def test_a_follower_awaits_the_commands_and_a_repeat_names_the_same(on_disk):
    async with (shop := Shop(on_disk)).running() as cluster:
        node = cluster.nodes[await cluster.follower()]
        applied = await node.propose(Pay("ann", lane="a", times=20), id="w")
        assert [await each.result() for each in applied.commands] == ["paid ann"] * 20
        assert shop.paid == [each.operation_id for each in applied.commands]
        loop = node._started.server.loop
        assert loop.lazy.is_watched(loop.now())
        assert list(asdict(pickle.loads(pickle.dumps(applied)))) == ["result", "index", "term", "replayed"]
        assert (await shop.client.get(shop.paid[0])).enqueued_by == applied.index
        await shop.endings()
        await node.snapshot()
        await cluster.restart()
        for node in cluster.nodes.values():
            again = await node.propose(Pay("ann", lane="a", times=20), id="w")
            assert (again.commands, await again.commands[0].result()) == (applied.commands, "paid ann")
        assert (len(await shop.endings()), len(shop.paid), await shop.causes()) == (20, 20, [])


@both
@pytest.mark.parametrize("snapshot", [False, True])
@simulated
async def test_commands_without_an_index_survive_a_restart(on_disk, snapshot, monkeypatch):
    async with (shop := Shop(on_disk)).running() as cluster:
        keep_in_queue(monkeypatch)
        for name in "abab":
            await shop.propose(Pay("ann", id=name, lane="l"))
            for node in cluster.nodes.values() if snapshot and name == "a" else ():
                await node.snapshot()
        assert (await shop.client.get("b")).index == 0
        await cluster.restart()
        monkeypatch.undo()
        assert (len(await shop.endings()), shop.paid) == (2, ["a", "b"])


@simulated
async def test_a_rejected_change_has_enqueued_nothing():
    async with (shop := Shop(on_disk=True)).running():
        changes = Pay("ann", id="a"), Pay("bob", id="b", then="reject"), Pay("cy", id="c")
        answers = await asyncio.gather(*map(shop.propose, changes), return_exceptions=True)
        await shop.endings()
        assert (type(answers[1]), shop.paid) == (ProposalRejected, ["a", "c"])


@simulated
async def test_each_migration_enqueues_once():
    def step(db, context):
        shop.pay.enqueue(context, Payout("ann"))

    def machine(path):
        return SqliteMachine(path, schema="CREATE TABLE lines (line)", apply=lambda *_: None, migrations=[step, step])

    async with (shop := Shop(on_disk=True, on_end=None)).running(machine=machine) as cluster:
        await shop.propose(None)
        await shop.endings()
        await cluster.restart()
        await shop.endings()
        assert len(set(shop.paid)) == len(shop.paid) == 2


@pytest.mark.parametrize("guarantee", ["keyed", "fenced"])
@simulated
async def test_no_attempt_starts_after_a_cancellation(guarantee, monkeypatch):
    monkeypatch.setattr("fencepost.outbox.dispatch.follow_ups.ENQUEUED_AT_ONCE", 1)
    async with (shop := Shop(guarantee=guarantee)).running():
        later = await shop.command(Pay("ann", id="later", in_s=3600))
        with pytest.raises(OutcomeUnknown, match="is committed"):
            await later.result(timeout_s=1)
        for name in ("unknown", "\n", "later"):
            assert (await shop.propose(Cancel(name))).commands == ()
        with pytest.raises(CommandFailed, match="cancelled by entry"):
            await later.result()
        await shop.propose(Pay("bob", id="now", then="cancel"))
        assert (await shop.endings(), shop.paid) == ([["later", "cancelled", "ann"], ["now", "cancelled", "bob"]], [])


@simulated
async def test_a_command_under_an_id_that_an_operator_has_cancelled_is_a_dead_letter_and_no_repeat():
    async with (shop := Shop()).running(1):
        for _ in range(2):
            await shop.command(Pay("ann", id="a", in_s=3600))
        await pass_time(1)
        await shop.client.cancel("a")
        with pytest.raises(CommandFailed, match="'a' cannot be used again after its cancellation"):
            await (await shop.command(Pay("ann", id="a"))).result()
        assert [state for _, state, _ in await shop.endings()] == ["cancelled", "dead"]
        assert (await shop.causes(), shop.paid) == (["dead"], [])


@pytest.mark.parametrize(
    ("change", "error", "request_"),
    [
        (Pay("x", repeat_name=2 << 20), "the limit is 1048576 bytes", [None, "request"]),
        (Pay(7), r"does not fit Payout.*Payout\(to=7\)", [None, "request"]),
        (Pay("bob", id="taken"), "'taken' belongs to another command", ["bob"]),
        (Pay("bob", id=7), "a string or a UUID", ["bob"]),
        (Pay("bob", id="on-end-" + "0" * 32), "reserved", ["bob"]),
        (Pay("bob", lane="a\nb"), "cannot be printed", ["bob"]),
        (Pay("bob", in_s=10**11), "not_before .* February 2116", ["bob"]),
    ],
)
@simulated
async def test_an_invalid_command_is_a_dead_letter_that_never_runs(change, error, request_):
    async with (shop := Shop()).running(1) as cluster:
        await (await shop.command(Pay("ann", id="taken"))).result()
        with pytest.raises(CommandFailed, match=error):
            await (await shop.command(change)).result()
        name = (await shop.endings())[1][0]
        await cluster.nodes["n1"].snapshot()
        await cluster.restart()
        assert (await shop.causes(), (await shop.client.get(name)).redrivable) == (["dead"], False)
        with pytest.raises(WrongState, match="was invalid") as refusal:
            await shop.client.redrive(name)
        assert "command discard" in refusal.value.next_step
        await shop.client.discard(name)
        assert (await shop.endings())[1:] == [[name, "dead", *request_], [name, "failed", *request_]]
        assert (await shop.causes(), shop.paid) == ([], ["taken"])


@both
@simulated
async def test_proposals_that_feed_a_full_resource_are_busy_and_all_else_goes_on(on_disk):
    async with (shop := Shop(on_disk, max_pending=5)).running():
        await shop.client.pause("bank")
        await shop.propose(Pay("ann", id="first"), id="w")
        burst = await asyncio.gather(*(shop.propose(Pay("bob"), timeout_s=1) for _ in range(9)), return_exceptions=True)
        assert [type(each) for each in burst[4:]] == [Busy] * 5
        assert "max_pending" in burst[-1].message + str(burst[-1].tried)
        assert (await shop.propose(Pay("ann", id="first"), id="w")).replayed
        await shop.propose(Cancel("first"))
        await shop.propose(Pay("cy"))
        await shop.client.resume("bank")
        assert (len(await shop.endings()), len(shop.paid)) == (6, 5)


@simulated
async def test_commands_without_an_index_count_against_the_limit(monkeypatch):
    keep_in_queue(monkeypatch)
    async with (shop := Shop(max_pending=5)).running(1):
        await shop.propose(Pay("ann", times=5))
        with pytest.raises(Busy):
            await shop.propose(Pay("ann"), timeout_s=1)
        with pytest.raises(Busy):
            await shop.client.submit(Command("c", "bank", "pay"), timeout_s=1)


@simulated
async def test_scheduled_commands_that_keep_proposals_out_are_reported():
    async with (shop := Shop(max_pending=1)).running(1):
        await shop.propose(Pay("ann", id="a", in_s=10**7))
        assert await shop.causes() == ["full"]
        with pytest.raises(Busy):
            await shop.propose(Pay("bob"), timeout_s=1)
        assert await shop.causes() == ["stalled"]
        await shop.client.cancel("a")
        assert (await shop.causes(), await (await shop.command(Pay("bob"))).result()) == ([], "paid bob")


@simulated
async def test_proposals_cannot_pile_up_commands_behind_a_scheduled_one():
    async with (shop := Shop(max_pending=3)).running(1):
        await shop.propose(Pay("ann", id="a", lane="l", in_s=10**7))
        for name in ("bob", "cat", "dan"):
            await shop.propose(Pay(name, lane="l"))
            await eventually_async(lambda: not shop.state("n1").index_queue)
        with pytest.raises(Busy, match="behind the scheduled ones"):
            await shop.propose(Pay("eve", lane="l"), timeout_s=1)
        assert await shop.causes() == ["stalled"]
        await shop.client.cancel("a")
        assert (await (await shop.command(Pay("eve", lane="l"))).result(), await shop.causes()) == ("paid eve", [])


async def test_an_invalid_command_blocks_a_lane_of_a_configured_resource_until_it_is_discarded():
    config = """
    [resources.bank]
    kind = "sqlite"
    path = "bank.db"
    on_dead = "block"
    schema = "CREATE TABLE IF NOT EXISTS paid (name)"
    effects.pay.sql = "INSERT INTO paid VALUES (:to)"
    """
    shop, outbox = Shop(), Outbox()
    shop.pay = outbox.declare("pay", resource="bank", payload=Payout)
    async with shop.running(1, outbox=outbox, config=config) as cluster:
        await (await shop.command(Pay("ann", lane="l"))).result()
        bad, behind = await shop.propose(Pay(7, id="bad", lane="l")), await shop.command(Pay("bob", lane="l"))
        await (await shop.command(Pay("cy", lane="other"))).result()  # A free lane would have gone first.
        assert shop.state("n1").commands[behind.operation_id].attempt == 0
        assert "fencepost command discard bad" in await cli(cluster, "status")
        assert f"entry {bad.index}" in await cli(cluster, "command", "show", "bad")
        await cli(cluster, "command", "discard", "bad", "--yes")
        await behind.result()


async def test_after_a_restore_a_waiting_cancellation_is_not_certain_and_default_ids_are_new(tmp_path, monkeypatch):
    async with (shop := Shop()).running(1) as cluster:
        keep_in_queue(monkeypatch)
        await shop.propose(Pay("ann", id="a", then="cancel"))
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        monkeypatch.undo()
        await (await shop.command(Pay("bob"))).result()
        await cluster.stop("n1")
        shutil.rmtree(cluster.folder)
        said = await cli(cluster, "snapshot", "restore", tmp_path / "backup", cluster.folder / "n1", "-o", "json")
        assert "machine that may have been executed since: 1" in said
        await cluster.start()
        await shop.client.release_cluster()
        await (await shop.command(Pay("bob"))).result()
        assert (shop.state("n1").commands["a"].state, len(set(shop.paid))) == ("in-doubt", 2)


@pytest.mark.slow
async def test_after_a_restore_a_repeated_ending_does_not_run_its_naked_command_again(tmp_path):
    def pay_the_agent(ending):
        in_s = 3600 * (ending.request.to == "patient")
        return Pay("agent", id=f"fee-{ending.command_id}", in_s=in_s) if ending.request.to != "agent" else Cancel("-")

    async with (shop := Shop(on_end=pay_the_agent, guarantee="naked", allow_duplicates=True)).running(1) as cluster:
        await shop.client.pause("state-machine")
        await (await shop.command(Pay("patient", id="later"))).result()
        await shop.propose(Pay("cy", id="off", in_s=3600))
        await shop.propose(Cancel("off"))
        await (await shop.command(Pay("ann", id="old"))).result()
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await shop.client.resume("state-machine")
        await eventually_async(lambda: {"fee-off", "fee-old"} <= set(shop.paid))
        await cluster.stop("n1")
        shutil.rmtree(cluster.folder)
        await cli(cluster, "snapshot", "restore", tmp_path / "backup", cluster.folder / "n1")
        await cluster.start()
        await shop.client.release_cluster()
        await shop.client.resume("state-machine")
        await shop.propose(Pay("bob", id="new", in_s=-3600))
        await eventually_async(lambda: "fee-new" in shop.paid)
        states = [shop.state("n1").commands[name].state for name in ("fee-off", "fee-old", "fee-later")]
        assert states == ["in-doubt", "in-doubt", "committed"]
        assert sorted(shop.paid) == ["fee-new", "fee-off", "fee-old", "later", "new", "old"]


@dataclass
class NewerPayout(Payout):
    currency: str = "EUR"


@simulated
async def test_nodes_that_encode_a_payload_differently_get_the_leaders_command(monkeypatch):
    shops = {name: Shop() for name in ("n1", "n2", "n3")}
    shops["n2"].payout, shops["n3"].payout = NewerPayout, str
    async with (shop := shops["n1"]).running(machine=lambda path: shops[path.stem].machine(path)) as cluster:

        async def agree():
            await eventually_async(lambda: len({shop.state(name).state_digest() for name in shops}) == 1, within_s=5)

        await cluster.transfer_leadership("n1")
        keep_in_queue(monkeypatch)
        command = await shop.command(Pay("ann", id="a"))
        await agree()
        monkeypatch.undo()
        await command.result()
        await shop.endings()
        shop.payout = NewerPayout
        await cluster.restart()
        assert await shop.endings() == [["a", "succeeded", "ann"]]
        await agree()
        assert {shop.state(name).commands["a"].payload for name in shops} == {b'{"to":"ann"}'}


@simulated
async def test_a_command_of_an_undefined_effect_waits_and_is_reported():
    shop = Shop()
    shop.act = lambda context, *_: enqueue(context, "bank", "refund", {"to": "ann"}, id="r", metadata={"k": "v"})
    async with shop.running(1):
        await shop.propose(Pay(""))
        assert await eventually_async(shop.causes) == ["undefined"]
        command = await shop.client.get("r")
        assert (command.state, command.payload, command.metadata) == ("committed", '{"to":"ann"}', {"k": "v"})


@simulated
async def test_a_wait_ends_with_its_node():
    async with (shop := Shop()).running(1) as cluster:
        waiting = asyncio.create_task((await shop.command(Pay("ann", in_s=3600))).result(timeout_s=7200))
        await cluster.stop("n1")
        with pytest.raises(OutcomeUnknown):
            await waiting


@simulated
async def test_a_node_that_has_missed_a_redrive_does_not_report_the_old_failure():
    async with (shop := Shop()).running() as cluster:
        follower = await cluster.follower()
        [command] = (await cluster.nodes[follower].propose(Pay("nobody", id="a"))).commands
        await shop.endings()
        cluster.partition(follower)
        shop.declines = False
        await shop.client.redrive("a")
        with pytest.raises(OutcomeUnknown):
            await command.result(timeout_s=2)
        cluster.heal()
        assert await command.result() == "paid nobody"
