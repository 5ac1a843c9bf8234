"""The relays between the nodes of a test cluster."""

import asyncio
import socket

import pytest
import uvloop

from fencepost.testing.embedded.network import HOST, Network


@pytest.mark.parametrize("turns", range(12))
def test_network_closes_after_a_partition_at_any_step_of_a_new_connection(turns):
    async def connect_and_close():
        network = Network()
        with socket.create_server((HOST, 0)) as node:
            port = node.getsockname()[1]
            network.owners[port] = "n2"
            with socket.create_connection(await network.route("n1", HOST, port)):
                for _ in range(turns):
                    await asyncio.sleep(0)
                network.partition([])
                network.partition(None)
                await asyncio.sleep(0)
                async with asyncio.timeout(10):
                    await network.close()
        assert not network._ends

    uvloop.run(connect_and_close())
