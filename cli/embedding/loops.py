"""Calls into a node from other event loops, such as the one its handlers run on."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


async def on_loop(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    """Execute ``work`` on ``loop`` and wait for it on the current one. Cancellation is passed on."""
    # A loop that has stopped would never answer. Executed here, the work finds its node closed and says so.
    if loop is asyncio.get_running_loop() or not loop.is_running():
        return await work
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, loop))
