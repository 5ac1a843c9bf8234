"""A command or migration that raises costs only itself."""

import asyncio
from contextlib import aclosing

import pytest
from structlog.testing import capture_logs

from fencepost import CommandInvalid, ConfigurationError, FencepostError, Node, ProposalAbandoned, ProposalRejected
from fencepost.raft.node.apply.verdicts import AllowVersion, Dismiss
from fencepost.testing import Cluster

from ...embedded.upgrades import V1, V2, Fleet, Journal
from ..disk.support import accounts, pass_time, simulated
from .support import Stores, corrected, faulty, stock

pytestmark = pytest.mark.slow

UNIQUE = "CREATE UNIQUE INDEX one_each ON stock (count)"


async def abandoned(node, command, **options):
    with pytest.raises(ProposalAbandoned) as raised:
        await node.propose(command, **options)
    return raised.value.message


@pytest.mark.parametrize(("nodes", "down"), [(1, 0), (3, 0), (3, 1), (5, 2)])
@simulated
async def test_one_caller_gets_the_exception_and_the_others_of_its_batch_their_results(nodes, down):
    async with Stores(*[faulty] * nodes) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.stop(*fleet.names[nodes - down :])
        node = fleet.nodes[await fleet.leader()]
        with capture_logs() as logs:
            told = await asyncio.gather(node.propose("tea"), abandoned(node, "Tea", id="bad"), node.propose("tea"))
            assert await abandoned(fleet.nodes["n1"], "Tea", id="bad") == told[1]
        assert told[1] == "nothing was changed, because apply raised KeyError: 'Tea'"
        assert [told[0].result, told[2].result] == [2, 3]
        assert await fleet.stocks() == {"tea": 3}
        assert [each["event"] for each in logs].count("apply_failed") in range(nodes // 2 + 1, nodes - down + 1)
        assert (await fleet.findings())["abandoned"].endswith(", KeyError")
        await fleet.record(Dismiss(node.status.applied_index))
        assert "abandoned" not in await fleet.findings()
        assert not fleet.copies


@pytest.mark.parametrize("slow", ["n1", "n2"])
@simulated
async def test_a_node_whose_log_is_slow_to_get_the_record_does_not_take_itself_for_the_odd_one(slow):
    async with Stores(faulty, faulty, faulty) as fleet:
        await fleet.transfer_leadership("n1")
        term = (await (node := fleet.nodes["n1"]).propose("tea")).term
        fleet.nodes[slow]._started.server.writer.duration_ns = lambda: 40_000_000
        for _ in range(5):
            await asyncio.gather(abandoned(node, "Tea"), node.propose("tea"))
            await pass_time(0.2)
        assert (await fleet.stocks(), fleet.copies, node.status.term) == ({"tea": 6}, {}, term)


@simulated
async def test_a_corrected_program_does_not_apply_it_in_a_replay_nor_on_a_member_that_was_down():
    async with Stores(faulty, faulty, faulty) as fleet:
        await fleet.nodes["n3"].propose("tea")
        await fleet.stop("n3")
        message = await abandoned(fleet.nodes["n1"], "Tea", id="bad")
        await fleet.deploy(fleet.release(corrected), "n3", "n2")
        await fleet.stop("n1")
        for path in fleet.folder.glob("n1.state*"):
            path.unlink()
        await fleet.deploy(fleet.release(corrected), "n1")
        assert await abandoned(fleet.nodes["n3"], "Tea", id="bad") == message
        assert await fleet.stocks() == {"tea": 1}
        await fleet.nodes["n3"].propose("Tea", id="new")
        async with aclosing(fleet.nodes["n1"].entries()) as entries:
            assert [(await anext(entries)).operation_id for _ in range(2)] == ["", "new"]
        await pass_time(3)
        assert not fleet.copies


@pytest.mark.parametrize("leader", ["n1", "n2"])
@pytest.mark.parametrize("down", [(), ("n3",)])
@simulated
async def test_a_node_that_fails_alone_gives_way(leader, down):
    async with Stores(faulty, corrected, corrected) as fleet:
        await fleet.nodes["n3"].propose("tea")
        await fleet.stop(*down)
        await fleet.transfer_leadership(leader)
        assert (await fleet.nodes["n1"].propose("Tea", id="a")).result == 1
        await fleet.copied("n1")
        await fleet.start()
        assert await fleet.stocks() == {"tea": 1, "Tea": 1}
        assert (fleet.copies, await fleet.findings()) == ({"n1": 1}, {})


@pytest.mark.parametrize("leader", ["n1", "n2"])
@simulated
async def test_a_node_that_succeeds_alone_shows_that_to_nobody(leader):
    async with Stores(corrected, faulty, faulty) as fleet:
        await fleet.transfer_leadership(leader)
        await (node := fleet.nodes["n1"]).propose("tea")
        proposing, seen = asyncio.ensure_future(abandoned(node, "Tea", id="a")), []
        while not fleet.copies:
            seen.append(await node.read(stock))
        await proposing
        assert all(each == {"tea": 1} for each in seen)
        assert await fleet.stocks() == {"tea": 1}


@simulated
async def test_the_option_keeps_the_stop_and_skip_entries_can_be_removed_afterwards():
    async with Stores(faulty, faulty, faulty, on_error="stop") as fleet:
        with pytest.raises(FencepostError):
            await fleet.nodes["n1"].propose("Tea", id="bad", timeout_s=5)
        index = fleet.nodes["n1"]._started.server.staging.failure.index
        assert all(f"skip_entries=[{index}]" in error.next_step for error in await fleet.failures())
        fleet._options["skip_entries"] = [index]
        await fleet.start()
        await fleet.nodes["n1"].propose("tea")
        del fleet._options["skip_entries"]
        fleet.programs["n4"] = fleet.release(corrected)
        await fleet.nodes["n1"].add_member("n4", await fleet.start_new("n4"))
        with pytest.raises(CommandInvalid, match="skip_entries"):
            await fleet.nodes["n4"].propose("Tea", id="bad")
        await pass_time(3)
        assert (await fleet.stocks(), fleet.copies) == ({"tea": 1}, {})


@pytest.mark.parametrize("nodes", [1, 2, 3])
@simulated
async def test_a_mistyped_index_in_skip_entries_discards_no_acknowledged_proposal(nodes):
    async with Fleet(*[Careless] * nodes) as fleet:
        acknowledged = (await fleet.nodes["n1"].propose("a")).index
        with pytest.raises(FencepostError):
            await fleet.nodes["n1"].propose("Bad", timeout_s=5)
        index = fleet.nodes["n1"]._started.server.staging.failure.index
        await fleet.failures()
        fleet._options["skip_entries"] = [acknowledged, index]
        await fleet.start()
        await fleet.nodes["n1"].propose("b")
        assert [await fleet.lines(name) for name in fleet.names] == [["a", "b"]] * nodes


@pytest.mark.parametrize(("nodes", "rebuilt"), [(2, 1), (3, 2)])
@simulated
async def test_a_settled_entry_in_skip_entries_neither_splits_nor_stalls_the_replicas(nodes, rebuilt):
    async with Stores(*[corrected] * nodes) as fleet:
        fleet._options["skip_entries"] = [(await fleet.nodes["n1"].propose("tea")).index]
        await fleet.nodes["n1"].propose("tea")
        await pass_time(1)
        await fleet.stop(*fleet.names)
        for path in [path for name in fleet.names[:rebuilt] for path in fleet.folder.glob(f"{name}.state*")]:
            path.unlink()
        await fleet.start()
        await pass_time(10)
        assert (await fleet.stocks(), await fleet.findings(), fleet.copies) == ({"tea": 2}, {}, {})


@simulated
async def test_skip_entries_that_were_left_behind_hit_no_command_after_a_restore():
    async with Fleet(V1, incarnation=2) as fleet:
        index = (await fleet.nodes["n1"].propose("a")).index
        fleet._options["skip_entries"] = range(index + 1, index + 20)
        for command in "bc":
            await fleet.restart()
            await fleet.nodes["n1"].propose(command)
        assert [line[0] for line in await fleet.lines("n1")] == ["a", "b", "c"]


class Careless(Journal):
    def apply(self, index: int, term: int, command: str) -> int:
        if command == "no":
            raise ProposalRejected("not that")
        self.lines.append(command)
        if command.istitle():
            raise KeyError(command)
        return len(self.lines)


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_a_machine_in_memory_can_choose_to_be_rebuilt(nodes, snapshot):
    async with Fleet(*[Careless] * nodes, on_error="abandon") as fleet:
        await (node := fleet.nodes["n1"]).propose("a", id="a")
        for each in fleet.nodes.values() if snapshot else ():
            await each.snapshot()
        await node.propose("b")
        await asyncio.gather(node.propose("c"), abandoned(node, "D"), abandoned(node, "E"), node.propose("f"))
        assert (await node.propose("a", id="a")).replayed
        assert [await fleet.lines(name) for name in fleet.names] == [["a", "b", "c", "f"]] * nodes


@simulated
async def test_another_machine_on_disk_is_rebuilt_by_opening_it_again():
    async with accounts(3, on_error="abandon") as cluster:
        node = cluster.nodes[await cluster.leader()]
        await node.propose(1, id="first")
        await node.snapshot()

        def spoil(machine, apply):
            machine.apply = lambda context, cents: apply(context, cents) // (cents - 7)

        for machine in cluster.machines.values():
            spoil(machine, machine.apply)
        await asyncio.gather(node.propose(8), abandoned(node, 7), node.propose(8))
        assert (await node.propose(1, id="first")).replayed
        assert [await each.read(int) for each in cluster.nodes.values()] == [17] * 3
        assert not any("restore" in each.calls for each in cluster.files.values())


@simulated
async def test_another_machine_on_disk_that_has_succeeded_alone_takes_the_state_of_a_snapshot():
    async with accounts(3, on_error="abandon") as cluster:
        await cluster.transfer_leadership("n1")
        await (node := cluster.nodes["n1"]).propose(3)
        await pass_time(1)
        for name in ("n1", "n2"):
            cluster.machines[name].apply = lambda context, cents: cents // 0
        # As if n3 went down after it has applied the entry, and before it learns the verdict.
        cluster.nodes["n3"]._started.server.verdicts.checker.repair.give_way = lambda *difference, **options: None
        await abandoned(node, 100)
        await cluster.stop("n3", hand_over=False)
        assert cluster.files["n3"].written[0] == 103
        for _ in range(3):
            async with node.lead("other entries"):
                pass
        await node.snapshot()
        await cluster.start("n3")
        assert await cluster.nodes["n3"].read(int) == 3


@simulated
async def test_a_machine_in_memory_rejects_and_subscribers_never_see_that():
    async with Fleet(Careless) as fleet:
        for name in (None, "x", "x"):
            with pytest.raises(ProposalRejected, match="not that"):
                await fleet.nodes["n1"].propose("no", id=name)
        await fleet.nodes["n1"].propose("yes")
        await fleet.nodes["n1"].snapshot()
        for _ in range(2):
            async with aclosing(fleet.nodes["n1"].entries()) as entries:
                assert (await anext(entries)).command == "yes"
            await fleet.restart()


@simulated
async def test_options_that_cannot_work_are_refused():
    class WithoutSnapshot(V1):
        snapshot = None

    with pytest.raises(ConfigurationError, match='pass "abandon" or "stop"'):
        Node(Fleet(V1).settings_of("n1"), V1(), on_error="ignore")
    with pytest.raises(ConfigurationError, match="cannot be rebuilt"):
        await Cluster(1, machine=WithoutSnapshot, on_error="abandon").start()


@pytest.mark.parametrize("remedy", ["rollback", "release", "data"])
@simulated
async def test_a_failed_migration_leaves_the_old_version(remedy):
    async with Stores(faulty, faulty, faulty) as fleet:
        await asyncio.gather(*map(fleet.nodes["n1"].propose, ["tea", "milk"]))
        with capture_logs() as logs:
            await fleet.deploy(fleet.release(faulty, migrations=[UNIQUE]), *fleet.names)
            await pass_time(3)
        assert [each["event"] for each in logs].count("apply_failed") in (2, 3)  # One node may be told before it tries.
        assert (await fleet.findings())["migration-failed"].endswith(": IntegrityError")
        assert (await fleet.nodes["n1"].propose("tea")).result == 2
        assert {node.status.machine_version for node in fleet.nodes.values()} == {1}
        if remedy == "rollback":
            await fleet.deploy(fleet.release(faulty), *fleet.names)
        elif remedy == "release":
            await fleet.deploy(fleet.release(faulty, migrations=["CREATE INDEX any ON stock (count)"]), *fleet.names)
        else:
            await fleet.record(Dismiss(fleet.nodes["n1"].status.applied_index))
        await fleet.reaches(1 if remedy == "rollback" else 2)
        assert ("migration-failed" in await fleet.findings()) == (remedy == "rollback")
        await pass_time(3)
        assert (await fleet.stocks(), fleet.copies) == ({"tea": 2, "milk": 1}, {})


@simulated
async def test_an_operator_can_say_when_the_version_rises():
    async with Fleet(V1, V1, V1, hold_version=True) as fleet:
        await fleet.nodes["n1"].propose("a")
        await fleet.deploy(V2, *fleet.names)
        await pass_time(3)
        assert (await fleet.nodes["n1"].propose("b")).result == 1
        assert "machine upgrade" in fleet.nodes["n1"].status.version_held_back_by["n2"]
        await Stores.record(fleet, AllowVersion(2))
        await fleet.reaches(2)


@simulated
async def test_the_word_for_a_migration_that_has_failed_does_not_hold_for_the_next_release():
    async with Stores(faulty, hold_version=True) as fleet:
        await asyncio.gather(*map(fleet.nodes["n1"].propose, ["tea", "milk"]))
        await fleet.deploy(fleet.release(faulty, migrations=[UNIQUE]), "n1")
        await fleet.leader()
        await fleet.record(AllowVersion(2))
        assert "migration-failed" in await fleet.findings()
        await fleet.deploy(fleet.release(faulty, migrations=[""]), "n1")
        await pass_time(2)
        assert "machine upgrade" in fleet.nodes["n1"].status.version_held_back_by["n1"]
        await fleet.record(AllowVersion(2))
        await fleet.reaches(2)
