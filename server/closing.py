"""Stops a node once, however many callers ask for that, and even if they are cancelled, and says why it has stopped."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from ..base.errors import FencepostError, TransportError
from ..base.logs import get_logger
from ..base.redaction import redacted
from ..base.values import encodable

CLOSE_TIMEOUT_S = 2.0
CAUSE_LENGTH_MAX = 1000
"""A stopped node's ports cut its failure and the remedy to this length each, so that both fit in a handshake."""

Step = Callable[[], Coroutine[Any, Any, None]]

_LOG = get_logger("fencepost")


class Closing:
    """Runs ``drain`` if the stop is a planned one, and then ``close``.

    The work has a task of its own, because the caller may be a handler, which closing cancels.
    """

    def __init__(self, drain: Step, close: Step) -> None:
        self._drain = drain
        self._close = close
        self._task: asyncio.Task[None] | None = None
        self._draining: asyncio.Task[None] | None = None

    @property
    def begun(self) -> bool:
        return self._task is not None

    async def run(self, *, drain: bool) -> None:
        """Return once the node is closed. Cancelling a call ends the drain early, but everything is still closed."""
        if self._task is None or self._task.cancelled():
            self._task = asyncio.create_task(self._steps(drain), name="fencepost-close")
        try:
            await asyncio.shield(self._task)
        except asyncio.CancelledError:
            if self._draining is not None:
                self._draining.cancel()
            await asyncio.wait([self._task])
            if self._task.cancelled():  # The program has cancelled all tasks, even the closing one, so close again.
                await self.run(drain=False)
            raise

    async def _steps(self, drain: bool) -> None:
        try:
            if drain:
                self._draining = asyncio.create_task(self._drain())
                with suppress(asyncio.CancelledError):
                    await self._draining
        finally:
            await self._close()


async def close_part(name: str, closing: Awaitable[None]) -> None:
    """Wait a bounded time for one part of a node to close."""
    try:
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await closing
    except TimeoutError:
        _LOG.warning("close_timed_out", part=name, seconds=CLOSE_TIMEOUT_S)
    except Exception:  # One part that cannot close must not keep the others from closing.
        _LOG.exception("close_failed", part=name)


def as_error(failure: BaseException) -> FencepostError:
    if isinstance(failure, FencepostError):
        return failure
    notes = "; ".join(getattr(failure, "__notes__", ()))
    error = FencepostError(f"the node has failed: {type(failure).__name__}: {failure}", next_step=notes)
    error.__cause__ = failure
    return error


def stopped_error(node_id: str, failure: BaseException | None) -> TransportError:
    """What a stopped node answers. Clients of every release take it as a node that is down, and try another.

    The remedy is part of the message, because that is all that a client shows of each endpoint.
    """
    if failure is None:
        return TransportError(f"{node_id} has stopped", next_step="try another node")
    error = as_error(failure)
    cause = redacted(error).removeprefix("the node has failed: ") + (f" ({error.code})" if error is failure else "")
    remedy = error.next_step or "remove the cause, then start its program again"
    told = "; ".join(encodable(each, CAUSE_LENGTH_MAX) for each in (cause, remedy))
    return TransportError(f"{node_id} has stopped: {told}", next_step="try another node")
