"""An outbox's handlers as an ASGI app, a WSGI app or a Django view."""

import contextvars
import os
from collections.abc import Callable, Iterable
from http import HTTPStatus
from pathlib import Path
from typing import Any

lazy from django import conf
lazy from django.db import transaction
lazy from django.http import HttpResponse
lazy from starlette.types import ASGIApp, Receive, Scope, Send

from ...base.errors import ConfigurationError
from ...base.forks import PerProcess
from ...base.loop_thread import LoopThread
from ...resources.common.secret_files import SecretFile
from ...resources.service.protocol import CALL_BYTES_MAX
from ...server.process.accepted_secrets import MAKE_A_SECRET, AcceptedSecrets
from ...transport.http.messages import HttpAnswer
from ..outbox import Outbox
from .calls import REFUSAL, CallHandler

VARIABLE = "FENCEPOST_WORKER_SECRET"
FILE_VARIABLE = "FENCEPOST_WORKER_SECRET_FILE"
HOW_TO_SET = f"set {VARIABLE} or {FILE_VARIABLE}; {MAKE_A_SECRET}"


def _secrets_of(secret: str | None, file: Path | str | None) -> AcceptedSecrets:
    if secret is None and file is None:
        secret, file = os.environ.get(VARIABLE), os.environ.get(FILE_VARIABLE)
    if secret and file:
        raise ConfigurationError("the worker has both a secret and a secret file", next_step="remove one of them")
    try:
        return AcceptedSecrets("worker", SecretFile(Path(file).absolute()) if file else secret or "")
    except ValueError as error:
        raise ConfigurationError(f"the worker's secret is unusable: {error}", next_step=HOW_TO_SET) from None


class Worker:
    """Serves the handlers of ``outbox`` to a cluster's resources of kind ``service``. It needs no node.

    A call must be signed with ``secret``, or with one in ``secret_file``, which is read again each second. Either may
    hold several, separated by commas or white space. The defaults are the environment variables
    ``FENCEPOST_WORKER_SECRET`` and ``FENCEPOST_WORKER_SECRET_FILE``.

    Raises :class:`ConfigurationError` if there is no secret, unless ``allow_unsigned`` is set. That is like a node's
    ``insecure``: whoever reaches your server can then run the handlers.
    """

    def __init__(
        self,
        outbox: Outbox,
        *,
        secret: str | None = None,
        secret_file: Path | str | None = None,
        allow_unsigned: bool = False,
    ) -> None:
        secrets = _secrets_of(secret, secret_file)
        self._has_secret = bool(secrets.current())
        if not self._has_secret and not allow_unsigned:
            raise ConfigurationError("a worker that other machines may reach needs a secret", next_step=HOW_TO_SET)
        self._calls = PerProcess(lambda: CallHandler(outbox, secrets))
        self._background = PerProcess(lambda: LoopThread("worker-loop"))

    def asgi(self) -> ASGIApp:
        """An app to serve, or to mount in FastAPI or Starlette. Async handlers run on the server's event loop."""

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            if scope["type"] != "http":
                return
            body, more = bytearray(), True
            while more and len(body) <= CALL_BYTES_MAX:
                message = await receive()
                if message["type"] != "http.request":
                    return  # The caller has disconnected.
                body += message.get("body", b"")
                more = message.get("more_body", False)
            headers = dict(scope["headers"])

            def header(name: str) -> str:
                return str(headers.get(name.lower().encode(), b""), "latin-1")

            refusal = scope.get("state", {}).get(REFUSAL)
            answer = await self._calls.get().answer(scope["method"], header, bytes(body), refusal)
            await answer(scope, receive, send)

        return app

    def wsgi(self) -> Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]:
        """An app to serve, or to mount beside Flask. Async handlers share an event loop on a background thread."""

        def app(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
            # Reading past the declared length blocks, unless the server marks the end of the body itself.
            length = str(environ.get("CONTENT_LENGTH") or "")
            size = int(length) if length.isdecimal() else 0
            size = CALL_BYTES_MAX + 1 if environ.get("wsgi.input_terminated") else min(size, CALL_BYTES_MAX + 1)
            body = bytearray()
            while len(body) < size and (part := environ["wsgi.input"].read(min(size - len(body), 1 << 16))):
                body += part
            answer = self._answer_blocking(environ, bytes(body))
            headers = [(name.decode(), value.decode()) for name, value in answer.raw_headers()]
            start_response(f"{answer.status} {HTTPStatus(answer.status).phrase}", headers)
            return [answer.body]

        return app

    def django_view(self) -> Callable[[Any], Any]:
        """A view for ``urlpatterns``. It is exempt from CSRF checks, required logins and ``ATOMIC_REQUESTS``."""

        def view(request: Any) -> Any:
            answer = self._answer_blocking(request.META, request.read(CALL_BYTES_MAX + 1))
            return HttpResponse(answer.body, status=answer.status, content_type=answer.content_type)

        view.__dict__.update(csrf_exempt=True, login_required=False)
        for alias in conf.settings.DATABASES:
            # Handlers run on other threads, where the request's transaction could only block them.
            view = transaction.non_atomic_requests(using=alias)(view)
        return view

    def close(self) -> None:
        """Release the worker's threads once its server has stopped. A process that exits need not call it."""
        self._calls.get().close()
        if background := self._background.pop():
            background.stop()
            background.join()

    def _answer_blocking(self, environ: dict[str, Any], body: bytes) -> HttpAnswer:
        def header(name: str) -> str:
            return str(environ.get(f"HTTP_{name.upper().replace('-', '_')}", ""))

        work = self._calls.get().answer(environ["REQUEST_METHOD"], header, body)
        # Run in an empty context. In the request's context, Django would send an async handler's queries to this
        # thread, which is blocked waiting for the handler.
        return contextvars.Context().run(self._background.get().submit, work).result()
