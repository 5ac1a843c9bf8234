"""``with sync_client.lead(scope) as leader``. The client's background thread renews the lease."""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import Any

from ..base.errors import TransportError
from .holder import Campaign, Leader, LeaseView
from .lease import LeaseState

Submit = Callable[[Coroutine[Any, Any, Any]], Future[Any]]


class SyncLeader(LeaseView):
    """:class:`Leader` without ``await``. A thread cannot be cancelled, so call :meth:`ready` between pieces of work."""

    def __init__(self, leader: Leader, submit: Submit) -> None:
        super().__init__(leader._session, leader._lease)
        self._leader = leader
        self._submit = submit
        self._pid = os.getpid()
        self._lost = threading.Event()
        self._lease.on_lost = self._lost.set

    @property
    def state(self) -> LeaseState:
        if self._pid != os.getpid():
            self._lease.lost = "it belongs to the process that this one was forked from"
        return super().state

    def ready(self) -> None:
        """As :meth:`Leader.ready`."""
        if self.state is not LeaseState.HELD:
            self._execute(self._leader.ready)

    def save(self, checkpoint: bytes) -> None:
        """As :meth:`Leader.save`."""
        self._execute(lambda: self._leader.save(checkpoint))

    def wait_lost(self, timeout_s: float | None = None) -> bool:
        """Sleep until the lease is lost, or for ``timeout_s``. Returns whether it is lost."""
        if self.state is not LeaseState.LOST:
            self._lost.wait(timeout_s)
        return self.state is LeaseState.LOST

    def _execute(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if self.state is LeaseState.LOST and (self._pid != os.getpid() or self._session.closed):
            raise self._loss()
        self._submit(work()).result()


@contextmanager
def lead_blocking(campaign: Campaign, submit: Submit) -> Iterator[SyncLeader]:
    pid, thread = os.getpid(), threading.current_thread()
    acquiring: list[asyncio.Task[Leader]] = []

    async def acquire() -> SyncLeader:
        acquiring.append(asyncio.create_task(campaign.acquire(thread)))
        return SyncLeader(await acquiring[0], submit)

    async def release() -> None:
        # After a KeyboardInterrupt, the scope may have been acquired without the caller knowing, so release it here.
        for task in acquiring:
            task.cancel()
        for result in await asyncio.gather(*acquiring, return_exceptions=True):
            if isinstance(result, Leader):
                await result._session.release(result._lease)

    try:
        leader: SyncLeader = submit(acquire()).result()
        yield leader
        if pid == os.getpid() and leader.state is LeaseState.LOST:
            raise leader._loss()
    finally:
        if pid == os.getpid():
            with suppress(TransportError):  # The client was closed.
                submit(release()).result()
