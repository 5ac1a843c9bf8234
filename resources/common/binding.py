"""Tries payloads on an effect's own binding code, for ``resource.bind``. Nothing is sent or written."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ...base.values import InvalidValue
from ...outbox.capabilities import Binding
from ...outbox.resource import Attempt
from .templates.template import NotBindable


async def aside[T](work: Callable[..., T], *arguments: Any) -> T:
    """Run ``work`` on a new thread.

    The effects loop may be the node's own, and the threads of a pool are needed for real commands.
    """
    thread = ThreadPoolExecutor(1, thread_name_prefix="fencepost-binding")
    try:
        return await asyncio.get_running_loop().run_in_executor(thread, work, *arguments)
    finally:
        thread.shutdown(wait=False)


def misfit_of(bind: Callable[[Attempt], object], attempt: Attempt) -> str:
    """Why ``bind`` refuses the attempt; empty if it does not."""
    try:
        bind(attempt)
    except (NotBindable, InvalidValue) as error:
        return str(error)
    return ""


async def try_each(bind: Callable[[Attempt], object], attempts: Sequence[Attempt], unchecked: str = "") -> Binding:
    return Binding(await aside(lambda: [misfit_of(bind, each) for each in attempts]), unchecked)
