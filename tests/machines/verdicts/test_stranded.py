"""If no connected voter has a state to give, waiting does not help. The remedy says what does."""

import pytest

from fencepost import ApplyContext
from fencepost.api.machine import KeepState
from fencepost.base.errors import StorageCorrupt

from ..disk.support import accounts, deposit, pass_time, simulated
from .support import Stores, add, corrected, faulty

pytestmark = pytest.mark.slow


def doubling(db, context: ApplyContext, item: str) -> int:
    return add(db, item, 2)


async def remedies(fleet):
    leader = next(node for node in fleet.nodes.values() if node.status.role == "leader")
    return {each.remedy for each in leader._started.server.health.findings() if each.cause == "node-stalled"}


async def strand(fleet, apply):
    """Release ``apply`` on two nodes, which give way, and lose the third. Returns the remedy."""
    await fleet.transfer_leadership("n3")
    await fleet.nodes["n3"].propose("tea")
    await fleet.deploy(fleet.release(apply), "n1")
    for _ in range(4):
        await fleet.nodes["n3"].propose("Tea")
        await pass_time(0.5)
    assert await remedies(fleet) == {"fencepost status"}
    await fleet.stop("n2")
    await fleet.nodes["n3"].propose("Tea")
    await fleet.stop("n3", hand_over=False)
    await fleet.deploy(fleet.release(apply), "n2")
    await pass_time(2)
    [remedy] = await remedies(fleet)
    assert remedy.startswith("no connected voter has a state to copy, so start n3; if that is impossible, ")
    return remedy


@simulated
async def test_one_of_the_states_that_have_given_way_can_be_kept():
    async with Stores(*[corrected] * 3) as fleet:
        assert (await strand(fleet, doubling)).endswith("choose among n1, n2 with:  fencepost machine keep NODE")
        assert "the state of n1 differs at entry" in (await fleet.ask(KeepState("n1"))).loss
        await fleet.nodes["n1"].propose("tea")
        await fleet.copied("n2", fleet.copies["n2"])
        assert (await fleet.stocks())["tea"] == 3


@simulated
async def test_nodes_on_which_apply_raises_need_a_corrected_program():
    async with Stores(*[corrected] * 3) as fleet:
        assert (await strand(fleet, faulty)).endswith("correct the program")
        await fleet.deploy(fleet.release(corrected), "n1", "n2")
        assert await fleet.stocks() == {"tea": 1, "Tea": 5}


@simulated
async def test_files_that_were_all_edited_by_hand_need_no_backup():
    async with Stores(corrected, corrected) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.stocks()
        await fleet.stop(*fleet.names)
        for name in fleet.names:
            fleet.alter(name, "UPDATE stock SET count = 7")
        await fleet.start()
        await pass_time(2)
        [remedy] = await remedies(fleet)
        assert "if you have edited the databases by hand, delete their -sums files and restart the nodes" in remedy
        await fleet.stop(*fleet.names, hand_over=False)
        for path in fleet.folder.glob("*-sums"):
            path.unlink()
        await fleet.start()
        assert await fleet.stocks() == {"tea": 7}


@simulated
async def test_no_restore_is_advised_while_the_other_voters_only_lag():
    async with accounts(3) as cluster:  # Such a machine sends no ballots.
        await cluster.transfer_leadership("n1")
        for name in ("n2", "n3"):
            Stores.delay(cluster, name, 20)
        await deposit(node := cluster.nodes["n1"], 3)
        await pass_time(5)
        node._started.server.staging.host.state.damage = StorageCorrupt("the file is damaged")
        await pass_time(1)
        assert node.status.role == "leader"
        assert await remedies(cluster) == {"fencepost status"}
