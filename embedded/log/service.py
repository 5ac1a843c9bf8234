"""Answers the requests of a ``Log`` on a running node, and keeps the log within its limits."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any

from ...api.method import TIMEOUT_MAX_S, Empty, Timed
from ...api.records import (
    AppendRecords,
    AppendResults,
    CursorSaved,
    DeleteCursor,
    GetLogInfo,
    ReadRecords,
    RecordPage,
    SaveCursor,
    StoredRecord,
    Truncated,
    TruncateRecords,
)
from ...base.errors import Busy, FencepostError, TransportError
from ...base.logs import get_logger
from ...base.owner_loop import OwnerLoop, on_owner_loop
from ...client.log.sending import PASSING
from ...machines.hosts.interface import MachineHost
from ..running_node import RunningNode
from .queries import Limits, empty_page_of, first_to_keep, info_of, records_of
from .tables import Appends, Change, SetCursor, Truncate

if TYPE_CHECKING:
    from ..node import Node

_LOG = get_logger("fencepost.embedding")

PAGES_AT_ONCE = 32
"""Only this many pages are read at a time, so that many followers cannot fill the node's memory."""
AWAITED_BYTES = 4 << 10
"""The limit for a reply to a reader that has waited for new records.

That reader may have frozen meanwhile, and a large reply would then stay in memory. It asks again for the rest.
"""
LIMITS_EVERY_S = 1.0


class LogService:
    """Serves one ``Log``. Create it on the node's loop."""

    def __init__(self, node: Node[Change, Any], running: RunningNode, host: MachineHost, limits: Limits) -> None:
        self._node, self._running, self._host = node, running, host
        self._owner_loop = OwnerLoop()
        self._pages = asyncio.Semaphore(PAGES_AT_ONCE)
        self.entropy = running.server.directory.entropy
        running.server.loop.lazy.expect_batches()
        if limits != Limits(None, None):
            self._limiting = asyncio.create_task(self._keep_within(limits), name="fencepost-log-limits")
            running.server.closers.append(self._stop_limiting)

    @property
    def is_closed(self) -> bool:
        """Whether the program has closed the node, or the cluster has removed it."""
        running = self._running
        return (running.server.closing.begun or running.watch.removed) and running.failure is None

    @on_owner_loop
    async def answer(self, request: Timed[Any], timeout_s: float) -> Any:
        """One try of a request. Its proposals have no id, because the log itself makes each safe to repeat."""
        if self._running.watch.removed:
            raise TransportError("the node was removed from its cluster")
        match request:
            case AppendRecords():
                return AppendResults(await self._propose(Appends(request.appends), timeout_s))
            case ReadRecords():
                return await self._read(request, timeout_s)
            case GetLogInfo():
                return await self._node.read(info_of, consistency=request.consistency, timeout_s=timeout_s)
            case TruncateRecords():
                return Truncated((await self._propose(Truncate(request.before), timeout_s)).offset)
            case SaveCursor():
                change = SetCursor(request.name, request.offset, request.time_ns, request.rewind)
                position = await self._propose(change, timeout_s)
                return CursorSaved(position.offset, position.last)
            case DeleteCursor():
                await self._propose(SetCursor(request.name, None), timeout_s)
                return Empty()
        raise TypeError(f"{request!r} is not a request of a log")

    async def _propose(self, change: Change, timeout_s: float) -> Any:
        return (await self._node.propose(change, timeout_s=timeout_s)).result

    async def _read(self, request: ReadRecords, timeout_s: float) -> RecordPage:
        now, watch = asyncio.get_running_loop().time, self._running.watch
        deadline, waits_until, size_max = now() + timeout_s, now() + request.wait_s, None
        while True:
            seen = self._host.stored
            query, left_s = partial(empty_page_of, request), max(deadline - now(), 0.001)
            page: RecordPage = await self._node.read(query, consistency=request.consistency, timeout_s=left_s)
            if page.first <= page.start <= page.last:
                if (records := await self._records_of(page, request.limit, size_max, deadline)) is None:
                    raise Busy("the log has changed while a page was read", next_step="retry")
                page.records = records
            if page.start != page.last + 1 or now() >= waits_until:
                return page
            size_max = AWAITED_BYTES
            try:
                async with asyncio.timeout_at(waits_until):
                    # ``stored`` changes as soon as an entry is staged. The next read waits until it is also applied.
                    while self._host.stored == seen and not watch.ended:
                        await watch.entries_applied()
            except TimeoutError:
                return page

    async def _records_of(
        self, page: RecordPage, limit: int, size_max: int | None, deadline: float
    ) -> list[StoredRecord] | None:
        """Read a page's records without asking a quorum again, because records never change.

        So a reader does not occupy one of the ``PAGES_AT_ONCE`` places while there is no quorum.
        """
        try:
            async with asyncio.timeout_at(deadline), self._pages:
                query = partial(records_of, page, limit, size_max)
                return await self._node.read(query, consistency="stale", timeout_s=TIMEOUT_MAX_S)
        except TimeoutError:
            raise Busy("this node has not read the records in time", next_step="retry, or raise timeout_s") from None

    async def _keep_within(self, limits: Limits) -> None:
        """Truncate while this node leads. Only its own limits count, so a restart can change them."""
        running = self._running
        while not running.watch.ended:
            await asyncio.sleep(LIMITS_EVERY_S)
            try:
                while running.watch.leadership().leads:
                    query = partial(first_to_keep, limits, running.server.loop.cluster_time_ns())
                    if (before := await self._node.read(query, consistency="stale")) is None:
                        break
                    await self._node.propose(Truncate(before))
            except FencepostError as error:
                if not (running.server.loop.stopped or isinstance(error, PASSING)):
                    _LOG.warning("log_not_truncated", error=error.message, next_step=error.next_step)

    async def _stop_limiting(self) -> None:
        self._limiting.cancel()
        await asyncio.wait([self._limiting])
