"""Clients of a cluster that is short of connections."""

import asyncio

import pytest

from fencepost import Client, Command
from fencepost.base.errors import Busy, NoLeader
from fencepost.outbox.requests import AnswerStatus

from ..transport.world import FakeNode, answer

COMMAND = Command("op", "ledger", "credit", "", b"{}")


@pytest.fixture
async def nodes():
    """A leader with room for one client, and a follower that names it."""

    def redirect(node, connection, request):
        return answer(request, AnswerStatus.RETRY, "NOT_LEADER")._replace(detail=node.hint)

    leader, follower = FakeNode("n1"), FakeNode("n2", script=redirect)
    leader.listener = leader.make_listener("127.0.0.1:0", connections_max=1)
    async with leader, follower:
        leader.role, follower.leader, follower.hint = "leader", "n1", leader.address
        yield leader, follower


async def test_a_client_leaves_the_follower_once_the_leader_serves_it(nodes):
    leader, follower = nodes
    async with Client([follower.address]) as client:
        await client.submit(COMMAND)
        await follower.changes.until(lambda: follower.gone)
        assert not leader.gone


@pytest.mark.slow
async def test_a_refused_client_waits_for_a_free_connection_without_polling_the_followers(nodes):
    leader, follower = nodes
    async with Client([leader.address]) as first, Client([follower.address], sweep_s=0.05) as second:
        await first.call("status", {})
        waiting = asyncio.create_task(second.submit(COMMAND))
        await follower.changes.until(lambda: len(follower.frames) >= 3)
        follower.calls.clear()
        await follower.changes.until(lambda: len(follower.frames) >= 5)
        assert not follower.calls
        await first.close()
        assert (await waiting).index == 1


@pytest.mark.parametrize("error", [Busy, NoLeader])
async def test_connection_limit_is_the_reported_error_only_if_the_full_node_leads(nodes, error):
    leader, follower = nodes
    if error is NoLeader:
        follower.leader = follower.hint = ""
    async with Client([leader.address]) as first, Client([follower.address, leader.address]) as second:
        await first.call("status", {})
        assert isinstance((await second.call_all("status", {}, discover=True))[leader.address], Busy)
        with pytest.raises(error):
            await second.cancel("op", timeout_s=0.05)
