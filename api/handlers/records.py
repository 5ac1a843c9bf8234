"""Serves the methods of a ``Log`` to callers outside its process, within bounds on the node's memory."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

from ...base.errors import Busy, NotFound, NotLeader, Outcome, OutcomeUnknown, TooManyFollowers, TransportError
from ...base.replies import Reply
from ...outbox.status import Finding
from ...raft.core.events import Role, RoleChange
from ...raft.node.calls import require_leader
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..deliveries import ConfirmDelivery, DeleteDelivery, RebuildDelivery, SkipRecord
from ..method import Timed, serves
from ..record_json import JsonForm
from ..records import (
    AppendRecords,
    ConfirmCursor,
    DeleteCursor,
    GetLogInfo,
    ReadRecords,
    SaveCursor,
    TruncateRecords,
    is_stale,
)
from ..status import LogStatus

CALLS_MAX = 8192
"""The most calls that may be under way at once, besides those of followers."""
FOLLOWERS_MAX = 8192
"""The most reads that may wait for new records at once. Each follower that has caught up has one."""
APPENDING_BYTES_MAX = 32 << 20

Answer = Callable[[Timed[Any]], Awaitable[Any]]


class Records(Protocol):
    """What a node's other parts know of its ``Log``. Use it on the node's loop."""

    @property
    def form(self) -> JsonForm: ...

    async def answer(self, request: Timed[Any]) -> Any:
        """Answer a caller whose right has been checked. This works on any node, because it forwards what it must."""

    def status(self, cursors: Iterable[str] = ()) -> LogStatus | None:
        """None until the log's file is open. Of too many cursors, it has the named ones before all others."""

    def is_replaced(self, operation_id: str) -> bool:
        """Whether a delivery has made this command, and has been rebuilt from an offset before its record since."""

    def findings(self) -> Iterable[Finding]: ...


class RecordCalls(LoopObserver):
    """Any node answers a stale read, and only the leader answers the other calls.

    A deposed leader sends its waiting callers to the new leader.
    """

    def __init__(self, loop: RaftLoop, answer: Answer | None, leader_address: Callable[[str], str]) -> None:
        """``answer`` is None if the node's state machine is not a ``Log``."""
        self._loop, self._answer, self._leader_address = loop, answer, leader_address
        self._calls: dict[asyncio.Task[None], tuple[Timed[Any], Reply[Any]]] = {}
        self._appending_bytes = self._followers = 0

    @serves(AppendRecords)
    def append(self, request: AppendRecords, reply: Reply[Any]) -> None:
        self.begin(request, reply, size=sum(len(record) for each in request.appends for record in each.records))

    @serves(
        ReadRecords,
        GetLogInfo,
        TruncateRecords,
        SaveCursor,
        ConfirmCursor,
        DeleteCursor,
        RebuildDelivery,
        SkipRecord,
        ConfirmDelivery,
        DeleteDelivery,
    )
    def begin(self, request: Timed[Any], reply: Reply[Any], *, size: int = 0) -> None:
        if self._loop.stopped:
            raise NotLeader("this node has stopped")
        if not is_stale(request):
            require_leader(self._loop, self._leader_address)
        if self._answer is None:
            raise NotFound(
                "this node has no records, because its state machine is not a Log",
                next_step="check the endpoints, or give every node [log] in its file, or a Log in your program",
            )
        if follows := isinstance(request, ReadRecords) and request.wait_s > 0:
            if self._followers >= FOLLOWERS_MAX:
                raise TooManyFollowers(f"this node has {FOLLOWERS_MAX} followers of its log, which is the limit")
        elif len(self._calls) - self._followers >= CALLS_MAX or (size and self._appending_bytes >= APPENDING_BYTES_MAX):
            raise Busy("too many calls of the log wait for this node", next_step="retry")

        def ended(task: asyncio.Task[None]) -> None:
            del self._calls[task]
            self._appending_bytes -= size
            self._followers -= follows

        task = self._loop.event_loop.create_task(_serve(self._answer, request, reply), name="fencepost-records")
        task.add_done_callback(ended)
        self._calls[task] = request, reply
        self._appending_bytes += size
        self._followers += follows

    def role_changed(self, change: RoleChange) -> None:
        if change.role is not Role.LEADER:
            self._end("this node no longer leads", stale_too=False)

    def stopped(self) -> None:
        self._end("this node has stopped", stale_too=True)

    def _end(self, why: str, *, stale_too: bool) -> None:
        for task, (request, reply) in self._calls.items():
            if stale_too or not is_stale(request):
                task.cancel()
                reply(None, OutcomeUnknown(why) if request.method.writes else NotLeader(why))


async def _serve(answer: Answer, request: Timed[Any], reply: Reply[Any]) -> None:
    try:
        body = await answer(request)
    except TransportError as error:  # The node is closing, or was removed. Its caller must go on to another one.
        reply(None, (OutcomeUnknown if error.outcome is Outcome.UNKNOWN else NotLeader)(error.message))
    except Exception as error:  # Every failure is for the caller. A cancellation is not an Exception, and passes.
        reply(None, error)
    else:
        reply(body, None)
