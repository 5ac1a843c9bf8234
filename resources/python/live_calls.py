"""The calls of one resource that have not ended. Retries, draining and health all read this table."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Literal

from .call import Call

OVERDUE_S = 5.0
"""How long an async function may take to clean up after its timeout, before it counts as stuck."""


CallKey = tuple[Literal["handler", "query", "claim"], str]
"""What is called, and for which operation id."""


class LiveCalls:
    """A call is listed until its function has really ended, which may be long after its answer. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._calls: dict[CallKey, tuple[Call, ...]] = {}

    def add(self, key: CallKey, call: Call) -> None:
        with self._lock:
            self._calls[key] = *self._calls.get(key, ()), call

    def remove(self, key: CallKey, call: Call) -> None:
        with self._lock:
            if len(calls := self._calls[key]) == 1:
                del self._calls[key]
            else:
                self._calls[key] = tuple(each for each in calls if each is not call)

    def handlers(self) -> list[Call]:
        return [call for (role, _), calls in self._calls.copy().items() if role == "handler" for call in calls]

    def occupies_thread(self, key: CallKey) -> bool:
        return key in self._calls and any(call.threads for call in self._calls.get(key, ()))

    def hung_on(self, threads: ThreadPoolExecutor | None) -> int:
        """How many of these threads are in a function whose call was given up."""
        given_up = [call for calls in self._calls.copy().values() for call in calls if call.interruption]
        return sum(call.threads is threads and call.is_answered for call in given_up)

    def overdue(self) -> str:
        """The operation id of a handler that its timeout has not ended, if any."""
        before = time.monotonic() - OVERDUE_S
        late = (call for call in self.handlers() if call.deadline < before and not call.is_answered)
        return next((call.context.operation_id for call in late), "")

    def runs_on_thread(self) -> bool:
        """Whether a handler cannot be cancelled, and has not timed out."""
        now = time.monotonic()
        return any(not call.is_cancellable and now < call.deadline for call in self.handlers())
