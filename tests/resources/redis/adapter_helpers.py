"""Runs effects at a Redis resource, and provides a server that a test may stop."""

from collections.abc import Iterator

import pytest

from fencepost.outbox.resource import AttemptStatus

from ...servers.program import running
from ...servers.redis import RedisServer

SUCCEEDED = AttemptStatus.SUCCEEDED


@pytest.fixture
def own_server() -> Iterator[RedisServer]:
    """A server that a test may restart with other settings."""
    with running(RedisServer) as server:
        yield server
