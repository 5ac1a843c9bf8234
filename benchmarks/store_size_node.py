"""One process of :mod:`benchmarks.store_size`. Each line of stdin is a JSON list, which is answered on stdout."""

from __future__ import annotations

import asyncio
import json
import os
import selectors
import sys
import time
import uuid
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.embedded_node import KEY, VALUE, count_puts, get, settings_of, store
from fencepost import Node

CALLERS = 64
ROW_BYTES = 4000


class TurnMeter(selectors.DefaultSelector):
    """A turn of the loop is all that its thread does between two calls of ``select``."""

    longest_s = began_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        if self.began_s:
            self.longest_s = max(self.longest_s, time.thread_time() - self.began_s)
        events = super().select(timeout)
        self.began_s = time.thread_time()
        return events


async def fill(node: Node[Any, Any], size: int, with_ids: bool) -> int:
    async def caller() -> None:
        for number in numbers:
            await node.propose((f"{number:016}", value), id=uuid.uuid4() if with_ids else None)

    numbers, value = iter(range(size // ROW_BYTES)), os.urandom(ROW_BYTES)
    await asyncio.gather(*(caller() for _ in range(CALLERS)))
    await node.propose((KEY, VALUE))
    return size // ROW_BYTES + 1


async def add_under_writes(node: Node[Any, Any], name: str, address: str) -> dict[str, float]:
    async def caller(key: str) -> None:
        while not joining.done():
            before = time.perf_counter()
            await node.propose((key, VALUE), id=uuid.uuid4())
            figures["puts"] += 1
            figures["slowest_put_s"] = max(figures["slowest_put_s"], time.perf_counter() - before)

    began, figures = time.perf_counter(), {"puts": 0, "slowest_put_s": 0.0}
    joining = asyncio.create_task(node.add_member(name, address, timeout_s=900))
    await asyncio.gather(joining, *(caller(f"caller {number}") for number in range(CALLERS)))
    return figures | {"join_s": time.perf_counter() - began}


async def serve(name: str, peers: dict[str, str], folder: Path, turns: TurnMeter) -> None:
    settings = replace(settings_of(name, peers.pop(name), peers, folder), join=name == "n4")
    async with Node(settings, store(folder / f"{name}.db")) as node:
        while line := await asyncio.to_thread(sys.stdin.readline):
            answer: object
            match json.loads(line):
                case ["status"]:
                    answer = {"leader": node.status.leader, "term": node.status.term, "turn_s": turns.longest_s}
                case ["read"]:
                    answer = await node.read(get) == VALUE
                case ["count"]:
                    answer = await node.read(count_puts, timeout_s=600)
                case ["fill", size, with_ids]:
                    answer = await fill(node, size, with_ids)
                case ["add", new, address]:
                    answer = await add_under_writes(node, new, address)
            print(json.dumps(answer), flush=True)


def main() -> None:
    name, peers, folder = sys.argv[1:]
    turns = TurnMeter()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(turns)) as runner:
        runner.run(serve(name, json.loads(peers), Path(folder), turns))


if __name__ == "__main__":
    main()
