"""Starts a node whose file has ``[log]`` in a process of its own, as ``fencepost node start`` does."""

from contextlib import AsyncExitStack
from typing import Any, cast

from ..server.config.extensions import Extensions
from ..server.config.settings import NodeConfiguration
from ..server.node import Server
from ..server.process.dedicated import settle_process
from ..server.process.starting import Patience
from .node import Node


async def start_with_log(
    configuration: NodeConfiguration, extensions: Extensions, patience: Patience, stack: AsyncExitStack
) -> Server:
    """The ``Launch`` that ``run_node`` needs for such a node."""
    node = Node(cast("Any", configuration))  # A loaded configuration is not among the public types of settings.
    stack.push_async_callback(node.close, hand_over=False)
    await node._start(node._added_to(extensions), patience, lambda running: settle_process())
    return node._started.server
