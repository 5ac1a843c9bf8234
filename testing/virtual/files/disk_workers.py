"""A node's disk threads on virtual time.

Each thread runs one job at a time. A job's disk operations all happen at the end of its simulated duration. If the
process ends before then, the job may be interrupted at any one of those operations.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from ....base.errors import StorageError
from ....raft.core.events import Persist
from ....raft.node.runner import Completion
from ....storage.log.store import SEAL_AFTER_S, FileLogStore
from ..agenda import Handle, ProcessEnded
from ..loop import SimLoop

HANGS = -1
"""The duration of a job that does not finish before ``go_on`` is called."""


class DiskWorker(ABC):
    def __init__(self, thread: SimLoop, duration_ns: Callable[[], int]) -> None:
        self.thread = thread
        self.duration_ns = duration_ns
        self.busy = False
        self.hanging = False

    def go_on(self) -> None:
        if self.hanging:
            self.hanging = False
            self.thread.call_after_ns(0, self._finish)

    def cut_off(self) -> None:
        """Run the job of a process that has ended, up to the disk operation chosen with ``SimDisk.end_at``."""
        with suppress(ProcessEnded):
            self._work()

    def _begin(self) -> None:
        self.busy = True
        duration_ns = self.duration_ns()
        self.hanging = duration_ns == HANGS
        if not self.hanging:
            self.thread.call_after_ns(duration_ns, self._finish)

    def _finish(self) -> None:
        self._work()
        self.busy = False
        self._next()

    @abstractmethod
    def _work(self) -> None: ...

    @abstractmethod
    def _next(self) -> None: ...


class SimRunner(DiskWorker):
    """Runs a node's blocking disk jobs on virtual time. Implements ``raft.node.runner.BlockingRunner``."""

    def __init__(self, node: SimLoop, thread: SimLoop, duration_ns: Callable[[], int]) -> None:
        super().__init__(thread, duration_ns)
        self._node = node
        self._jobs: deque[tuple[Callable[[], Any], Completion]] = deque()
        self.extra_ns = 0
        """A job sets this if it goes on computing after its disk operations."""

    def run(self, work: Callable[[], Any], done: Completion) -> None:
        self._jobs.append((work, done))
        self._next()

    def stop(self) -> None:
        """An idle simulated thread holds nothing."""

    async def close(self) -> None:
        self.thread.die()

    def _next(self) -> None:
        if self._jobs and not self.busy:
            self._begin()

    def _work(self) -> None:
        work, done = self._jobs[0]
        try:
            report = partial(done, work(), None)
        except Exception as error:
            report = partial(done, None, error)
        if extra_ns := self.extra_ns:
            self.extra_ns = 0
            self.thread.block(extra_ns)
            self.thread.call_soon(self._node.call_soon, report)
        else:
            self._node.call_soon(report)
        self._jobs.popleft()


class LogWriter(DiskWorker):
    """Implements ``raft.ports.LogStore`` with the real store. The simulator calls the store's ``step`` in place of its
    writer thread.
    """

    def __init__(
        self, store: FileLogStore, thread: SimLoop, duration_ns: Callable[[], int], *, on_sync: Callable[[int], None]
    ) -> None:
        """``on_sync(sequence)`` is called after every sync, before the node is told."""
        super().__init__(thread, duration_ns)
        self.store = store
        self.read = store.read
        self._on_sync = on_sync
        self._waiting: deque[Persist] = deque()
        self._seal_timer: Handle | None = None

    def start(self, on_durable: Callable[[int], None], on_failure: Callable[[StorageError], None]) -> None:
        def durable(sequence: int) -> None:
            self._on_sync(sequence)
            on_durable(sequence)

        self.store.start_stepped(durable, on_failure)

    def append(self, write: Persist) -> None:
        self._waiting.append(write)
        if not self.busy:
            self._next()

    def close(self) -> None:
        if not self.hanging:
            self._hand_over()
            self.store.close()

    def _hand_over(self) -> None:
        while self._waiting:
            self.store.append(self._waiting.popleft())

    def _next(self) -> None:
        if self._seal_timer is not None:
            self._seal_timer.cancel()
        if self._waiting:
            self._hand_over()
            self._begin()
        else:
            self._seal_timer = self.thread.call_after_ns(int(SEAL_AFTER_S * 1e9), self.store.seal)

    def _work(self) -> None:
        while self.store.step():  # Each step writes one record, and a large backlog needs several.
            pass
