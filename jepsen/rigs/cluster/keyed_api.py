"""An HTTP API that deduplicates by Idempotency-Key and logs every call. It needs only the standard library.

    python keyed_api.py PORT LOG

POST /EFFECT?lane=LANE&place=INDEX applies the body once per key; a repeat gets the first response. Tokens are logged,
not checked. Each call is logged before it is answered, and the log is the API's state after a restart.
``{"pause_ms": n}`` in the body delays the decision. GET /ANY/KEY says whether a key was applied.
"""

import asyncio
import json
import sys
import time
from contextlib import closing, suppress
from http.client import responses
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

Response = tuple[int, Any, dict[str, str]]
"""Status, JSON body and headers."""


class KeyedApi:
    def __init__(self, log: Path) -> None:
        self.log = log
        self.load()

    def load(self) -> None:
        rows = read_calls(self.log)
        self._calls = len(rows)
        self.first: dict[str, dict[str, Any]] = {row["key"]: row for row in reversed(rows)}
        with self.log.open("a") as log:  # Drop a line that a crash cut short.
            log.truncate(sum(len(json.dumps(row)) + 1 for row in rows))

    def record(self, key: str, body: bytes, **details: Any) -> dict[str, Any]:
        """Log a call, and return the first logged call that has the same idempotency key. This method is atomic because
        it awaits nothing.
        """
        self._calls += 1
        row = {"call": self._calls, "time_ns": time.time_ns(), "key": key, "payload": body.decode()}
        row |= {"replayed": key in self.first, "result": {"place": self._calls}, **details}
        first = self.first.setdefault(key, row)
        with self.log.open("a") as log:
            log.write(json.dumps({**row, "result": first["result"]}) + "\n")
        return first

    async def respond(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Response:
        parts = urlsplit(target)
        if method == "GET":
            first = self.first.get(unquote(parts.path.rpartition("/")[2]))
            return (404, {}, {}) if first is None else (200, first["result"], {})
        if method != "POST":
            return 405, {}, {}
        if pause_ms := json.loads(body).get("pause_ms"):
            await asyncio.sleep(pause_ms / 1000)
        query = parse_qs(parts.query, keep_blank_values=True)
        first = self.record(
            json.loads(headers["Idempotency-Key"]),
            body,
            effect=unquote(parts.path[1:]),
            lane=query["lane"][0],
            place=int(query["place"][0]),
            token=headers["X-Fencepost-Token"],
            holder=headers["X-Fencepost-Holder"],
        )
        return 201, first["result"], {}

    async def send(self, writer: asyncio.StreamWriter, status: int, value: Any, headers: dict[str, str]) -> None:
        body = json.dumps(value)
        fields = {"Content-Type": "application/json", "Content-Length": len(body), **headers}
        head = "".join(f"{name}: {field}\r\n" for name, field in fields.items())
        writer.write(f"HTTP/1.1 {status} {responses.get(status, '')}\r\n{head}\r\n{body}".encode("latin-1"))
        await writer.drain()

    async def connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            while True:
                request, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
                method, target, _ = request.split(" ")
                fields = (line.split(":", 1) for line in lines if line)
                headers = {name.title(): value.strip() for name, value in fields}
                body = await reader.readexactly(int(headers.get("Content-Length", "0")))
                await self.send(writer, *await self.respond(method, target, headers, body))

    async def serve(self, port: int) -> None:
        server = await asyncio.start_server(self.connection, "127.0.0.1", port)
        await server.serve_forever()


def read_calls(path: Path) -> list[dict[str, Any]]:
    """Read the calls from the API's log file. A line that a crash cut short is left out, because that call was never
    answered.
    """
    if not path.exists():
        return []
    text = path.read_text(encoding="utf-8")
    return [json.loads(line) for line in text[: text.rfind("\n") + 1].splitlines()]


if __name__ == "__main__":
    asyncio.run(KeyedApi(Path(sys.argv[2])).serve(int(sys.argv[1])))
