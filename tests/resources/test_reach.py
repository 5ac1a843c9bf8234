"""Resources whose fence is in the node's memory can still tell whether their target answers."""

import asyncio

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.effect import HttpEffect
from fencepost.resources.service.adapter import ServiceEffect, ServiceResource
from fencepost.resources.service.settings import Settings
from fencepost.testing.cluster.local import free_port

from .adapters import make_adapter

pytestmark = pytest.mark.slow


async def test_an_http_api_is_reached_by_a_connection_without_a_request():
    received = asyncio.get_running_loop().create_future()

    async def serve(reader, writer):
        received.set_result(await reader.read())
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        resource = make_adapter(HttpResource, "api", effects={"credit": HttpEffect("/credits")}, url=url)
        await resource.open()
        await resource._reach()
        assert await received == b""
    with pytest.raises(ResourceUnavailable, match="cannot be reached"):
        await resource._reach()
    await resource.close()


async def test_a_service_is_not_reached_unless_a_worker_answers():
    url, effects = f"http://127.0.0.1:{free_port()}", {"credit": ServiceEffect()}
    settings = Settings(name="shop", url=url, effects=effects, guarantee_name="keyed", secret_env="SECRET")
    resource = ServiceResource(settings, "c", {"SECRET": "s" * 40})
    await resource.open()
    assert await resource.fence() is None
    with pytest.raises(ResourceUnavailable):
        await resource._reach()
    await resource.close()
