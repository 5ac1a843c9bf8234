"""If a component of a node raises or hangs, the node must exit with an error or stop leading.

A fault is triggered in the node's process when a marker file appears next to its configuration.
"""

import asyncio
from collections.abc import Callable

import pytest

from fencepost.base.errors import FencepostError
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.state.codec import Command
from fencepost.testing.cluster.local import Status, node_command

from ..waiting import eventually_async
from .support import Load, audit, credit, status_of, unfinished

pytestmark = [pytest.mark.servers, pytest.mark.endure]

PLANTED = """
import sys, time
MARKER = sys.argv[-1] + ".fault"
def planted(name):
    try:
        with open(MARKER) as file:
            return file.read() == name
    except OSError:
        return False
def before(owner, method, act):
    original = getattr(owner, method)
    def patched(*arguments, **named):
        act()
        return original(*arguments, **named)
    setattr(owner, method, patched)
def raises(owner, method, name):
    def act():
        if planted(name):
            raise RuntimeError("planted into " + name)
    before(owner, method, act)
"""

RAISING = """
from fencepost.outbox.dispatch.dispatcher import Dispatcher
from fencepost.raft.node.apply.machines import Applier
from fencepost.api.service import NodeService
from fencepost.storage.log.store import FileLogStore
from fencepost.transport.peers.link import PeerLink
raises(Applier, "apply", "apply")
raises(FileLogStore, "_collect", "log writer")
raises(Dispatcher, "pump", "dispatcher")
raises(Dispatcher, "_executed", "completion of an effect")
raises(PeerLink, "_failed", "peer sender")
raises(NodeService, "submit", "client port")
"""

HANGING_DISK = """
from fencepost.storage.disk import RealFile
def hang():
    while planted("disk"):
        time.sleep(0.02)
before(RealFile, "sync_data", hang)
"""

BLOCKED_LOOP = """
from fencepost.api.handlers.queries import NodeQueries
from fencepost.api.method import Empty, Request, method, serves
@method("test.block", "read")
class Block(Request[Empty]):
    seconds: float
@serves(Block)
def block(self, request, reply):
    time.sleep(request.seconds)
    while planted("loop"):
        time.sleep(0.02)  # This is the fault: the loop stays blocked until the test removes the file.
    reply(Empty(), None)
NodeQueries.block = block
"""


def plant(cluster: LocalCluster, node: str, fault: str) -> None:
    marker = cluster.folder / f"{node}.toml.fault"
    if fault:
        marker.write_text(fault)
    else:
        marker.unlink(missing_ok=True)


