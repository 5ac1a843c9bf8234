"""The connection through which code in the node's own process sends requests to the node."""

import asyncio
from typing import Any

from ..base.errors import FencepostError
from ..outbox.requests import Answer, ProposeRequest, RequestHandler, SubmitRequest
from ..raft.core.entry import new_tuple
from .method import Request, to_wire
from .service import NodeService


class LocalConnection:
    """A ``outbox.requests.Connection`` that returns a future for each request. Used on the node's loop.

    ``handler`` is the node's service, which checks no rights, or the gate's handler for one caller. Proposals and
    submissions are sent together in the next iteration of the event loop, or by an earlier :meth:`flush`.
    """

    def __init__(self, handler: RequestHandler, loop: asyncio.AbstractEventLoop) -> None:
        self._handler = handler
        self._loop = loop
        self._last_id = 0
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._ended: FencepostError | None = None
        self._proposals: list[ProposeRequest] = []
        self._submissions: list[SubmitRequest] = []

    def propose(self, data: bytes) -> asyncio.Future[Answer]:
        request_id, future = self._begin()
        if self._ended is None:
            self._proposals.append(new_tuple(ProposeRequest, (request_id, data)))
            self._flush_soon()
        return future

    def submit(self, data: bytes, wait: int) -> asyncio.Future[Answer]:
        request_id, future = self._begin()
        if self._ended is None:
            self._submissions.append(new_tuple(SubmitRequest, (request_id, wait, data)))
            self._flush_soon()
        return future

    def call(self, request: Request[Any]) -> asyncio.Future[Any]:
        """Send an admin request at once. The future's result is the reply in its wire form."""
        request_id, future = self._begin()
        if self._ended is None:
            self._handler.call(self, request_id, request.method.name, to_wire(request))
        return future

    async def ask[R](self, request: Request[R]) -> R:
        return request.parse_reply(await self.call(request))

    def _flush_soon(self) -> None:
        if len(self._proposals) + len(self._submissions) == 1:
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        proposals, self._proposals = self._proposals, []
        submissions, self._submissions = self._submissions, []
        if self._ended is None and proposals:
            if isinstance(self._handler, NodeService):  # The node's own program has encoded these proposals.
                self._handler.propose(self, proposals, checked=True)
            else:
                self._handler.propose(self, proposals)
        if self._ended is None and submissions:
            self._handler.submit(self, submissions)

    def _begin(self) -> tuple[int, asyncio.Future[Any]]:
        self._last_id += 1
        future: asyncio.Future[Any] = self._loop.create_future()
        if self._ended is not None:
            future.set_exception(self._ended)
        else:
            self._waiting[self._last_id] = future
        return self._last_id, future

    # -- outbox.requests.Connection ----------------------------------------------------------------------

    def answer(self, answers: list[Answer]) -> None:
        for answer in answers:
            self._end(answer.request_id, answer, None)

    def reply(self, request_id: int, body: Any) -> None:
        self._end(request_id, body, None)

    def reply_error(self, request_id: int, error: FencepostError) -> None:
        self._end(request_id, None, error)

    def _end(self, request_id: int, value: Any, error: FencepostError | None) -> None:
        future = self._waiting.pop(request_id, None)
        if future is None or future.done():
            return  # The caller has cancelled.
        if error is None:
            future.set_result(value)
        else:
            future.set_exception(error)

    def close(self, error: FencepostError) -> None:
        """Fail pending and future requests with ``error``."""
        if self._ended is None:
            self._ended = error
            for request_id in list(self._waiting):
                self._end(request_id, None, error)
            self._handler.closed(self)
