"""The fast path for a connection that submits or appends again with the same headers.

Passing a request through ASGI costs as much as committing and executing the command. Repeated headers have already been
parsed, routed and authenticated, so only the idempotency key and the body are read. The access gate still authorizes
every command and append.
"""

import asyncio
from http import HTTPStatus

from ...api.records import Appended
from ...base.errors import FencepostError
from ...outbox.requests import Answer, AnswerStatus
from ...raft.node.calls import request_failure
from ...transport.http.connection import HttpConnection
from .commands import WAITS, command_of, key_of, submitted, trace_of
from .log.appending import Appending
from .log.problems import form_of
from .routes import ApiRequest, Json, error_answer, path_prefix, seconds


class PreparedSubmission:
    """Responds exactly as ``submit_command`` would."""

    def __init__(self, call: ApiRequest, connection: HttpConnection) -> None:
        self._backend, self._session, self._connection = call.backend, call.session, connection
        self._prefix = path_prefix(call.scope, call.headers)
        self._generate_id, self._trace = call.query.generate_id, trace_of(call)
        self._wait, self._timeout_s = WAITS[call.query.wait], seconds(call.query.timeout)

    def __call__(self, key: bytes | None, body: bytes) -> bool:
        """Handle one submission. Returns False, having done nothing, if the ASGI application must handle it instead."""
        backend = self._backend
        try:
            command = command_of(key_of(key), self._generate_id, self._trace, body)
        except FencepostError:
            return False
        if command.operation_id in backend.in_flight or backend.full:
            return False
        backend.requests += 1
        backend.in_flight[command.operation_id] = (self._session, command)
        self._command = command
        self._deadline, self._connection.on_lost = self._session.start(
            command, self._wait, self._timeout_s, self._answered
        )
        return True

    def _answered(self, answer: Answer | str) -> None:
        connection = self._connection
        if isinstance(answer, Answer) and answer.status == AnswerStatus.DONE:
            self._succeed(answer)
        else:
            task = connection.loop.create_task(self._session.settle(self._command, self._wait, self._deadline, answer))
            task.add_done_callback(self._settled)
            connection.tasks.add(task)
            connection.on_lost = task.cancel

    def _settled(self, task: asyncio.Task[Answer]) -> None:
        self._connection.tasks.discard(task)
        if task.cancelled():
            self._release()
        elif error := task.exception():
            problem = error_answer(request_failure("submit", error), id=self._command.operation_id)
            self._connection.prepared = None
            self._respond(problem.status, problem.raw_headers(), problem.body)
        else:
            self._succeed(task.result())

    def _release(self) -> None:
        self._backend.requests -= 1
        del self._backend.in_flight[self._command.operation_id]

    def _succeed(self, answer: Answer) -> None:
        self._respond(*submitted(self._prefix, self._command, answer).encoded())

    def _respond(self, status: int, headers: list[tuple[bytes, bytes]], body: bytes) -> None:
        self._release()
        self._connection.respond(status, headers + self._backend.responding(status), body)


class PreparedAppend:
    """Responds exactly as ``append_records`` would."""

    def __init__(self, call: ApiRequest, connection: HttpConnection) -> None:
        self._backend, self._connection = call.backend, connection
        self._form, self._sender = form_of(call), call.backend.sender(call.session)
        self._timeout_s = seconds(call.query.timeout)

    def __call__(self, key: bytes | None, body: bytes) -> bool:
        """Handle one append. Returns False, having done nothing, if the ASGI application must handle it instead."""
        try:
            self._appending = Appending.parse(self._form, key_of(key), body)
        except FencepostError:
            return False
        if self._backend.full:
            return False
        self._backend.requests += 1
        self._backend.appends.add(self._begin)
        return True

    def _begin(self) -> None:
        ended = self._appending.begin(self._sender, self._timeout_s)
        ended.add_done_callback(self._ended)
        self._connection.on_lost = ended.cancel

    def _ended(self, ended: asyncio.Future[Appended]) -> None:
        self._backend.requests -= 1
        self._backend.appends.in_progress -= 1
        if ended.cancelled():
            self._connection.abort()
            return
        response = self._appending.response(ended)
        if isinstance(response, Json):
            status, headers, body = response.encoded()
        else:
            status, headers, body = response.status, response.raw_headers(), response.body
            if status != HTTPStatus.CONFLICT:  # The next request is authenticated again, and throttled if that fails.
                self._connection.prepared = None
        self._connection.respond(status, headers + self._backend.responding(status), body)
