"""Limits how many calls use the application's connections at once.

A pool may have exactly ``concurrency`` connections, and ``connect`` may return the same one every time. So handlers and
the ledger's own work share the slots and the threads, in all nodes, workers and reloads of one ``Outbox``.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from weakref import WeakSet


class Slot:
    """A slot is free again once its taker has left it and its call has really ended. Thread-safe."""

    def __init__(self, slots: Slots) -> None:
        self.has_call = False
        self._slots = slots
        self._loop = asyncio.get_running_loop()
        self._is_left = self._on_thread = False

    def call_begins(self, *, on_thread: bool) -> None:
        self.has_call, self._on_thread = True, on_thread

    def call_ended(self, *_: object) -> None:
        self.has_call = False
        if self._is_left:
            self._slots._free(self)

    def leave(self) -> None:
        self._is_left = True
        if not self.has_call:
            self._slots._free(self)

    @property
    def _is_abandoned(self) -> bool:
        """Whether the slot can be reclaimed, because its loop is closed and no thread still uses its connection."""
        return self._loop.is_closed() and not (self.has_call and self._on_thread)


class Slots:
    """Slots are granted in the order of the requests, but the ledger's own work goes first. Thread-safe."""

    def __init__(self, name: str, concurrency: int) -> None:
        self.limit = 1
        self._name, self._concurrency = name, concurrency
        self._lock = threading.RLock()  # The garbage collector may end a task that re-enters this lock.
        self._taken: set[Slot] = set()
        self._waiting: tuple[dict[Slot, asyncio.Future[None]], ...] = {}, {}
        """Two queues: the ledger's requests, and then those of handlers."""
        self._threads: ThreadPoolExecutor | None = None
        self._users: WeakSet[object] = WeakSet()

    @property
    def are_hung(self) -> bool:
        """Whether every slot is kept by a call that was given up."""
        return sum(each._is_left for each in self._taken.copy()) >= self.limit

    def widen(self) -> None:
        """Allow the full concurrency, once the database is known not to be SQLite with its single writer."""
        if self.limit < self._concurrency:
            self.limit = self._concurrency
            self._grant()

    async def take(self, wait_s: float, *, first: bool = False) -> Slot | None:
        """Wait for a slot, which the caller must leave. Returns None if none became free in time."""
        slot, queue = Slot(self), self._waiting[not first]
        with self._lock:
            if len(self._taken) < self.limit and not any(self._waiting):
                self._taken.add(slot)
                return slot
            self._taken -= {each for each in self._taken if each._is_abandoned}
            granted = queue[slot] = slot._loop.create_future()
        try:
            self._grant()
            await asyncio.wait([granted], timeout=wait_s)
        except BaseException:
            with self._lock:
                queue.pop(slot, None)
            slot.leave()
            raise
        with self._lock:
            return slot if queue.pop(slot, None) is None else None

    def _free(self, slot: Slot) -> None:
        with self._lock:
            self._taken.discard(slot)
            self._grant()

    def _grant(self) -> None:
        with self._lock:
            while len(self._taken) < self.limit and (queue := self._waiting[0] or self._waiting[1]):
                granted = queue.pop(slot := next(iter(queue)))
                with suppress(RuntimeError):  # Its loop has closed.
                    slot._loop.call_soon_threadsafe(granted.set_result, None)
                    self._taken.add(slot)

    # -- the threads, each of which may keep a connection, as with Django ------------------------------

    def threads(self, user: object = None) -> ThreadPoolExecutor:
        with self._lock:
            if user is not None:
                self._users.add(user)
            self._threads = self._threads or ThreadPoolExecutor(self._concurrency, f"resource-{self._name}")
            return self._threads

    def stop_threads(self, user: object) -> None:
        """Let the threads end once their last user has stopped."""
        with self._lock:
            self._users.discard(user)
            if self._threads is not None and not self._users:
                self._threads.shutdown(wait=False)
                self._threads = None
