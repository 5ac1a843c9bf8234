"""The fixture that creates clusters of real processes and stops them after each test."""

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster

from .sites import site  # noqa: F401 - a fixture
from .support import FAST, LEDGER


@pytest.fixture
async def make_cluster(tmp_path: Path) -> AsyncIterator[Callable[..., LocalCluster]]:
    """Yield a factory of clusters. The test starts each cluster, and the fixture stops them all afterwards."""
    async with AsyncExitStack() as stack:
        made: list[LocalCluster] = []

        def make(**options: Any) -> LocalCluster:
            options.setdefault("definitions", FAST + LEDGER)
            cluster = LocalCluster(tmp_path / f"cluster{len(made)}", **options)
            made.append(cluster)
            stack.push_async_exit(cluster)
            return cluster

        yield make
