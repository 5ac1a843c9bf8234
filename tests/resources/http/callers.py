"""Makes HTTP clients and resources for tests, and calls them."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from fencepost import Outcome, ResourceUnavailable
from fencepost.resources.common.http import addresses as http_addresses
from fencepost.resources.common.http import connection as http_connection
from fencepost.resources.common.http import pool as http_pool
from fencepost.resources.common.http.client import HttpClient
from fencepost.server.config.file import load

from ...transport.certificates import Pki
from ..closing import closing
from ..subjects import attempt_of, token

NODE = """cluster.id = "c"
node = {id = "n1", data_dir = "n1", peer = "127.0.0.1:7001", client = "127.0.0.1:7101"}
[resources.api]
kind = "http"
"""


@pytest.fixture
def clock(monkeypatch):
    """The clock by which connections and addresses expire. It stands still, so a slow machine changes nothing."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    for module in (http_addresses, http_connection, http_pool):
        monkeypatch.setattr(module, "time", clock)
    return clock


@asynccontextmanager
async def client_of(url, **options):
    options = {"connect_ns": 30 * 10**9, "answer_ns": 30 * 10**9, "connections": 4, "body_bytes_max": 100, **options}
    async with closing(HttpClient("api", "http", url, **options)) as client:
        await client.open()
        yield lambda method="POST", **more: client.request(method, url, **{"headers": {}, **more})


@pytest.fixture
def api(tmp_path):
    @asynccontextmanager
    async def api(settings, effect="", **environment):
        if "guarantee" not in settings:
            settings = f'guarantee = "keyed"\n{settings}'
        (tmp_path / "n1.toml").write_text(f"{NODE}{settings}\n[resources.api.effects.credit]\n{effect}")
        async with closing(load(tmp_path / "n1.toml").resources["api"].make("c", environment)) as resource:
            await resource.open()
            yield resource

    return api


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path)


async def call(resource, payload=None):
    [outcome] = await resource.execute(token(1), "n1", [attempt_of(payload)])
    return outcome


async def not_sent(resource, says, remedy, payload=None):
    with pytest.raises(ResourceUnavailable, match=says) as caught:
        await call(resource, payload)
    assert caught.value.outcome is Outcome.RETRY
    assert remedy in caught.value.next_step
    assert "hunter" not in str(caught.value.as_dict())
