"""The rig's program stops without a traceback, which would count as an error of the node."""

import asyncio
import gc
import socket
import sys

import pytest

from fencepost.jepsen.rigs.store.serving import listening


@pytest.mark.parametrize("turns", range(4))
def test_a_connection_may_arrive_in_any_turn_before_the_end(turns, monkeypatch):
    async def respond(reader, writer):
        writer.close()

    async def main():
        async with listening(respond, 0) as server:
            socket.create_connection(server.sockets[0].getsockname()).close()
            for _ in range(turns):
                await asyncio.sleep(0)
        for _ in range(10):
            await asyncio.sleep(0)

    ignored = []
    monkeypatch.setattr(sys, "unraisablehook", ignored.append)
    asyncio.run(main())
    gc.collect()
    assert ignored == []
