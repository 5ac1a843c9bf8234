"""An in-process client connection to the embedded node."""

from __future__ import annotations

import asyncio
from typing import Any, TypeVar

from ...raft.api.method import Request, to_wire
from ...raft.core.errors import FencepostError
from ...raft.node.service import ClientService
from ...raft.ports import Answer, ProposeRequest, SubmitRequest

R = TypeVar("R")


class LocalConnection:
    """A ``raft.ports.Connection`` that returns a future for each request."""

    def __init__(self, service: ClientService, loop: asyncio.AbstractEventLoop) -> None:
        self._service = service
        self._loop = loop
        self._last_id = 0
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._ended: FencepostError | None = None
        self._proposals: list[ProposeRequest] = []
        self._submissions: list[SubmitRequest] = []

    def propose(self, data: bytes) -> asyncio.Future[Answer]:
        request_id, future = self._begin()
        if self._ended is None:
            self._proposals.append(ProposeRequest(request_id, data))
            self._flush_soon()
        return future

    def submit(self, data: bytes, wait: int) -> asyncio.Future[Answer]:
        request_id, future = self._begin()
        if self._ended is None:
            self._submissions.append(SubmitRequest(request_id, wait, data))
            self._flush_soon()
        return future

    async def ask(self, request: Request[R]) -> R:
        request_id, future = self._begin()
        if self._ended is None:
            self._service.call(self, request_id, request.method.name, to_wire(request))
        return request.parse_reply(await future)

    def _flush_soon(self) -> None:
        """Schedule a flush, so that all requests made in one event loop iteration form one batch."""
        if len(self._proposals) + len(self._submissions) == 1:
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        proposals, self._proposals = self._proposals, []
        submissions, self._submissions = self._submissions, []
        if self._ended is None and proposals:
            self._service.propose(self, proposals, checked=True)
        if self._ended is None and submissions:
            self._service.submit(self, submissions)

    def _begin(self) -> tuple[int, asyncio.Future[Any]]:
        self._last_id += 1
        future: asyncio.Future[Any] = self._loop.create_future()
        if self._ended is not None:
            future.set_exception(self._ended)
        else:
            self._waiting[self._last_id] = future
        return self._last_id, future

    # -- raft.ports.Connection ----------------------------------------------------------------------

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
            self._service.closed(self)
