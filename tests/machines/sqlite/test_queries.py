"""Queries on real threads."""

import asyncio
import threading

import pytest

from fencepost.testing import Cluster

from .support import make


@pytest.mark.slow
async def test_slow_query_holds_up_neither_earlier_nor_later_ones():
    async with Cluster(1, machine=make) as cluster:
        node, release = cluster.nodes[await cluster.leader()], threading.Event()
        queries = (lambda db: 1, lambda db: release.wait(), lambda db: 2, lambda db: 3)
        first, slow, *later = [asyncio.create_task(node.read(query)) for query in queries]
        try:
            assert await asyncio.gather(first, *later) == [1, 2, 3]
        finally:
            release.set()
        assert await slow
