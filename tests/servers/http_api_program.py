"""The keyed API, with the faults that a request asks for.

    python http_api_program.py PORT FOLDER/LOG

POST /credits, with {"cents": n} and optionally {"do": ...}:
    die-before, die-after   end the process before the effect, or between the effect and the answer
    hold                    apply once there is a file FOLDER/go; the same key is answered 409 until then
    stored-500, lost-500    answer 500 without the effect, or after it, and keep that answer under the key
    drip                    answer without end
    a number                answer with this status, without the effect, and keep nothing
GET /operations/ID says whether an operation was applied.
"""

import asyncio
import json
import os
import runpy
import sys
from pathlib import Path

# Loaded by path: importing the package would slow down every restart.
keyed_api = runpy.run_path(str(Path(__file__).parents[2] / "jepsen/rigs/cluster/keyed_api.py"))
LOG = Path(sys.argv[2])
FOLDER = LOG.parent
IN_FLIGHT = set()
ENDLESS = object()


def append(name, row):
    with (FOLDER / name).open("a") as file:
        file.write(json.dumps(row) + "\n")


def effects():
    return keyed_api["read_calls"](FOLDER / "effects")


class FaultyApi(keyed_api["KeyedApi"]):
    async def respond(self, method, target, headers, body):
        self.load()  # Tests reset the API by deleting its files.
        append("requests", [target, headers])
        if method == "GET":
            if (FOLDER / "says").exists():
                return *json.loads((FOLDER / "says").read_text()), {}
            return (200, {"applied": True}, {}) if target.removeprefix("/operations/") in effects() else (404, {}, {})
        if method != "POST":
            return 501, {}, {}
        key = headers.get("Idempotency-Key", "")
        if first := self.first.get(key):
            if first["payload"] != body.decode():
                return 422, {"error": "the key was used for another request"}, {}
            return first["status"], first["result"], {"Idempotent-Replayed": "true"}
        if key in IN_FLIGHT:
            return 409, {"error": "under way"}, {"Retry-After": "2"}
        IN_FLIGHT.add(key)
        try:
            return await self.act(key, body)
        finally:
            IN_FLIGHT.discard(key)

    async def act(self, key, body):
        order = json.loads(body)
        do = order.get("do", "")
        if isinstance(do, int):
            return do, {"error": "as told"}, order.get("headers", {})
        if order["cents"] < 0:
            return 400, {"error": "cents must not be negative"}, {}
        if do == "die-before":
            os._exit(1)
        if do == "hold":
            (FOLDER / "held").touch()
            while not (FOLDER / "go").exists():  # noqa: ASYNC110 - another process creates it
                await asyncio.sleep(0.01)
        status, result = 500 if do.endswith("500") else 201, {}
        if do != "stored-500":
            append("effects", json.loads(key) if key.startswith('"') else key)
            result = {"place": len(effects())}
        self.record(key, body, status=status, result=result)
        if do == "die-after":
            os._exit(1)
        return status, ENDLESS if do == "drip" else result, {}

    async def send(self, writer, status, value, headers):
        if value is not ENDLESS:
            return await super().send(writer, status, value, headers)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        while True:
            writer.write(b"x" * 4096)
            await writer.drain()


if __name__ == "__main__":
    asyncio.run(FaultyApi(LOG).serve(int(sys.argv[1])))
