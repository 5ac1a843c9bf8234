"""``Node.status`` and ``Leadership.holds``, as other threads see them."""

import asyncio
import dataclasses
import json
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

from fencepost import FencepostError
from fencepost.base.units import SECOND
from fencepost.embedded.status import BLOCKED_AFTER_NS, PUBLISH_EVERY_S, StatusBoard
from fencepost.testing import Cluster

from ..machines.disk.support import pass_time, simulated
from .support import Add, Counters, Post, mailing

pytestmark = pytest.mark.slow


def from_thread(node):
    """The node's loop is blocked during the read."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(lambda: node.status).result()


def ageless(status):
    return dataclasses.replace(status, age_s=None)


@simulated
async def test_a_thread_gets_the_same_status_without_computing_it():
    async with Cluster(3, machine=Counters, outbox=mailing(Post())[0]) as cluster:
        await cluster.nodes["n1"].propose(Add("a", 1))
        await pass_time(1)
        for node in cluster.nodes.values():
            own = node.status
            with pytest.MonkeyPatch.context() as patch:
                patch.delattr(StatusBoard, "_compute")
                seen = from_thread(node)
            assert ageless(seen) == ageless(own)
            assert seen.ready
            assert own.age_s - 1e-6 <= seen.age_s <= own.age_s + PUBLISH_EVERY_S


@simulated
async def test_a_status_can_be_serialised_and_changing_it_affects_no_other():
    async with Cluster(1, outbox=mailing(Post())[0]) as cluster:
        await pass_time(1)
        status = from_thread(cluster.nodes["n1"])
        assert json.loads(json.dumps(dataclasses.asdict(status)))["resources"] == {"mail": "active"}
        assert pickle.loads(pickle.dumps(status)) == status
        status.resources.clear()
        status.version_held_back_by["n9"] = "is not connected"
        again = from_thread(cluster.nodes["n1"])
        assert (again.resources, again.version_held_back_by) == ({"mail": "active"}, {})


@simulated
async def test_a_thread_sees_at_once_what_it_has_waited_for():
    async with Cluster(3, machine=Counters) as cluster:
        for name in ("n1", "n2", "n3", "n1"):
            node = cluster.nodes[name]
            await cluster.transfer_leadership(name)
            term = (await node.wait_for_leader()).term
            seen = from_thread(node)
            assert (seen.role, seen.term, seen.ready) == ("leader", term, True)
            index = (await node.propose(Add("a", 1))).index
            assert from_thread(node).applied_index >= index


@pytest.mark.parametrize("role", ["leader", "follower"])
@simulated
async def test_a_blocked_loop_is_neither_ready_nor_fresh(role):
    async with Cluster(3, machine=Counters) as cluster:
        await pass_time(2)
        node = cluster.nodes[await getattr(cluster, role)()]
        loop = node._started.server.loop
        # A leader's lease ends with the election timeout.
        blocked_ns = loop.raft.options.election_timeout if role == "leader" else BLOCKED_AFTER_NS
        assert from_thread(node).ready
        later = loop.now() + blocked_ns
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(loop, "now", lambda: later)
            seen = from_thread(node)
        assert not seen.ready
        assert seen.age_s >= blocked_ns / SECOND


@simulated
async def test_an_idle_node_with_slow_heartbeats_stays_ready():
    async with Cluster(3, heartbeat_s=1, election_timeout_s=10) as cluster:
        await pass_time(40)
        for _ in range(10):
            await pass_time(0.4)
            assert all(from_thread(node).ready for node in cluster.nodes.values())


@pytest.mark.parametrize("fails", [False, True])
@simulated
async def test_a_thread_sees_that_the_node_has_stopped(fails):
    async with Cluster(1, machine=Counters) as cluster:
        node = cluster.nodes[await cluster.leader()]
        if fails:
            with pytest.raises(FencepostError):
                await node.propose(Add("poison", 1))
            await asyncio.gather(node.stopped(), return_exceptions=True)
        await cluster.stop("n1")
        seen = from_thread(node)
        assert seen == node.status
        assert (seen.role, seen.ready, seen.age_s, bool(seen.failure)) == ("stopped", False, None, fails)


@simulated
async def test_holds_survives_a_change_of_members_during_the_call():
    async with Cluster(3) as cluster:
        node = cluster.nodes[await cluster.leader()]
        leadership, progress = await node.wait_for_leader(), node._started.server.raft.progress

        class Interrupting:
            """Stands for the node's loop, which removes a member while another thread looks at the members."""

            @property
            def promise(self):
                progress.pop("n9", None)
                return 0

        progress["n9"] = Interrupting()
        assert leadership.holds()
