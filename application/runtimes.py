"""Selects the event loop that runs async handlers."""

import asyncio
from collections.abc import Callable
from typing import Literal, cast

from ..base.errors import ConfigurationError
from ..outbox.dispatch.calls.runtime import EffectsRuntime, LoopRuntime
from ..server.config.extensions import Last, own_thread

HandlerLoop = Literal["own", "node"] | asyncio.AbstractEventLoop
Runtime = Callable[[asyncio.AbstractEventLoop, Last], EffectsRuntime]


class _Default(str):
    """A default that can be told from the same text passed explicitly."""


DEFAULT_LOOP = cast(HandlerLoop, _Default("own"))


def runtime_on(choice: HandlerLoop) -> Runtime:
    """Raises :class:`ConfigurationError` for an invalid choice."""
    if choice == "own":
        return own_thread
    if choice == "node":
        return lambda loop, last: LoopRuntime(loop, loop, last=last)
    if isinstance(choice, asyncio.AbstractEventLoop):
        return lambda loop, last: LoopRuntime(loop, choice, last=last)
    raise ConfigurationError(f"invalid handlers_on={choice!r}", next_step='"own", "node", or a running event loop')
