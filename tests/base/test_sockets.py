"""A socket that was handed to the event loop is closed exactly once. Only uvloop before 0.23 needs help with that."""

import asyncio
import socket

import pytest
import uvloop

from fencepost.base.sockets import handing_over


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_cancelled_handover_closes_the_connection_and_leaves_no_descriptor_behind(run):
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)

    async def connect():
        asyncio.current_task().cancel()
        with handing_over(ours):
            await asyncio.get_running_loop().create_unix_connection(asyncio.Protocol, sock=ours)

    async def main():
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(connect())
        return await asyncio.wait_for(asyncio.get_running_loop().sock_recv(theirs, 1), 10)

    with theirs:
        assert (run(main()), ours.fileno()) == (b"", -1)
