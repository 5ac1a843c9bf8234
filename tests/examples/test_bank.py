"""examples/bank: an account is debited unless its payout's latest ending is failed or cancelled."""

import itertools
import sqlite3
import sys
from contextlib import closing

import pytest

from fencepost import ApplyContext, CommandFailed, CommandState, Ending, ProposalRejected
from fencepost.testing import Cluster, check_state_machine, enqueued, simulate
from tests.project.tree import ROOT
from tests.waiting import eventually_async

from .programs import Processes, copied, module

BALANCE_AFTER = {"succeeded": 70, "in-doubt": 70, "dead": 70, "failed": 100, "cancelled": 100}


@pytest.fixture
def bank(tmp_path, monkeypatch):
    provider = module(ROOT / "examples" / "bank" / "provider.py")
    provider.FILE = tmp_path / "provider.db"
    monkeypatch.setitem(sys.modules, "provider", provider)
    return module(ROOT / "examples" / "bank" / "bank.py")


@pytest.fixture
def apply(bank):
    """Applies a command without a cluster, and returns ada's balance and what was enqueued."""

    def apply(command):
        bank.apply(db, context := ApplyContext(index=1, term=1, time_ns=1), command)
        return bank.balance(db, "ada"), enqueued(context)

    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(bank.SCHEMA)
        apply(bank.Deposit("ada", 100))
        yield apply


def settled(bank, payout_id, state):
    return bank.Settled(Ending(command_id=payout_id, resource="provider", effect="pay", state=CommandState(state)))


@pytest.mark.parametrize("first", BALANCE_AFTER)
def test_balance_follows_the_latest_ending(bank, apply, first):
    cents, [payout] = apply(bank.Withdraw("ada", 30, "bob"))
    assert (cents, payout.resource, payout.effect) == (70, "provider", "pay")
    for state in itertools.chain([first], *itertools.product(BALANCE_AFTER, repeat=2)):
        assert apply(settled(bank, payout.operation_id, state)) == (BALANCE_AFTER[state], [])


def test_overdraft_and_unknown_payout_are_rejected(bank, apply):
    for command in (bank.Withdraw("ada", 101, "bob"), bank.Withdraw("eve", 1, "bob"), settled(bank, "x", "failed")):
        with pytest.raises(ProposalRejected):
            apply(command)
    assert apply(bank.Withdraw("ada", 100, "bob"))[0] == 0


@pytest.mark.slow
def test_machine_is_deterministic(bank):
    commands = [bank.Deposit("ada", 100), *[bank.Withdraw("ada", 40, "bob")] * 3, settled(bank, "x", "failed")]
    check_state_machine(bank.machine, commands, other_processes=False)


@pytest.mark.slow
def test_declined_payout_is_refunded_until_a_redrive_pays_it(bank):
    async def main():
        async with Cluster(3, machine=bank.machine, outbox=bank.outbox) as cluster, cluster.client() as client:
            node = cluster.nodes[await cluster.follower()]

            async def reaches(cents):
                await eventually_async(lambda: node.read(lambda db: bank.balance(db, "ada") == cents))

            await node.propose(bank.Deposit("ada", 100))
            [payout] = (await node.propose(bank.Withdraw("ada", 30, "closed"))).commands
            await reaches(100)
            await client.redrive(payout.operation_id)
            with pytest.raises(CommandFailed, match="declined"):
                await payout.result()
            bank.provider.transfer = lambda *_: "receipt"
            await client.redrive(payout.operation_id)
            await reaches(70)

    simulate(main())


@pytest.mark.endure
def test_second_run_moves_no_money(tmp_path):
    lines = "30 cents to bob: receipt-1\n50 cents to closed-shop: declined\nada has 70 cents\n"
    with Processes(copied("bank", tmp_path)) as processes:
        assert [processes.run("run.py") for _ in range(2)] == [lines] * 2
