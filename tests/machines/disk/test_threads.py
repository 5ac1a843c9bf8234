"""A machine on disk that is slow or blocked, on real threads and on virtual time."""

import asyncio
import threading

import pytest

from fencepost import Busy, OutcomeUnknown
from fencepost.base.units import SECOND

from ...waiting import eventually_async
from .support import accounts, deposit, pass_time, simulated

pytestmark = pytest.mark.slow


@simulated
async def test_a_slow_machine_refuses_proposals_and_keeps_its_leader():
    async with accounts(3) as cluster:
        node = cluster.nodes[await cluster.leader()]
        term = node.status.term
        for each in cluster.nodes.values():
            slow_down(each, 2)
        await node.propose(1)
        errors = []
        for _ in range(100):
            errors += await asyncio.gather(node.propose(1, timeout_s=0.2), return_exceptions=True)
            assert node.status.commit_index - node.status.applied_index <= 4  # One of them records the outcomes.
        assert {Busy, OutcomeUnknown} <= set(map(type, errors))
        for each in cluster.nodes.values():
            slow_down(each, 0)
        await pass_time(3)
        assert await node.read(int) <= 1 + sum(type(error) is not Busy for error in errors)
        assert (node.status.role, node.status.term) == ("leader", term)


async def test_a_blocked_query_holds_up_neither_writes_nor_later_reads(tmp_path):
    began, gate = threading.Event(), threading.Event()
    async with accounts(1, folder=tmp_path) as cluster:
        node = cluster.nodes["n1"]
        first = await node.propose(1)
        slow = asyncio.create_task(node.read_with_index(lambda balance: (began.set(), gate.wait(30), balance)[2]))
        await eventually_async(began.is_set)
        second = await node.propose(1)
        assert await node.read(int) == 2
        with pytest.raises(ZeroDivisionError):
            await node.read(lambda balance: balance / 0)
        gate.set()
        balance, index = await slow
        assert balance == 1
        assert first.index <= index < second.index


async def test_a_batch_that_outlasts_its_node_is_not_committed(tmp_path):
    gate = threading.Event()
    async with accounts(1, folder=tmp_path) as cluster:
        files = cluster.files["n1"]
        files.hooks["apply"] = lambda: gate.wait(30)
        proposing = asyncio.create_task(cluster.nodes["n1"].propose(1))
        await eventually_async(lambda: files.calls)
        assert await cluster.nodes["n1"].read(int, consistency="stale") == 0
    with pytest.raises(OutcomeUnknown):
        await proposing
    gate.set()
    await eventually_async(lambda: "close" in files.calls)
    assert files.calls == ["apply", "close"]


def slow_down(node, seconds):
    node._started.server.staging.host._runner.duration_ns = lambda: seconds * SECOND


@pytest.mark.parametrize("hanging", [["n1"], ["n2"], ["n1", "n2", "n3"]])
@simulated
async def test_a_machine_that_hangs_is_neither_ready_nor_healthy_until_it_has_caught_up(hanging):
    async with accounts(3) as cluster:
        await cluster.transfer_leadership("n1")
        leader = cluster.nodes["n1"]
        term, findings = (await leader.propose(1)).term, leader._started.server.health.findings
        await pass_time(1)
        for name in hanging:
            slow_down(cluster.nodes[name], 6)
        await asyncio.gather(leader.propose(1, timeout_s=1), pass_time(4), return_exceptions=True)
        assert [name for name in cluster.names if not cluster.nodes[name].status.ready] == hanging
        assert [each.message.split()[0] for each in findings()] == hanging
        await pass_time(4)
        assert all(node.status.ready for node in cluster.nodes.values())
        assert (findings(), leader.status.term) == ([], term + (hanging == ["n1"]))  # It hands over if that helps.


@simulated
async def test_a_node_that_is_elected_with_a_long_backlog_hands_over():
    async with accounts(3) as cluster:
        await cluster.transfer_leadership("n1")
        slow_down(cluster.nodes["n2"], 60)
        await cluster.nodes["n1"].propose(1)
        await cluster.nodes["n1"].transfer_leadership("n2")
        assert (await cluster.nodes["n1"].propose(1, id="a", timeout_s=10)).result == 2


@simulated
async def test_a_restart_waits_for_the_machine_that_outlasts_its_node():
    async with accounts(1) as cluster:
        await cluster.nodes["n1"].propose(1)
        slow_down(cluster.nodes["n1"], 4)
        with pytest.raises(OutcomeUnknown):
            await cluster.nodes["n1"].propose(1, timeout_s=0.1)
        await cluster.restart()
        assert "close" in cluster.files["n1"].calls
        assert await cluster.nodes["n1"].read(int) == 2


@simulated
async def test_the_results_of_a_batch_are_dropped_if_a_snapshot_replaces_the_state_meanwhile():
    async with accounts(3) as cluster:
        await cluster.transfer_leadership("n1")
        leader, slow = cluster.nodes["n1"], cluster.nodes["n3"]
        await slow.read(int)
        slow_down(slow, 20)
        await leader.propose(1)
        await eventually_async(lambda: slow._started.server.staging.busy)
        slow_down(slow, 0)
        cluster.partition("n3")
        await pass_time(3)  # The leader stops keeping its log for a member that is silent.
        await deposit(leader, 5)
        await leader.snapshot()
        cluster.heal()
        await eventually_async(lambda: slow._started.server.raft.snapshot)
        assert "apply" not in cluster.files["n3"].calls, "the batch has ended before the snapshot arrived"
        assert await slow.read(int, timeout_s=60) == 6
        await cluster.transfer_leadership("n3")
        assert (await slow.propose(10)).result == 16
