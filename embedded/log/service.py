"""Answers the requests of a ``Log`` on a running node, and keeps the log within its limits."""

import asyncio
from collections.abc import Callable
from functools import partial
from sqlite3 import Connection
from typing import Any

from msgspec.structs import astuple, replace

from ...api.deliveries import DeliveryRequest
from ...api.method import TIMEOUT_MAX_S, Empty, Timed
from ...api.record_json import JsonForm
from ...api.records import (
    OFFSET_MAX,
    Append,
    AppendRecords,
    AppendResults,
    ConfirmCursor,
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
from ...base.errors import Busy, FencepostError, StorageCorrupt, TransportError
from ...base.logs import get_logger
from ...base.owner_loop import OwnerLoop, on_owner_loop
from ...client.log.sending import PASSING
from ...machines.hosts.interface import MachineHost, no_query
from ..running_node import RunningNode
from .changes import Appends, Change, Convert, FirstAppend, FirstAppends, FirstSetCursor, SetCursor, Truncate
from .deliveries import Deliveries
from .machine import LogMachine
from .queries import Found, Limits, find, first_to_keep, info_of, records_of
from .streams import Glimpse, Tip
from .tables import Unreadable, head_of
lazy from ..node import Node

_LOG = get_logger("fencepost.embedding")

PAGES_AT_ONCE = 32
"""Only this many pages are read at a time, so that many followers cannot fill the node's memory."""
AWAITED_BYTES = 4 << 10
"""The limit for a reply to a reader that has waited for new records.

That reader may have frozen meanwhile, and a large reply would then stay in memory. It asks again for the rest.
"""
UPKEEP_EVERY_S = 1.0


class LogService:
    """Serves one ``Log``. Create it on the node's loop."""

    def __init__(
        self,
        node: Node[Change, Any],
        running: RunningNode,
        host: MachineHost,
        machine: LogMachine,
        limits: Limits,
        form: JsonForm,
    ) -> None:
        self._node, self._running, self._host, self._machine = node, running, host, machine
        self._owner_loop = OwnerLoop()
        self._pages = asyncio.Semaphore(PAGES_AT_ONCE)
        directory = running.server.directory
        self.entropy, self._incarnation = directory.entropy, directory.incarnation
        self._salt = int.from_bytes(self.entropy(8)) % OFFSET_MAX
        running.server.loop.lazy.expect_batches()
        self.deliveries = Deliveries(node, running, machine, form)
        work = self._keep_up(limits), self.deliveries.run()
        self._upkeep = [asyncio.create_task(each, name="fencepost-log-upkeep") for each in work]
        running.server.closers.append(self._stop_upkeep)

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
                return AppendResults(await self._append(request.appends, timeout_s))
            case ReadRecords():
                return await self._read(request, timeout_s)
            case GetLogInfo():
                query = partial(info_of, self._incarnation)
                return await self._node.read(query, consistency=request.consistency, timeout_s=timeout_s)
            case TruncateRecords():
                await self.deliveries.let_pass(request.before)
                return Truncated((await self._propose(Truncate(request.before), timeout_s)).offset)
            case SaveCursor() if request.incarnation not in (0, self._incarnation):
                return CursorSaved(None, (await self._node.read(head_of, timeout_s=timeout_s)).last, is_restored=True)
            case SaveCursor():
                change = SetCursor(request.name, request.offset, request.time_ns, request.rewind, stream=request.stream)
                return await self._set_cursor(change, timeout_s)
            case ConfirmCursor():
                return await self._set_cursor(SetCursor(request.name, None, confirms=True), timeout_s)
            case DeleteCursor():
                await self._propose(FirstSetCursor(request.name, None), timeout_s)
                return Empty()
            case DeliveryRequest():
                return await self.deliveries.answer(request, timeout_s)
        raise TypeError(f"{request!r} is not a request of a log")

    # -- proposals ----------------------------------------------------------------------------------

    async def _propose(self, change: Change, timeout_s: float) -> Any:
        return (await self._node.propose(change, timeout_s=timeout_s)).result

    async def _catch_up(self, timeout_s: float, *, is_needed: bool) -> float:
        """Learn whether the cluster has version 2, if this node lacks it. Returns the rest of the timeout.

        Before the first restore, a proposal of version 1 does the same, unless the newer one ``is_needed``.
        """
        if self._machine.state is not None or not (is_needed or self._incarnation > 1):
            return timeout_s
        deadline = (now := asyncio.get_running_loop().time)() + timeout_s
        await self._node.read(no_query, timeout_s=timeout_s)
        return max(deadline - now(), 0.001)

    async def _append(self, appends: list[Append], timeout_s: float) -> Any:
        if not self.deliveries.have_begun:
            timeout_s = await self._catch_up(timeout_s, is_needed=True)
            await self.deliveries.begin(timeout_s)
        if self._machine.state is None:
            first = [
                FirstAppend(each.id, each.records, each.expected)
                for each in appends
                if each.streams is None and not isinstance(each.expected, dict)
            ]
            timeout_s = await self._catch_up(timeout_s, is_needed=len(first) < len(appends))
            if self._machine.state is None:
                if len(first) < len(appends):
                    raise self._too_early()
                return await self._propose(FirstAppends(first), timeout_s)
        return await self._propose(Appends(appends, self._incarnation, self._salt), timeout_s)

    async def _set_cursor(self, change: SetCursor, timeout_s: float) -> CursorSaved:
        timeout_s = await self._catch_up(timeout_s, is_needed=change.confirms)
        if self._machine.state is not None:
            position = await self._propose(replace(change, incarnation=self._incarnation), timeout_s)
        elif change.confirms:  # No cursor counts as restored yet.
            info = await self._node.read(partial(info_of, self._incarnation), timeout_s=timeout_s)
            return CursorSaved(info.cursors.get(change.name), info.last)
        else:
            position = await self._propose(FirstSetCursor(*astuple(change)[:4]), timeout_s)
        return CursorSaved(position.offset, position.last, position.is_restored)

    def _too_early(self) -> Busy:
        verdicts = self._running.server.verdicts
        held_back_by = verdicts.gate.status().held_back_by if verdicts else {}
        reasons = "".join(f"; {node} {why}" for node, why in held_back_by.items())
        return Busy(f"a stream needs version 2 of the log{reasons}", next_step="fencepost machine status")

    # -- reads --------------------------------------------------------------------------------------

    async def _read(self, request: ReadRecords, timeout_s: float) -> RecordPage:
        now, watch = asyncio.get_running_loop().time, self._running.watch
        deadline, waits_until, size_max = now() + timeout_s, now() + request.wait_s, None
        while True:
            seen = self._host.stored
            try:
                page = (found := await self._find(request, deadline)).page
                if page.first <= page.start <= min(page.last, request.end) and not page.is_restored:
                    page.records = await self._records_of(partial(records_of, request, found, size_max), deadline)
            except Unreadable as error:
                raise StorageCorrupt(f"in this node's log, {error}", next_step="read on another node") from error
            if page.start != page.last + 1 or page.is_restored or now() >= waits_until:
                return page
            size_max = AWAITED_BYTES
            try:
                async with asyncio.timeout_at(waits_until):
                    # ``stored`` changes as soon as an entry is staged. The next read waits until it is also applied.
                    while not (watch.ended or (self._host.stored != seen and self._may_have_grown(request, page))):
                        await watch.entries_applied()
            except TimeoutError:
                return page

    def _may_have_grown(self, request: ReadRecords, page: RecordPage) -> bool:
        return not request.stream or self._glimpse(request.stream).tip.version > page.last

    def _glimpse(self, stream: str) -> Glimpse:
        state = self._machine.state
        return Glimpse(Tip(0, 0), 0) if state is None else state.tips.glimpse(stream)

    async def _find(self, request: ReadRecords, deadline: float) -> Found:
        """A stream's tip may be from a batch that the view lacks. Then keep that tip, and ask with a newer view."""
        now, glimpse = asyncio.get_running_loop().time, partial(self._glimpse, request.stream)
        for pause_s in (0, 0.001, 0.01, 0.1):
            query, left_s = partial(find, request, self._incarnation, glimpse), max(deadline - now(), 0.001)
            found: Found | Glimpse = await self._node.read(query, consistency=request.consistency, timeout_s=left_s)
            if isinstance(found, Found):
                return found
            glimpse = partial(Glimpse, *found)
            await asyncio.sleep(pause_s)
        raise Busy("this node is still writing the stream's newest records", next_step="retry")

    async def _records_of(
        self, query: Callable[[Connection], list[StoredRecord] | None], deadline: float
    ) -> list[StoredRecord]:
        """Read a page's records without asking a quorum again, because records never change.

        So a reader does not occupy one of the ``PAGES_AT_ONCE`` places while there is no quorum.
        """
        try:
            async with asyncio.timeout_at(deadline), self._pages:
                records = await self._node.read(query, consistency="stale", timeout_s=TIMEOUT_MAX_S)
        except TimeoutError:
            raise Busy("this node has not read the records in time", next_step="retry, or raise timeout_s") from None
        if records is None:
            raise Busy("the log has changed while a page was read", next_step="retry")
        return records

    # -- upkeep -------------------------------------------------------------------------------------

    async def _keep_up(self, limits: Limits) -> None:
        """Truncate and convert while this node leads. Only its own limits count, so a restart can change them."""
        running, now = self._running, asyncio.get_running_loop().time
        while not running.watch.ended:
            await asyncio.sleep(UPKEEP_EVERY_S)
            try:
                while running.watch.leadership().leads:
                    query = partial(first_to_keep, limits, running.server.loop.cluster_time_ns())
                    may_truncate = any(limits) and self.deliveries.have_begun
                    if may_truncate and (before := await self._node.read(query, consistency="stale")) is not None:
                        await self._node.propose(Truncate(before))
                    elif (state := self._machine.state) is not None and state.ids.has_old:
                        began = now()
                        await self._node.propose(Convert())
                        await asyncio.sleep(now() - began)  # This leaves half of the machine's time to the appends.
                    else:
                        break
            except FencepostError as error:
                if not (running.server.loop.stopped or isinstance(error, PASSING)):
                    _LOG.warning("log_not_truncated", error=error.message, next_step=error.next_step)

    async def _stop_upkeep(self) -> None:
        for task in self._upkeep:
            task.cancel()
        await asyncio.wait(self._upkeep)
