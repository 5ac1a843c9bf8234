"""A payment provider in this process, whose answers the caller chooses."""

import asyncio
import json
from contextlib import asynccontextmanager

from fencepost.jepsen.rigs.cluster.keyed_api import KeyedApi

ERRORS = {401: "API key revoked", 404: "no such route", 503: "try again later"}


class Provider(KeyedApi):
    """Answers each request with ``statuses[operation id]``, or else ``status``. ``calls`` lists the ids received."""

    def __init__(self, log):
        super().__init__(log)
        self.status, self.statuses, self.errors, self.calls = 201, {}, dict(ERRORS), []

    async def respond(self, method, target, headers, body):
        name = json.loads(headers["Idempotency-Key"])
        self.calls.append(name)
        status = self.statuses.get(name, self.status)
        return status, {"error": self.errors[status]} if status in self.errors else {"id": f"ch_{len(self.calls)}"}, {}

    @asynccontextmanager
    async def listening(self):
        """Yields the address."""
        async with await asyncio.start_server(self.connection, "127.0.0.1", 0) as server:
            yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
