"""Passes callbacks from other threads to an event loop, which is woken once for all that arrive together."""

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable
from typing import Any


class Mailbox:
    """Like ``loop.call_soon_threadsafe``, whose system call would make the threads take turns for every callback.

    Callbacks run in order, and with the context variables that were set when the mailbox was created. A sender's own
    variables, such as the language that a handler has activated, do not travel with them.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._context = contextvars.copy_context()
        self._waiting: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._woken = False

    def post(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Callable from any thread. If the loop has closed, the callback never runs."""
        # No lock is needed. A sender appends before it reads the flag, and the loop clears the flag before it counts
        # the callbacks. So a sender that finds the flag set will be counted.
        self._waiting.append((callback, arguments))
        if not self._woken:
            self._woken = True
            try:
                self.loop.call_soon_threadsafe(self._deliver, context=self._context)
            except RuntimeError:
                self._woken = False
                self._waiting.clear()

    def _deliver(self) -> None:
        self._woken = False
        for _ in range(len(self._waiting)):
            callback, arguments = self._waiting.popleft()
            try:
                callback(*arguments)
            except Exception as error:  # As in asyncio, one callback's failure does not affect the others.
                self.loop.call_exception_handler({"message": f"Exception in {callback!r}", "exception": error})
