"""SIGTERM stops a node cleanly, even with open connections or running effects."""

import asyncio
import signal
from collections.abc import Callable

import pytest

from fencepost.base.errors import FencepostError
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.state.command_state import CommandState

from ..waiting import eventually_async
from .support import Load, audit, credit, steady, unfinished

pytestmark = [pytest.mark.slow, pytest.mark.servers]

HARD_DEADLINE_S = 15.0
"""The sum of the timeouts of all shutdown stages."""


@pytest.mark.scenario("S45")
async def test_idle_connections_do_not_delay_a_stop(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster()
    cluster.start()
    await cluster.all_ready()
    async with cluster.client() as client:
        await client.submit(credit("one"))
        await client.call_all("status", {})
        # On each port, open one silent connection and one that stops in the middle of a frame.
        idle = [await asyncio.open_connection("127.0.0.1", port) for port in _ports(cluster) for _ in range(2)]
        for _, writer in idle[::2]:
            writer.write(b"FP")
        for node in cluster.nodes:
            assert await cluster.stop(node) == {node: 0}
            assert timed_out(cluster, node) == []
        for _, writer in idle:
            writer.close()


def timed_out(cluster: LocalCluster, node: str) -> list[dict[str, object]]:
    """The log lines of shutdown stages that ran into their timeout."""
    return [line for line in cluster.log_lines(node) if line.get("event") in ("drain_timed_out", "close_timed_out")]


def _ports(cluster: LocalCluster) -> list[int]:
    addresses = [*cluster.endpoints.values(), *cluster.peers.values()]
    return [int(address.rpartition(":")[2]) for address in addresses]


@pytest.mark.scenario("S45")
@pytest.mark.endure
async def test_stop_during_startup_leaves_a_usable_directory(make_cluster: Callable[..., LocalCluster]) -> None:
    """SIGTERM is sent once while Python is still loading, and once right after each node's first log line."""
    cluster = make_cluster()
    cluster.start("n1")
    await cluster.stop("n1", within_s=HARD_DEADLINE_S)
    for node in ("n1", "n2", "n3"):
        cluster.start(node)

        async def spoke(node: str = node) -> bool:
            return bool(cluster.log_path(node).read_bytes())

        await eventually_async(spoke, within_s=20, what=f"the first line of {node}'s log")
        (code,) = (await cluster.stop(node, within_s=HARD_DEADLINE_S)).values()
        # The node exits cleanly, or dies of the signal before it has opened anything.
        assert code in (0, 128 + signal.SIGTERM, -signal.SIGTERM)
    cluster.start()
    await cluster.all_ready()
    assert set((await cluster.stop()).values()) == {0}


@pytest.mark.scenario("S49")
@pytest.mark.requirement(69, 108)
@pytest.mark.endure
async def test_stopping_leader_finishes_running_effects(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster(**steady())
    cluster.start()
    async with cluster.client(timeout_s=60) as client:
        leader = (await cluster.all_ready())["node_id"]
        async with Load(client, [credit(f"op-{n}", "paced") for n in range(600)]) as load:
            await load.answered(100)
            # A slow effect guarantees that one is running when the signal arrives.
            slow = asyncio.ensure_future(client.submit(credit("slow", "slow")))

            async def under_way() -> bool:
                try:
                    found = await client.call("command.get", {"id": "slow"}, endpoint=cluster.endpoints[leader])
                except FencepostError:
                    return False
                return bool(found["state"] == CommandState.DISPATCHED)

            await eventually_async(under_way, within_s=20, what="the slow effect under way")
            assert await cluster.stop(leader) == {leader: 0}
            await load.finished()
            await slow
    assert not load.errors
    cluster.start(leader)
    await cluster.caught_up(int((await cluster.ready())["commit_index"]))
    await cluster.stop()
    found = audit(cluster, load.answers)
    assert found.problems == []
    assert unfinished(found.machine) == []
    # No attempt was lost, because the leader committed every outcome before it stopped.
    assert {operation.lost_attempts for operation in found.machine.commands.values()} == {0}


@pytest.mark.scenario("S45", "S58")
@pytest.mark.endure
async def test_endless_effect_does_not_block_a_stop(make_cluster: Callable[..., LocalCluster]) -> None:
    """The process exits when its wait for running effects times out.

    If the effect writes later, the fence refuses the write.
    """
    cluster = make_cluster(**steady())
    cluster.start()
    leader = (await cluster.ready())["node_id"]
    async with cluster.client() as client:
        answer = asyncio.ensure_future(client.submit(credit("endless", "endless"), timeout_s=60))

        async def under_way() -> bool:
            status = await cluster.status(leader)
            return status is not None and status["resources"]["ledger"]["in_flight"] == 1

        await eventually_async(under_way, within_s=20, what="the effect under way")
        cluster.signal(signal.SIGTERM, leader)
        assert await cluster.exit_code(leader, within_s=HARD_DEADLINE_S) == 0
        answer.cancel()
        await asyncio.gather(answer, return_exceptions=True)
