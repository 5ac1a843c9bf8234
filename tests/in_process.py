"""Configures and starts a real node in the test's process."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.server.config.extensions import Extensions
from fencepost.server.config.file import load
from fencepost.server.config.settings import NodeConfiguration
from fencepost.server.node import Server
from fencepost.testing.cluster.local import free_peer_addresses

CALM_RAFT = '[raft]\nheartbeat = "20ms"\nelection_timeout = "30s"\n'
"""A leader that stalls for one election timeout is deposed. The timeout is therefore long, and :func:`start` begins
the election instead."""


def configured(folder: Path, tables: str, *, peers: Mapping[str, str] | None = None, **node: str) -> NodeConfiguration:
    """Write and load the file of a node n1 on free ports. ``node`` holds further keys of ``[node]``."""
    peer = free_peer_addresses(["n1"])["n1"]
    own = node_tables("alone", "n1", peer, client_address(peer), peers or {}, settings=node)
    (folder / "n1.toml").write_text(own + CALM_RAFT + tables)
    return load(folder / "n1.toml")


async def start(
    configuration: NodeConfiguration,
    *,
    campaign: bool = True,
    extensions: Extensions | None = None,
    prepare: Callable[[Server], None] = lambda node: None,
) -> Server:
    """Start a node that the caller must close. ``prepare`` is called before the node opens its ports."""
    node = Server(configuration, extensions=extensions)
    try:
        prepare(node)
        await node.start()
    except BaseException:
        await node.close()
        raise
    if campaign:
        node.loop.campaign()
    return node


@asynccontextmanager
async def running(configuration: NodeConfiguration, *, campaign: bool = True) -> AsyncIterator[Server]:
    node = await start(configuration, campaign=campaign)
    try:
        yield node
    finally:
        await node.close()
