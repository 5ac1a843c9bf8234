"""Fixtures of the command's tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import uvloop

from .fake_cluster import FakeCluster


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with FakeCluster() as running:
        yield running


def pytest_asyncio_loop_factories(item):
    """Nodes composed in the test process run on the loop that ships."""
    return {"uvloop": uvloop.new_event_loop}
