"""A repeat of a command has the same id, and new work has a new one."""

import asyncio
import random
import shutil
import uuid
from contextlib import AsyncExitStack, suppress

import pytest

from fencepost import ApplyContext, CommandFailed, ProposalRetention, SqliteMachine, enqueue, enqueue_cancel
from fencepost.base.errors import StorageCorrupt
from fencepost.base.operation_ids import new_operation_id
from fencepost.machines.applying.applier import Orders
from fencepost.machines.applying.command_ids import id_of_use
from fencepost.outbox.state.forgotten_ids import could_return
from fencepost.testing import check_state_machine, enqueued

from ...embedded.support import Add, Counters
from ...embedded.upgrades import cli
from ...floor import at_level
from ...waiting import eventually_async
from ..applying import embedded, proposal, say
from ..disk.support import pass_time, simulated
from .support import Cancel, Pay, Shop, both

slow = pytest.mark.slow


@slow
@both
async def test_a_retry_after_a_restore_has_the_same_ids_and_another_proposal_has_others(on_disk, tmp_path):
    async with (shop := Shop(on_disk)).running(1) as cluster:
        await shop.propose(Pay("ann"), id="before")
        await shop.endings()
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        told = []
        for changes in ([Pay("bob", times=2), Pay("eve")], [Pay("bob", times=2), Pay("joe")]):
            for name, change in zip("ab", changes, strict=True):
                told.append([each.operation_id for each in (await shop.propose(change, id=name)).commands])
            assert len(await shop.endings()) == 4
            await cluster.stop("n1")
            shutil.rmtree(cluster.folder)
            await cli(cluster, "snapshot", "restore", tmp_path / "backup", cluster.folder / "n1")
            await cluster.start()
            await shop.client.release_cluster()
        assert told[0] == told[2]
        assert len(set(shop.paid)) == 5
        assert not any(could_return(name, 0) for name in shop.paid)


@slow
@both
@simulated
async def test_an_id_that_is_used_every_week_pays_every_week_and_once_after_a_restore(on_disk):
    async def week():
        await pass_time(3)
        await shop.propose(Cancel("nothing"), id=str(len(shop.paid)))
        assert await (await shop.propose(Pay("ann"), id="w" * 256)).commands[0].result() == "paid ann"
        await shop.endings()

    async with (shop := Shop(on_disk)).running(1, retention=ProposalRetention(seconds=1)) as cluster:
        for number in range(5):
            await week()
            if number == 2:
                await cluster.nodes["n1"].snapshot()
            await cluster.restart()
        assert len(set(shop.paid)) == 5
        if not on_disk:  # Only the log is put back here, and not a machine's own files.
            saved = shop.save_log()
            await week()
            await shop.restore(saved)
            await week()
            assert (len(set(shop.paid)), shop.paid[-1]) == (6, shop.paid[-2])


@slow
@both
@pytest.mark.parametrize("in_s", [3600, 0], ids=["in time", "too late"])
@simulated
async def test_a_command_runs_after_the_machine_has_cancelled_its_id(on_disk, in_s):
    async with (shop := Shop(on_disk)).running() as cluster:
        names = ["a", "a~again-1", "a~again-2"]
        for name in names:
            for _ in range(2):
                command = await shop.command(Pay("ann", id="a", in_s=in_s))
                assert command.operation_id == name
            if not in_s:
                await command.result()
            for _ in range(2):
                await shop.propose(Cancel("a"))
            await shop.endings()
            if name == names[1]:
                await cluster.nodes[await cluster.leader()].snapshot()
            await cluster.restart(*cluster.names)
        assert await (await shop.command(Pay("bob", id="a"))).result() == "paid bob"
        first = [[name, "cancelled" if in_s else "succeeded", "ann"] for name in names]
        assert await shop.endings() == [*first, ["a~again-3", "succeeded", "bob"]]
        assert (await shop.causes(), shop.paid) == ([], names * (not in_s) + ["a~again-3"])


@slow
@both
@simulated
async def test_proposals_of_one_batch_see_each_others_cancellations_but_not_a_rejected_ones(on_disk):
    async with (shop := Shop(on_disk)).running():
        later, rejected = Pay("ann", id="a", in_s=3600), Pay("ann", id="b", then="reject")
        changes = later, Cancel("a"), later, Cancel("a"), Pay("bob", id="a"), rejected, Cancel("b"), Pay("eve", id="b")
        node = shop.cluster.nodes[await shop.cluster.leader()]
        await asyncio.gather(*map(node.propose, changes), return_exceptions=True)
        assert [state for _, state, _ in sorted(await shop.endings())] == ["cancelled"] * 2 + ["succeeded"] * 2
        assert sorted(shop.paid) == ["a~again-2", "b"]