@pytest.mark.scenario("S41")
async def test_component_exception_stops_the_node(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster(nodes=["n1"], command=node_command(PLANTED + RAISING))
    cluster.start()
    parts = ["apply", "log writer", "dispatcher", "completion of an effect"]
    async with cluster.client() as client:
        for part in parts:
            await cluster.ready()
            plant(cluster, "n1", part)
            answer = asyncio.ensure_future(client.submit(credit(part), timeout_s=60))
            assert await cluster.exit_code("n1", within_s=10) == 1, part
            failed = [line for line in cluster.log_lines("n1") if line["event"] == "node failed"]
            assert "RuntimeError" in failed[-1]["error"]
            assert ", in act" in failed[-1]["exception"]
            # After a restart without the fault, the command is executed exactly once.
            plant(cluster, "n1", "")
            cluster.start()
            assert (await answer).state == "succeeded", part
    await cluster.stop()
    found = audit(cluster, parts)
    assert found.problems == []
    assert unfinished(found.machine) == []


@pytest.mark.scenario("S41")
async def test_exception_while_sending_to_a_peer_stops_the_node(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster(command=node_command(PLANTED + RAISING))
    cluster.start()
    leader = (await cluster.ready())["node_id"]
    broken, other = (node for node in cluster.nodes if node != leader)
    await cluster.caught_up(1)
    plant(cluster, broken, "peer sender")
    cluster.kill(other)  # The kill makes the link to that node reconnect, which triggers the fault.
    assert await cluster.exit_code(broken, within_s=10) == 1
    lines = cluster.log_lines(broken)
    assert [line for line in lines if line["event"] == "node failed" and ", in act" in line["exception"]]


@pytest.mark.scenario("S41")
async def test_exception_in_a_request_handler_gives_the_client_an_error(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    """Either the node exits or only that connection is closed. In both cases the client gets an error."""
    cluster = make_cluster(nodes=["n1"], command=node_command(PLANTED + RAISING))
    cluster.start()
    await cluster.ready()
    async with cluster.client() as client:
        plant(cluster, "n1", "client port")
        with pytest.raises(FencepostError):
            await client.submit(credit("during"), timeout_s=1)
        await eventually_async(
            lambda: any(", in act" in line.get("exception", "") for line in cluster.log_lines("n1")),
            within_s=20,
            what="the error in the log",
        )
        plant(cluster, "n1", "")
        if not cluster.running():
            cluster.start()
        await cluster.ready()
        assert (await client.submit(credit("during"))).state == "succeeded"


@pytest.mark.scenario("S07", "S45")
async def test_leader_with_a_hung_disk_steps_down_and_can_be_stopped(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster(command=node_command(PLANTED + HANGING_DISK))
    cluster.start()
    leader = (await cluster.ready())["node_id"]
    async with cluster.client(timeout_s=60) as client:
        async with Load(client, [credit(f"op-{n}", "paced") for n in range(300)]) as load:
            await load.answered(50)
            plant(cluster, leader, "disk")
            # The leader with the hung disk is still connected and responsive, but must stop leading.
            successor = await cluster.ready(besides=[leader], within_s=20)
            status = await status_of(cluster, leader)
            assert status["role"] != "leader"
            assert status["resources"]["ledger"]["in_flight"] == 0
            await load.finished()
        assert not load.errors
    # The hung disk thread does not block the stop, and the node restarts once the disk works again.
    await cluster.stop(leader, within_s=15)
    plant(cluster, leader, "")
    cluster.start(leader)
    await cluster.caught_up(int(successor["commit_index"]))
    await cluster.stop()
    found = audit(cluster, load.answers)
    assert found.problems == []
    assert unfinished(found.machine) == []


@pytest.mark.scenario("S40")
async def test_leader_with_a_blocked_event_loop_is_replaced(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster(command=node_command(PLANTED + BLOCKED_LOOP))
    cluster.start()
    leader = await cluster.ready()
    node = leader["node_id"]
    blocked_s = 2.5
    async with cluster.client(timeout_s=60) as client, Load(client, _paced(400)) as load:
        await load.answered(50)
        plant(cluster, node, "loop")  # The block lasts until there is a successor, however long the election takes.
        block = asyncio.ensure_future(
            client.call("test.block", {"seconds": blocked_s}, endpoint=cluster.endpoints[node], timeout_s=30)
        )
        successor = await cluster.ready(besides=[node])
        plant(cluster, node, "")
        assert int(successor["term"]) > int(leader["term"])
        # Once unblocked, the node must find that it was deposed before it executes anything.
        await asyncio.gather(block, return_exceptions=True)

        async def awake() -> Status | None:
            status = await cluster.status(node)
            return status if status is not None and status["role"] == "follower" and status["leader"] else None

        status = await eventually_async(awake, within_s=20, what="the blocked node as a follower")
        assert status["longest_loop_lag_ms"] > blocked_s * 900
        await load.finished()
        assert not load.errors
    await cluster.caught_up(int((await cluster.ready())["commit_index"]))
    await cluster.stop()
    found = audit(cluster, load.answers)
    assert found.problems == []
    assert unfinished(found.machine) == []


def _paced(count: int) -> list[Command]:
    return [credit(f"op-{n}", "paced") for n in range(count)]
