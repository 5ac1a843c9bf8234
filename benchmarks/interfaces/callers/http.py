"""The HTTP API, over one connection of the standard library's client."""

import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection, HTTPResponse
from itertools import batched, islice
from typing import Any
from urllib.parse import urlencode, urlsplit

from benchmarks.interfaces.timing import BATCH, Interface

PAGE_MAX = 1000


def body_of(row: dict[str, Any]) -> bytes:
    return json.dumps({"resource": "ledger", "effect": "credit", **row}).encode()


class Caller(Interface):
    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        with closing(HTTPConnection(urlsplit(self.job.url).netloc, timeout=120)) as self._connection:
            self._connection.connect()
            yield

    def _send(self, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> HTTPResponse:
        headers = {"Content-Type": "application/json"} | (headers or {})
        self._connection.request("GET" if body is None else "POST", path, body, headers)
        if (response := self._connection.getresponse()).status not in (200, 202):
            raise RuntimeError(f"{path} gave {response.status}: {response.read()!r}")
        return response

    def _get(self, path: str, query: dict[str, Any] | None = None) -> Any:
        given = {name: "true" if value is True else value for name, value in (query or {}).items()}
        return json.load(self._send(f"/v1/{path}?{urlencode(given)}"))

    def _post(self, path: str, body: dict[str, Any], headers: dict[str, str] | None = None) -> Any:
        return json.load(self._send(f"/v1/{path}", json.dumps(body).encode(), headers))

    def _rows(self, path: str, query: dict[str, Any], following: str, parameter: str) -> Iterator[Any]:
        """Each row of a list. A page's field ``following`` is the next request's ``parameter``."""

        def pages() -> Iterator[Any]:
            while True:
                yield from (page := self._get(path, query))[path]
                if page[following] is None:
                    return
                query[parameter] = page[following]

        limit = query.get("limit")
        query = query | {"limit": min(limit or PAGE_MAX, PAGE_MAX)}
        return islice(pages(), limit)

    def _commands(self, filters: dict[str, Any]) -> Iterator[Any]:
        order = "newest" if filters.pop("newest_first", False) else "oldest"
        return self._rows("commands", filters | {"order": order}, "next_cursor", "cursor")

    def submit(self, row: dict[str, Any], wait: str = "done") -> Any:
        return json.load(self._send(f"/v1/commands?wait={wait}", body_of(row)))["state"]

    def submit_many(self, given: dict[str, Any]) -> int:
        body = b"\n".join(map(body_of, given["rows"]))
        lines = self._send("/v1/batch?wait=done", body, {"Content-Type": "application/x-ndjson"}).read().splitlines()
        return sum(json.loads(line)["receipt"]["state"] == "succeeded" for line in lines)

    def look_up(self, id: str) -> Any:
        return self._get(f"commands/{id}")["state"]

    def wait(self, row: dict[str, Any]) -> Any:
        self.submit(row, "committed")
        return self._get(f"commands/{row['id']}", {"wait": "done"})["state"]

    def find(self, filters: dict[str, Any]) -> int:
        return sum(1 for _ in self._commands(filters))

    list_many = find

    def cancel(self, filters: dict[str, Any]) -> int:
        return self._decide("cancel", filters, "cancelled")

    def redrive(self, filters: dict[str, Any]) -> int:
        return self._decide("redrive", filters, "redriven")

    def _decide(self, verb: str, filters: dict[str, Any], did: str) -> int:
        ids = [row["id"] for row in self._commands(filters)]
        replies = [self._post(f"selection/{verb}", {"ids": part}) for part in batched(ids, BATCH, strict=False)]
        return sum(each["did"] == did for reply in replies for each in reply["decisions"])

    def status(self, _: None) -> Any:
        return self._get("cluster")["leader"]

    def health(self, _: None) -> bool:
        return b"fencepost_" in self._send("/metrics").read()

    def lock(self, scope: str) -> bool:
        lease = self._post(f"scopes/{scope}/acquire", {})
        self._post(f"scopes/{scope}/release", {"lease": lease["lease"]})
        return bool(lease["token"])

    def append(self, row: dict[str, Any]) -> Any:
        body = {"stream": row["stream"], "data": json.loads(row["data"])}
        return self._post("records", body, {"Idempotency-Key": row["id"]})["offset"]

    def append_many(self, given: dict[str, Any]) -> Any:
        bodies = (
            ",".join([f'{{"data":{line}}}' for line in part]) for part in batched(given["lines"], BATCH, strict=False)
        )
        return [json.load(self._send("/v1/records", f'{{"records":[{each}]}}'.encode())) for each in bodies][-1][
            "offset"
        ]

    def read(self, options: dict[str, Any]) -> int:
        return sum(1 for _ in self._rows("records", options, "next", "start"))

    read_many = read

    def follow(self, given: dict[str, Any]) -> int:
        events = self._send("/v1/records?start=1", headers={"Accept": "text/event-stream"})
        records = (json.loads(line[5:]) for line in events if line.startswith(b"data:"))
        return next(count for count, record in enumerate(records, 1) if record["offset"] == given["last"])

    def truncate(self, before: int) -> Any:
        return self._post("log/truncate", {"before": before})["first"]
