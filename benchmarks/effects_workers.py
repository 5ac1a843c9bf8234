"""The workers and the load balancer of the service rows of ``benchmarks.effects``."""

import asyncio
import itertools
import os
import time
from contextlib import closing, suppress
from functools import cache
from typing import Any

from fencepost import EffectContext, Outbox

THREADS = 16
DELAY_MS = 100

waiting, blocking = Outbox(), Outbox()
waiting.handlers("api", guarantee="keyed")
blocking.handlers("api", guarantee="keyed", concurrency=THREADS)


@cache
def _calls() -> int:
    return os.open(os.environ["BENCH_CALLS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def note_call(operation_id: str) -> None:
    os.write(_calls(), f"{operation_id}\n".encode())


@waiting.effect("charge", resource="api", payload=dict)
async def wait(context: EffectContext, _: Any) -> None:
    note_call(context.operation_id)
    await asyncio.sleep(DELAY_MS / 1000)


@blocking.effect("charge", resource="api", payload=dict)
def block(context: EffectContext, _: Any) -> None:
    note_call(context.operation_id)
    time.sleep(DELAY_MS / 1000)  # The handler stands for a blocking call to an API.


async def balance(port: int, workers: list[int]) -> None:
    """Give each new connection to the next worker."""
    turns = itertools.cycle(workers)

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies, calls = await asyncio.open_connection("127.0.0.1", next(turns))
        await asyncio.gather(copy(reader, calls), copy(replies, writer))

    await (await asyncio.start_server(connect, "127.0.0.1", port)).serve_forever()
