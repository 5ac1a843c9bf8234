"""A process dedicated to one node: interpreter settings, signals and exit code."""

import asyncio
import ctypes
import gc
import os
import platform
import signal
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from functools import partial
from typing import Any

from ...base.errors import FencepostError
from ...base.forks import handle_signal
from ...outbox.dispatch.calls.runtime import LoopRuntime
from ...transport.descriptors import provide_descriptors
from ..config.extensions import Extensions
from ..config.settings import NodeConfiguration
from ..node import Server
from .logs import set_log_level
from .starting import Patience
from .systemd import Notifier

type Launch = Callable[[NodeConfiguration, Extensions, Patience, AsyncExitStack], Awaitable[Server]]
"""Loads a node, calls :func:`settle_process`, and starts the node. The stack must close it, also after a failure."""


async def start_server(
    configuration: NodeConfiguration, extensions: Extensions, patience: Patience, stack: AsyncExitStack
) -> Server:
    """The :data:`Launch` of a node without a state machine."""
    node = await patience.retry(partial(Server, configuration, extensions=extensions), secrets_of=configuration)
    stack.push_async_callback(node.close)
    # Tune the garbage collector before serving. That takes a second with a million commands in memory.
    settle_process()
    await node.start(patience)
    return node


async def run_node(
    configuration: NodeConfiguration,
    launch: Launch = start_server,
    *,
    companion: Callable[[], Coroutine[Any, Any, None]] | None = None,
    start_wait_s: float | None = 0.0,
) -> int:
    """Run one node until SIGTERM or SIGINT, or until it fails. SIGHUP reloads it. Returns the exit code.

    ``companion`` runs once the node has started, and is cancelled when the node stops. If the companion ends first, the
    node stops too. Process-wide settings are changed only here, because only here does the node own the process. Raises
    ConfigurationError or StorageError if the node cannot start, after waiting ``start_wait_s`` for a cause that may
    pass.
    """
    loop = asyncio.get_running_loop()
    stop, hung_up = asyncio.Event(), asyncio.Event()
    patience = Patience(start_wait_s, stop)
    for number in (signal.SIGTERM, signal.SIGINT):
        handle_signal(number, stop.set)
    handle_signal(signal.SIGHUP, hung_up.set)
    _provide_descriptors(configuration)
    # Run effects on the same type of event loop as the node's, because loop overhead dominates the cost of a call.
    extensions = Extensions(
        runtime=lambda loop, last: LoopRuntime(loop, last=last, new_loop=type(loop)),
        reconfigured=_reconfigure_process,
        while_loading=without_collections,
    )
    async with AsyncExitStack() as stack:
        systemd = stack.enter_context(closing(Notifier(os.environ)))
        try:
            node = await launch(configuration, extensions, patience, stack)
        except FencepostError:
            if stop.is_set():
                return 0
            raise
        handle_signal(signal.SIGHUP, node.reloader.request)
        if hung_up.is_set():  # A SIGHUP came during the start, so the file may have changed since it was read.
            node.reloader.request()
        systemd.ready()
        tasks: list[asyncio.Future[Any]] = [loop.create_task(stop.wait())]
        if companion is not None:
            tasks.append(loop.create_task(companion()))
        await asyncio.wait((*tasks, node.loop.failed), return_when=asyncio.FIRST_COMPLETED)
        for ended in [task for task in tasks if not task.cancel()]:
            ended.result()
        systemd.stopping()
        if node.loop.failed.done():
            error = node.loop.failed.result()
            return error.exit_code if isinstance(error, FencepostError) else 1
        await node.close(hand_over=True)
        return 0


def _provide_descriptors(configuration: NodeConfiguration) -> None:
    # Each resource needs a connection for each concurrent call, and a few files or connections for itself.
    for_resources = sum(8 + getattr(each, "concurrency", 0) for each in configuration.resources.values())
    provide_descriptors(connections=configuration.limits.client_connections, for_resources=for_resources)


def _reconfigure_process(before: NodeConfiguration, after: NodeConfiguration) -> None:
    _provide_descriptors(after)
    if after.node.log_level != before.node.log_level:  # An unchanged setting must not override --verbose.
        set_log_level(after.node.log_level)


def settle_process() -> None:
    """Tune the interpreter once the node is assembled.

    Garbage collection pauses the loop, so exempt the long-lived objects and collect less often. The log thread needs
    the GIL twice per write; a short switch interval halves the time per durable batch while the loop is busy.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000, 10, 1000)
    sys.setswitchinterval(0.0005)
    if platform.libc_ver()[0] == "glibc":
        # Make malloc keep freed buffers. By default it returns them to the kernel, so every copy of a large payload
        # causes new page faults.
        mallopt, trim_threshold, mmap_threshold = ctypes.CDLL(None).mallopt, -1, -3
        mallopt(mmap_threshold, 32 << 20)
        mallopt(trim_threshold, 64 << 20)


@contextmanager
def without_collections() -> Iterator[None]:
    """Suspend garbage collection while a log or snapshot is loaded.

    Loading creates only long-lived objects, and each collection would pause the event loop for 60 ms.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
