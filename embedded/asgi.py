"""An embedded node's HTTP API, for the host program's own server."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope, Send

from ..base.errors import FencepostError, TransportError
from ..base.owner_loop import OwnerLoop, on_loop
from ..server.http.app import NodeApp
from ..server.http.routes import error_answer
from .running_node import RunningNode


class MountedApp:
    """Handles each request on the node's event loop, but calls ASGI ``receive`` and ``send`` on the server's loop."""

    def __init__(self, state: Callable[[], tuple[RunningNode | None, OwnerLoop | None]], *, trust_all: bool) -> None:
        self._state = state
        self._trust_all = trust_all
        self._app: NodeApp | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        (running, owner_loop), server = self._state(), asyncio.get_running_loop()

        def on_server(function: Callable[..., Any]) -> Callable[..., Any]:
            async def call(*arguments: Any) -> Any:
                return await function(*arguments)

            return lambda *arguments: on_loop(server, call(*arguments))

        try:
            if running is None or owner_loop is None:
                raise TransportError("the node was not started", next_step="async with Node(...) as node")
            await owner_loop.run(self._serve(running, scope, on_server(receive), on_server(send)))
        except FencepostError as error:
            await error_answer(TransportError(error.message, next_step=error.next_step))(scope, receive, send)

    async def _serve(self, running: RunningNode, scope: Scope, receive: Receive, send: Send) -> None:
        if running.server.loop.stopped and running.failure is None:  # Only admitted callers may see a failure's cause.
            raise TransportError("the node has stopped")
        if self._app is None:
            self._app = NodeApp(running.server, trust_all=self._trust_all)
            running.server.closers.append(self._app.close)
        with suppress(ClientDisconnect):
            await self._app(scope, receive, send)
