"""The shop's providers: payments and shipping, which recognise idempotency keys, and mail, which does not."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from .rules import Work

BUSY, FAILS_BEFORE, FAILS_AFTER = 429, 500, 504
"""The statuses of a provider in trouble. With the last, it has applied the request."""


class Trouble(NamedTuple):
    effect: str
    status: int
    customer: str | None = None
    """The only customer who is affected, if not all are."""


class Providers(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.applied: list[tuple[Work, float]] = []
        self.trouble: Trouble | None = None
        self.kept_waiting: str | None = None
        """The customer whose charge is applied, but gets no answer until this changes."""
        self._known: set[str | Work] = set()
        self._lock = threading.Lock()

    @contextmanager
    def serving(self) -> Iterator[Providers]:
        with self:
            threading.Thread(target=self.serve_forever, daemon=True).start()
            try:
                yield self
            finally:
                self.shutdown()

    def has_applied(self, work: Work) -> bool:
        return work in self._known

    def apply(self, work: Work, request: dict[str, Any]) -> int:
        status, trouble = 200, self.trouble
        if trouble and trouble.effect == work.effect and trouble.customer in (None, request["customer"]):
            status = trouble.status
        if status in (BUSY, FAILS_BEFORE):
            return status
        if work.effect == "charge" and request["declined"]:
            return 402
        with self._lock:
            if not request["key"] or request["key"] not in self._known:
                self._known |= {request["key"], work}
                self.applied.append((work, time.time()))
        return status


class _Request(BaseHTTPRequestHandler):
    server: Providers

    def handle(self) -> None:
        with suppress(ConnectionError, json.JSONDecodeError):  # The caller was killed.
            super().handle()

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        work = Work(self.path[1:], request["ticket"])
        if self.command == "GET":
            status = 200 if self.server.has_applied(work) else 404
        else:
            status = self.server.apply(work, request)
            time.sleep(0.05)  # This leaves time for a kill between an effect and its outcome.
            while work.effect == "charge" and request["customer"] == self.server.kept_waiting:
                time.sleep(0.05)
        self.send_response_only(status)
        self.end_headers()

    do_GET = do_POST