@slow
@at_level(8)
@simulated
async def test_rules_of_level_8_keep_their_ids():
    async with (shop := Shop()).running(1):
        assert (await shop.propose(Pay("ann"), id="w")).commands[0].operation_id.startswith("entry-")
        await shop.propose(Pay("ann", id="a", then="cancel"))
        assert (await shop.command(Pay("ann", id="a"))).operation_id == "a"


@slow
@pytest.mark.parametrize("in_s", [3600, 0], ids=["in time", "too late"])
async def test_an_id_from_before_the_upgrade_is_a_dead_letter_only_once(in_s):
    async with AsyncExitStack() as stack:
        with at_level(8):
            cluster = await stack.enter_async_context((shop := Shop()).running(1))
            command = await shop.command(Pay("ann", id="a", in_s=in_s))
            if not in_s:
                await command.result()
        await cluster.restart("n1")
        state = cluster.nodes["n1"]._started.server.applier.cluster
        await eventually_async(
            lambda: state.machine.admitted and state.machine.admitted.rules >= 4, what="the new rules"
        )
        await shop.propose(Cancel("a"))
        with pytest.raises(CommandFailed, match="after its cancellation"):
            await (await shop.command(Pay("ann", id="a"))).result()
        await shop.propose(Cancel("a"))
        assert await (await shop.command(Pay("ann", id="a"))).result() == "paid ann"


@pytest.mark.parametrize("seed", range(3))
def test_one_call_of_apply_names_and_cancels_as_a_list_of_all_uses_would(seed):
    chance, context = random.Random(seed), ApplyContext(1, 1, 0)
    uses: dict[str, list[str]] = {name: [] for name in ("a", "ü" * 128, str(uuid.UUID(int=5)))}
    running: dict[str, str] = {}
    for _ in range(150):
        name = chance.choice(list(uses))
        if chance.random() < 0.5:
            enqueue_cancel(context, running.get(name, name) if chance.random() < 0.5 else name)
            running.pop(name, None)
        else:
            given = enqueue(context, "bank", "pay", {}, id=name)
            if name not in running:
                assert given not in uses[name]
                assert (given == name) is (not uses[name])
                uses[name].append(given)
            assert running.setdefault(name, given) == given
        assert {each.operation_id for each in enqueued(context)} == set(running.values())
    assert all(uuid.UUID(each) for each in uses[str(uuid.UUID(int=5))])


def test_the_ids_of_later_uses_never_change():
    assert id_of_use("a", 12) == "a~again-12"
    assert id_of_use(str(uuid.UUID(int=5)), 1) == "5a357ecd-cf81-4bb9-8639-c141764f8e16"
    assert id_of_use("x" * 250, 1) == "x" * 32 + "~again-02e74ea5-5cdc-47d8-81ce-7c9bc4d18264"
    machine = paying()
    say(machine, 1, proposal("", 1, "order-1"))
    assert [each.id for each in machine.enqueued] == ["proposal-4cc4c24830b0b0bb5524206142af4bdd-0"]


@slow
@simulated
async def test_two_clusters_that_share_a_provider_give_the_same_proposal_other_ids():
    ids = set()
    for name in ("north", "south"):
        async with (shop := Shop(True)).running(1, cluster_id=name):
            ids.add((await shop.propose(Pay("ann"), id="order-1")).commands[0].operation_id)
    assert len(ids) == 2


class Paying(Counters):
    def apply(self, context: ApplyContext, command: Add) -> int:
        with suppress(Exception):
            enqueue(context, "bank", "pay", {}, id=command.name or None)
        return 0


def paying():
    machine = embedded(Paying())
    machine.orders = Orders(rules=4)
    return machine


def test_only_ids_that_can_be_made_again_take_room():
    machine = paying()
    for index, name in enumerate(("", new_operation_id(10**18)), 1):
        say(machine, index, proposal("", 1, name), 10**18)
        assert machine.enqueued
    assert machine.ids.commands.count == 0


def test_a_damaged_volume_stops_the_node_although_apply_has_caught_the_error():
    machine = paying()
    for index in range(1, 9):
        say(machine, index, proposal(str(index)))
    for volume in machine.ids.commands.volumes:
        volume.read = lambda offset, length: bytes(length)
    with pytest.raises(StorageCorrupt):
        say(machine, 9, proposal("1"))


@slow
@pytest.mark.parametrize("apply_on", ["all", "leader"])
def test_the_check_of_a_machine_gives_the_ids_that_a_cluster_would(apply_on):
    def apply(db, context: ApplyContext, user: str) -> None:
        enqueue_cancel(context, user)
        given.add(name := enqueue(context, "bank", "pay", {}, id=user))
        db.execute("INSERT INTO renewals VALUES (?)", [name])

    def make(path):
        return SqliteMachine(path, schema="CREATE TABLE renewals (id UNIQUE)", apply=apply, apply_on=apply_on)

    given = set()
    check_state_machine(make, ["ada"] * 3, other_processes=False)
    assert given == {"ada", "ada~again-1", "ada~again-2"}
