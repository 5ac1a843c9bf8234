"""A program reaches its own node without the network."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest
import uvloop

from fencepost import Busy, Client, Node, NoLeader
from fencepost.jepsen.cluster.local import free_peer_addresses
from fencepost.runtime.config.cluster_files import client_address, node_tables

from ...waiting import eventually_async
from .support import Mail, Post, mailing


@pytest.mark.slow
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_lane_runs_in_order_while_the_client_port_is_full(tmp_path, run):
    post, file = Post(), tmp_path / "n1.toml"
    outbox, send = mailing(post)

    async def status(client):
        with suppress(NoLeader):  # The timeout may come before the first refusal.
            return await client.status(timeout_s=1)

    async def main():
        async with AsyncExitStack() as stack:
            peer = free_peer_addresses(["n1"], reserved=stack)["n1"]
            address = client_address(peer)
            file.write_text(node_tables("c", "n1", peer, address, {}) + "[limits]\nclient_connections = 1\n")
            node = await stack.enter_async_context(Node(file, outbox=outbox))
            await node.wait_for_leader()
            first, second = [await stack.enter_async_context(Client([address])) for _ in range(2)]
            await first.status()
            with pytest.raises(Busy):
                await eventually_async(lambda: status(second))
            handles = [await outbox.submit(send, Mail("ada", 1), id=each, lane="ada") for each in "abc"]
            await handles[-1].result()

    run(main())
    assert list(post.sent) == ["a", "b", "c"]
