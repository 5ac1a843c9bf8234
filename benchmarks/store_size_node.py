"""One process of :mod:`benchmarks.store_size`. Each line of stdin is a JSON list, which is answered on stdout."""

import asyncio
import json
import os
import random
import selectors
import statistics
import sys
import time
import uuid
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.embedded_node import KEY, VALUE, count_puts, get, settings_of, store
from fencepost import Log, Node, NodeSettings

CALLERS = 64
ROW_BYTES = 4000
READS = 300
STREAMS = 1_000_000


class TurnMeter(selectors.DefaultSelector):
    """A turn of the loop is all that its thread does between two calls of ``select``."""

    longest_s = began_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        if self.began_s:
            self.longest_s = max(self.longest_s, time.thread_time() - self.began_s)
        events = super().select(timeout)
        self.began_s = time.thread_time()
        return events


class Store:
    def __init__(self, settings: NodeSettings, path: Path) -> None:
        self.node = Node(settings, store(path))

    async def put(self, key: str, value: bytes, id: uuid.UUID | None) -> None:
        await self.node.propose((key, value), id=id)

    async def has_last_put(self) -> bool:
        return await self.node.read(get) == VALUE

    async def count(self) -> int:
        return await self.node.read(count_puts, timeout_s=600)


class Records:
    """A put appends one record to one of the streams, which take turns at first, and are then chosen at random."""

    def __init__(self, settings: NodeSettings, path: Path) -> None:
        self._log, self._turns = Log(path), iter(range(STREAMS))
        self.node = Node(settings, self._log)

    async def put(self, key: str, value: bytes, id: uuid.UUID | None) -> None:
        await self._log.append(value, stream=f"account-{next(self._turns, random.randrange(STREAMS))}", id=id)

    async def has_last_put(self) -> bool:
        return [record.data for record in await self._log.read((await self._log.info()).last)] == [VALUE]

    async def count(self) -> int:
        query = "SELECT max(number) FROM appends"
        return await self.node.read(lambda db: db.execute(query).fetchone()[0], timeout_s=600)

    async def reads_ms(self) -> list[float]:
        """The median time to read a record at a random offset, and then all of its stream."""
        last, times = (await self._log.info()).last, [list[float](), list[float]()]
        for _ in range(READS):
            offset, began = random.randint(1, last), time.perf_counter()
            [record] = await self._log.read(offset, 1)
            between, history = time.perf_counter(), await self._log.read(stream=record.stream)
            times[0].append((between - began) * 1e3)
            times[1].append((time.perf_counter() - between) * 1e3)
            if record.offset != offset or history[record.version - 1] != record:
                raise RuntimeError(f"a read at {offset} gave record {record.offset}, or its stream lacks that")
        return [statistics.median(each) for each in times]


async def fill(state: Store | Records, size: int, with_ids: bool) -> int:
    async def caller() -> None:
        for number in numbers:
            await state.put(f"{number:016}", value, uuid.uuid4() if with_ids else None)

    row_bytes, callers = (len(VALUE), 16 * CALLERS) if isinstance(state, Records) else (ROW_BYTES, CALLERS)
    numbers, value = iter(range(size // row_bytes)), os.urandom(row_bytes)
    await asyncio.gather(*(caller() for _ in range(callers)))
    await state.put(KEY, VALUE, uuid.uuid4() if with_ids else None)
    return size // row_bytes + 1


async def add_under_writes(state: Store | Records, name: str, address: str) -> dict[str, float]:
    async def caller(key: str) -> None:
        while not joining.done():
            before = time.perf_counter()
            await state.put(key, VALUE, uuid.uuid4())
            figures["puts"] += 1
            figures["slowest_put_s"] = max(figures["slowest_put_s"], time.perf_counter() - before)

    began, figures = time.perf_counter(), {"puts": 0, "slowest_put_s": 0.0}
    joining = asyncio.create_task(state.node.add_member(name, address, timeout_s=900))
    await asyncio.gather(joining, *(caller(f"caller {number}") for number in range(CALLERS)))
    return figures | {"join_s": time.perf_counter() - began}


async def serve(kind: str, name: str, peers: dict[str, str], folder: Path, turns: TurnMeter) -> None:
    settings = replace(settings_of(name, peers.pop(name), peers, folder), join=name == "n4")
    state = Records(settings, folder / f"{name}.db") if kind == "log" else Store(settings, folder / f"{name}.db")
    async with state.node as node:
        while line := await asyncio.to_thread(sys.stdin.readline):
            answer: object
            match json.loads(line):
                case ["status"]:
                    answer = {"leader": node.status.leader, "term": node.status.term, "turn_s": turns.longest_s}
                case ["read"]:
                    answer = await state.has_last_put()
                case ["count"]:
                    answer = await state.count()
                case ["reads"]:
                    answer = await state.reads_ms() if isinstance(state, Records) else []
                case ["fill", size, with_ids]:
                    answer = await fill(state, size, with_ids)
                case ["add", new, address]:
                    answer = await add_under_writes(state, new, address)
            print(json.dumps(answer), flush=True)


def main() -> None:
    kind, name, peers, folder = sys.argv[1:]
    turns = TurnMeter()
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(turns)) as runner:
        runner.run(serve(kind, name, json.loads(peers), Path(folder), turns))


if __name__ == "__main__":
    main()
