"""A node that steps down or stops may cancel its attempt to connect at any moment."""

import asyncio
import gc
from contextlib import AsyncExitStack

import pytest

from fencepost.resources.common.tls import TlsFiles
from fencepost.resources.postgres import connector

from ...servers.postgres import postgres, postgres_server

__all__ = ["postgres", "postgres_server"]

pytestmark = [pytest.mark.servers, pytest.mark.endure]


def connecting(url):
    return asyncio.create_task(connector.Connector(url, tls=TlsFiles(), timeout_s=3600).connect(None, "test", 3600))


@pytest.mark.parametrize(
    ("sslmode", "grace_s"), [("disable", 60), ("require", 60), ("require", 0)], ids=["admitted", "refused", "stalled"]
)
async def test_cancellation_around_the_accept_leaves_no_error_and_no_connection(
    postgres, monkeypatch, asyncio_complaints, recwarn, sslmode, grace_s
):
    """A grace of zero stands for an event loop that stalls for longer than the grace."""
    monkeypatch.setattr(connector, "GRACE_S", grace_s)
    loop, begun = asyncio.get_running_loop(), asyncio.Queue()
    create_connection = loop.create_connection

    async def announce(*arguments, **options):
        begun.put_nowait(None)
        for _ in range(4):  # The cancellation can then also come just before the attempt.
            await asyncio.sleep(0)
        return await create_connection(*arguments, **options)

    monkeypatch.setattr(loop, "create_connection", announce)
    for turns in range(8):
        task = connecting(f"{postgres.url}?sslmode={sslmode}")
        await begun.get()
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()
        del task
    gc.collect()
    assert asyncio_complaints == []
    assert not [each for each in recwarn if "unclosed connection" in str(each.message)]


@pytest.mark.parametrize("twice", [False, True])
async def test_cancellation_ends_the_wait_for_a_silent_server(monkeypatch, twice):
    accepted = asyncio.Queue()
    server = await asyncio.start_server(lambda *streams: accepted.put_nowait(streams), "127.0.0.1", 0)
    async with asyncio.timeout(30), server, AsyncExitStack() as stack:
        task = connecting(f"postgresql://owner@127.0.0.1:{server.sockets[0].getsockname()[1]}/shop")
        reader, writer = await accepted.get()
        stack.callback(writer.close)
        await reader.readexactly(8)  # This is the request for TLS.
        task.cancel()
        if twice:
            monkeypatch.setattr(connector, "GRACE_S", 3600)
            await asyncio.sleep(0)
            task.cancel()
        await asyncio.wait([task])
        assert (task.cancelled(), await reader.read()) == (True, b"")
        assert asyncio.all_tasks() == {asyncio.current_task()}
