"""Clusters of logs, and callers inside and outside them."""

import asyncio
import shutil
from contextlib import asynccontextmanager
from functools import partial

import pytest

from fencepost import Log
from fencepost.testing import Cluster

from ..upgrades import cli

both = pytest.mark.parametrize("place", ["node", "client"])


def logs(nodes=3, *, log=None, **settings):
    return Cluster(nodes, machine=lambda path: partial(Log, **log or {})(path), **settings)


@asynccontextmanager
async def used_from(place, nodes=3, **options):
    """The cluster, and its log as a follower's program or a client has it."""
    async with logs(nodes, **options) as cluster, cluster.client() as client:
        name = await cluster.follower() if nodes > 1 else "n1"
        cluster.own = name
        yield cluster, cluster.machines[name] if place == "node" else client.log()


async def data_of(log, *arguments, **options):
    return [record.data for record in await log.read(*arguments, **options)]


async def take(records, count):
    return [await anext(records) for _ in range(count)]


async def outcomes(*calls):
    """Each call's result, or the class of its error."""
    ended = await asyncio.gather(*calls, return_exceptions=True)
    return [type(each) if isinstance(each, Exception) else each for each in ended]


async def restore(cluster, backup):
    await cluster.stop("n1")
    shutil.rmtree(cluster.folder)
    await cli(cluster, "snapshot", "restore", backup, cluster.folder / "n1")
    await cluster.start()
