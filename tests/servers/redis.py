"""A Redis or Valkey server for tests, on a free local port and in a temporary folder."""

from typing import Any

import pytest
from redis import Redis, RedisError

from fencepost.jepsen.rigs.servers import Server

from .program import require, shared


class RedisServer(Server):
    """A server without a password that keeps its data in a folder. By default it syncs every write."""

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self.port}/0"

    def command(self):
        settings = {
            "bind": "127.0.0.1",
            "port": str(self.port),
            "dir": str(self.folder),
            "appendonly": "yes",
            "appendfsync": "always",
            "save": "",
            **{name.replace("_", "-"): value for name, value in self.options.items()},
        }
        words = [word for name, value in settings.items() for word in (f"--{name}", value)]
        return [require("redis-server", "valkey-server", package="redis-server"), *words]

    def ready(self):
        try:
            return super().ready() and bool(self.call("PING"))
        except RedisError:
            return False

    def call(self, *words: Any) -> Any:
        """Execute one Redis command on a new connection."""
        with Redis.from_url(self.url, decode_responses=True, socket_timeout=10) as server:
            return server.execute_command(*words)

    def dump(self, key: str) -> bytes:
        """What a key holds, in the server's own serialisation."""
        with Redis.from_url(self.url, socket_timeout=10) as server:
            return bytes(server.dump(key) or b"")


@pytest.fixture(scope="session")
def redis_server(pytestconfig) -> RedisServer:
    return shared(RedisServer, pytestconfig)


@pytest.fixture
def redis(redis_server: RedisServer) -> RedisServer:
    """The server with nothing in it."""
    redis_server.call("FLUSHALL")
    return redis_server
