"""Testing a machine that enqueues, without a cluster."""

import itertools

import pytest

from fencepost import ApplyContext, Command, CommandInvalid, ConfigurationError, SqliteMachine
from fencepost.testing import StateMachineFaulty, check_state_machine, enqueued

from ..disk.support import simulated
from .support import Cancel, Pay, Payout, Shop, on_every_node


def test_a_context_lists_what_apply_has_enqueued():
    machine, context = Shop().machine(None), ApplyContext(index=7, term=1, time_ns=255)
    for change in (Pay("ann", lane="l", in_s=1), Pay("bob", id="b"), Cancel("b")):
        machine.apply(context, change)
    assert enqueued(context) == [Command("entry-7-ff-0", "bank", "pay", "l", b'{"to":"ann"}', 1_000_000_255)]
    machine.apply(context, Pay(7))
    with pytest.raises(CommandInvalid, match="does not fit"):
        enqueued(context)


@on_every_node
def test_the_check_compares_what_is_enqueued(on_disk):
    shop, numbers = Shop(on_disk), itertools.count()
    check_state_machine(shop.machine, [Pay("ann"), Cancel("a")], other_processes=False)
    with pytest.raises(StateMachineFaulty, match="proposal 1 enqueued an invalid command"):
        check_state_machine(shop.machine, [Pay(7)], other_processes=False)
    shop.payout = lambda to: Payout(f"{to}{next(numbers)}")
    with pytest.raises(StateMachineFaulty, match=r"not deterministic.*enqueued\[0\].payload"):
        check_state_machine(shop.machine, [Pay("ann")], other_processes=False)


def test_a_schema_cannot_enqueue(tmp_path):
    def schema(db, context):
        Shop().pay.enqueue(context, Payout("ann"))

    with pytest.raises(ConfigurationError, match="enqueues a command"):
        SqliteMachine(tmp_path / "state", schema=schema, apply=lambda *_: None).open()


@simulated
async def test_a_context_that_was_kept_takes_no_command():
    shop, kept = Shop(), []
    shop.act = lambda context, *_: kept.append(context)
    async with shop.running(1):
        await shop.propose(Pay(""))
        with pytest.raises(ConfigurationError, match="has been applied"):
            shop.pay.enqueue(kept[0], Payout("ann"))
