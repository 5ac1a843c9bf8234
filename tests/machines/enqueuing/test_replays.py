"""What a later release replays, or a command repeats, enqueues nothing new."""

import pytest

from fencepost import ApplyContext, ProposalAbandoned

from ..disk.support import pass_time, simulated
from .support import Pay, Settled, Shop, both


@both
@pytest.mark.parametrize(("nodes", "pause_s"), [(1, 0), (3, 1)])
@simulated
async def test_a_release_that_adds_an_enqueue_does_not_send_it_for_old_entries(on_disk, nodes, pause_s):
    async with (shop := Shop(on_disk)).running(nodes) as cluster:
        await (await shop.command(Pay("ann", id="first"))).result()
        await shop.propose(Pay("bob", times=0))  # The next release enqueues for this.
        await pass_time(pause_s)
        await cluster.stop(*cluster.names, hand_over=not pause_s)
        for path in cluster.folder.glob("*.state*"):
            path.unlink()
        act = shop.act
        shop.act = lambda context, change, note: act(
            context, Pay("cy") if change == Pay("bob", times=0) else change, note
        )
        await cluster.start()
        new = await shop.command(Pay("bob", times=0))
        await shop.endings()
        assert shop.paid == ["first", new.operation_id]


async def refunds_for(*steps):
    """The ids of what the endings enqueue. A step is the id of a new command that fails, or "redrive"."""
    shop, refunds = Shop(), []
    act = shop.act

    def refunding(context: ApplyContext, change, note):
        if isinstance(change, Settled) and change.ending.command_id in steps:
            refunds.append(shop.pay.enqueue(context, shop.payout("refund")))
        act(context, change, note)

    shop.act = refunding
    async with shop.running(1):
        for step in steps:
            await (shop.client.redrive(steps[0]) if step == "redrive" else shop.propose(Pay("nobody", id=step)))
            await shop.endings()
    assert shop.paid == refunds
    return refunds


@simulated
async def test_an_ending_enqueues_under_the_same_default_ids_in_another_history_and_a_new_ending_does_not():
    first = await refunds_for("a", "redrive", "b")
    again = await refunds_for("a", "c", "b", "redrive")  # As after a restore, the entries have other indexes and times.
    assert len(set(first)) == 3
    assert [again[0], again[3], again[2]] == first


@pytest.mark.slow
@simulated
async def test_an_abandoned_ending_is_tried_again_and_an_abandoned_command_enqueues_nothing():
    shop = Shop(on_disk=True)
    act = shop.act

    def failing(context: ApplyContext, change, note):
        act(context, change, note)
        if change == Pay("eve"):
            raise KeyError("eve")

    shop.act, shop.error_at_ending = failing, KeyError
    async with shop.running():
        with pytest.raises(ProposalAbandoned):
            await shop.propose(Pay("eve"))
        await (await shop.command(Pay("ann", id="a"))).result()
        await pass_time(3)
        shop.error_at_ending = None
        assert (await shop.endings(), shop.paid) == ([["a", "succeeded", "ann"]], ["a"])
