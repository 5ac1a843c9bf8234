"""One process of :mod:`benchmarks.embedded`: a node, and the callers that it is told to run.

Each line of stdin is a JSON list: ``["role"]``, ``["count"]``, or ``["write" or "read", callers, seconds]``, which is
answered with the number of operations and the seconds that they took.
"""

import asyncio
import itertools
import json
import logging
import os
import random
import sqlite3
import sys
import threading
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from fencepost import ApplyContext, Client, FencepostError, Node, NodeSettings, Outbox, SqliteMachine
from fencepost.server.config.cluster_files import client_address

VALUE = b"v" * 200
KEY = "k" * 16
SPREAD_KEYS = STREAMS = 100_000
FILLED_APPENDS = 1_000_000
BAD_KEY, BAD_EVERY = "bad", 100
PUT = "INSERT INTO store VALUES (?, ?, 1) ON CONFLICT (key) DO UPDATE SET value = excluded.value, puts = puts + 1"


@dataclass
class Note:
    text: str


class Register:
    def __init__(self) -> None:
        self.count, self.value = 0, b""

    def apply(self, index: int, term: int, command: bytes) -> int:
        self.count, self.value = self.count + 1, command
        return self.count

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.count, self.value]

    def restore(self, chunks: Iterable[bytes]) -> None:
        count, self.value = chunks
        self.count = int(count)


def put(db: sqlite3.Connection, context: ApplyContext, command: tuple[str, bytes]) -> None:
    db.execute(PUT, command)


def put_or_raise(db: sqlite3.Connection, context: ApplyContext, command: tuple[str, bytes]) -> None:
    db.execute(PUT, command)
    if command[0] == BAD_KEY:
        raise KeyError(BAD_KEY)


def get(db: sqlite3.Connection) -> bytes:
    return db.execute("SELECT value FROM store WHERE key = ?", (KEY,)).fetchone()[0]


def count_puts(db: sqlite3.Connection) -> int:
    return int(db.execute("SELECT total(puts) FROM store").fetchone()[0])


def store(path: Path, apply: Callable[..., None] = put, **options: Any) -> SqliteMachine[Any, None]:
    schema = "CREATE TABLE store (key TEXT PRIMARY KEY, value BLOB, puts INTEGER)"
    return SqliteMachine(path, schema=schema, apply=apply, **options)


def mode_of(variants: list[str]) -> dict[str, Any]:
    return {"apply_on": "all"} if "all" in variants else {}


def settings_of(name: str, own: str, others: dict[str, str], folder: Path) -> NodeSettings:
    return NodeSettings(
        cluster_id="bench", node_id=name, data_dir=folder / name, peer=own, client=client_address(own), peers=others
    )


async def read(node: Node[Any, Any], query: Callable[..., bytes]) -> None:
    if await node.read(query) != VALUE:
        raise RuntimeError("a read missed the acknowledged writes")


async def serve_register(settings: NodeSettings) -> None:
    machine = Register()
    async with Node(settings, machine) as node:
        reading = partial(read, node, lambda: machine.value)
        await obey(node, lambda: machine.count, write=partial(node.propose, VALUE), read=reading)


async def serve_store(variants: list[str], settings: NodeSettings) -> None:
    """The variants are "spread" keys, "ids", "uncompared" rows, "unchecked" outcomes, "raising" commands, and "all"
    for ``apply_on="all"``.
    """

    def write() -> Awaitable[object]:
        return node.propose((next(keys), VALUE), id=f"request-{next(writes)}-{settings.node_id}" if has_ids else None)

    async def write_among_bad_commands() -> None:
        if next(writes) % (BAD_EVERY - 1) == 0:
            try:
                await node.propose((BAD_KEY, VALUE))
            except FencepostError as error:
                if error.code != "PROPOSAL_ABANDONED":
                    raise
            else:
                raise RuntimeError("a command that raises was acknowledged")
        await write()

    keys = itertools.cycle([os.urandom(8).hex() for _ in range(SPREAD_KEYS)] if "spread" in variants else [KEY])
    path, writes, raising = Path(f"{settings.data_dir}.db"), itertools.count(1), "raising" in variants
    has_ids = "ids" in variants
    if raising:
        logging.basicConfig(filename=f"{settings.data_dir}.log")  # The tracebacks are part of the cost.
    if "unchecked" in variants:
        node = Node(settings, store(path, compare=False), on_error="stop")
    elif "uncompared" in variants:
        node = Node(settings, store(path, compare=False))
    else:
        node = Node(settings, store(path, put_or_raise if raising else put, **mode_of(variants)))
    async with node:
        await obey(
            node, count_puts, write=write_among_bad_commands if raising else write, read=partial(read, node, get)
        )


async def serve_shop(variants: list[str], settings: NodeSettings) -> None:
    from benchmarks import shop

    def write() -> Awaitable[object]:
        number = next(writes)
        return node.propose(shop.basket(number), id=f"order-{number}-{settings.node_id}")

    writes = itertools.count(1)
    machine = SqliteMachine(f"{settings.data_dir}.db", schema=shop.SCHEMA, apply=shop.order, **mode_of(variants))
    async with Node(settings, machine) as node:
        await obey(node, shop.count_orders, write=write)


async def serve_log(variants: list[str], settings: NodeSettings) -> None:
    """The variants are "random" ids, "streams", a log that is "filled" first, and appends through a "client"."""
    # These are imported here, because `--beside` also runs this file with releases that have no Log.
    from fencepost import Log
    from fencepost.embedded.log.tables import records_from

    def write() -> Awaitable[int]:
        stream = f"account-{random.randrange(STREAMS)}" if "streams" in variants else None
        return appender.append(VALUE, stream=stream, id=uuid.uuid4() if "random" in variants else None)

    def written(db: sqlite3.Connection) -> int:
        return sum(data == VALUE for _, _, data in records_from(db, filled + 1))

    log, filled = Log(f"{settings.data_dir}.db"), FILLED_APPENDS if "filled" in variants else 0
    async with Node(settings, log) as node, Client([settings.client]) as client:
        appender = client.log() if "client" in variants else log
        for _ in range(filled // 1000 if settings.node_id == "n1" else 0):
            await asyncio.gather(*(write() for _ in range(1000)))
        await obey(node, written, write=write)


async def serve_effects(way: str, settings: NodeSettings, target: Path) -> None:
    outbox, schema = Outbox(), "CREATE TABLE IF NOT EXISTS notes (text)"
    outbox.sqlite("notes", target, schema=schema, effects={"add": "INSERT INTO notes VALUES (:text)"})
    add = outbox.declare("add", resource="notes", payload=Note)

    class Enqueuing(Register):
        def apply(self, context: ApplyContext, command: bytes) -> None:
            self.count, self.value = self.count + 1, command
            add.enqueue(context, Note(command.decode()))

    def put_and_enqueue(db: sqlite3.Connection, context: ApplyContext, command: bytes) -> None:
        db.execute(PUT, (KEY, command))
        add.enqueue(context, Note(command.decode()))

    async def submit() -> None:
        await (await outbox.submit(add, Note(VALUE.decode()))).result()

    async def propose() -> None:
        await (await node.propose(VALUE)).commands[0].result()

    def written(*view: sqlite3.Connection) -> int | None:
        with closing(sqlite3.connect(target)) as db:
            [(effects,)] = db.execute("SELECT count(*) FROM notes")
        return effects if not machine or effects == (count_puts(*view) if view else machine.count) else None

    machine = {"memory": Enqueuing(), "sqlite": store(Path(f"{settings.data_dir}.db"), put_and_enqueue)}.get(way)
    async with Node(settings, machine, outbox=outbox) as node:
        await obey(node, written, write=propose if machine else submit)


async def serve_delivery(settings: NodeSettings, target: Path) -> None:
    from fencepost import Log, Record

    outbox, schema = Outbox(), "CREATE TABLE IF NOT EXISTS notes (text)"
    outbox.sqlite("notes", target, schema=schema, effects={"add": "INSERT INTO notes VALUES (:data.text)"})
    outbox.deliver(outbox.declare("add", resource="notes", payload=Record[Note]))

    def write() -> Awaitable[int]:
        return log.append(Note(VALUE.decode()), stream=f"account-{random.randrange(STREAMS)}")

    def written(*view: sqlite3.Connection, query: str = "SELECT count(*) FROM notes") -> int:
        with closing(sqlite3.connect(target)) as db:
            return int(db.execute(query).fetchone()[0] or 0)

    async def delivered() -> None:
        last = (await log.info()).last
        while written(query="SELECT max(rowid) FROM notes") < last:  # noqa: ASYNC110 - as a reader of the table would
            await asyncio.sleep(0.005)

    async with Node(settings, log := Log(f"{settings.data_dir}.db", Note), outbox=outbox) as node:
        await obey(node, written, delivered, write=write)


async def obey(
    node: Node[Any, Any],
    written: Callable[..., object],
    finish: Callable[[], Awaitable[None]] | None = None,
    **operations: Callable[[], Awaitable[Any]],
) -> None:
    """The time of ``finish``, which follows the callers' last operations, counts too."""

    async def caller(operation: str, end: float) -> int:
        count, call = 0, operations[operation]
        while not count or time.perf_counter() < end:
            await call()
            count += 1
        return count

    while line := await asyncio.to_thread(sys.stdin.readline):
        answer: object
        match json.loads(line):
            case ["role"]:
                answer = node.status.role if node.status.leader else "none"
            case ["count"]:
                answer = await node.read(written, consistency="stale")
            case [operation, callers, seconds]:
                began = time.perf_counter()
                counts = await asyncio.gather(*(caller(operation, began + seconds) for _ in range(callers)))
                if finish is not None:
                    await finish()
                answer = sum(counts), time.perf_counter() - began
        print(json.dumps(answer), flush=True)


def serve_pysyncobj(name: str, own: str, others: dict[str, str], folder: Path, *, batched: bool) -> None:
    from pysyncobj import SyncObj, SyncObjConf, replicated

    class Replicated(SyncObj):
        count, value = 0, b""

        @replicated
        def put(self, value: bytes) -> int:
            self.count, self.value = self.count + 1, value
            return self.count

    # With these short timers the leader often resends entries, and its followers log a warning each time.
    logging.getLogger("pysyncobj").addHandler(logging.NullHandler())
    options = SyncObjConf(
        journalFile=str(folder / f"{name}.journal"),
        fullDumpFile=str(folder / f"{name}.dump"),
        appendEntriesUseBatch=batched,
        appendEntriesPeriod=0.002,
        autoTickPeriod=0.001,
        raftMinTimeout=1.0,
        raftMaxTimeout=2.0,
        connectionRetryTime=0.1,
    )
    node = Replicated(own, list(others.values()), options)
    for line in sys.stdin:
        answer: object
        match json.loads(line):
            case ["role"]:
                leader = node.getStatus()["leader"]
                answer = "none" if leader is None else "leader" if str(leader) == own else "follower"
            case ["count"]:
                answer = node.count
            case [_, callers, seconds]:
                answer = _write_with_callbacks(node, callers, seconds)
        print(json.dumps(answer), flush=True)


def _write_with_callbacks(node: Any, callers: int, seconds: float) -> tuple[int, float]:
    """Each caller is a chain of callbacks on PySyncObj's own thread, which is cheaper than a blocked thread each."""
    began, errors, ended = time.perf_counter(), [], threading.Semaphore(0)

    def done(_result: object, error: int) -> None:
        errors.append(error)
        if not error and time.perf_counter() < began + seconds:
            node.put(VALUE, callback=done)
        else:
            ended.release()

    for _ in range(callers):
        node.put(VALUE, callback=done)
    if not all(ended.acquire(timeout=seconds + 60) for _ in range(callers)) or any(errors):
        raise RuntimeError(f"PySyncObj failed a write; error codes {sorted(set(errors))}")
    return len(errors), time.perf_counter() - began


def main() -> None:
    system, name, peers, folder = sys.argv[1:]
    others = json.loads(peers)
    own = others.pop(name)
    settings = settings_of(name, own, others, Path(folder))
    if system == "fencepost":
        asyncio.run(serve_register(settings))
    elif system.startswith("sqlite"):
        asyncio.run(serve_store(system.split("-")[1:], settings))
    elif system.startswith("shop"):
        asyncio.run(serve_shop(system.split("-")[1:], settings))
    elif system.startswith("log"):
        asyncio.run(serve_log(system.split("-")[1:], settings))
    elif system == "effect-delivery":
        asyncio.run(serve_delivery(settings, Path(folder, "notes.db")))
    elif system.startswith("effect-"):
        asyncio.run(serve_effects(system.removeprefix("effect-"), settings, Path(folder, "notes.db")))
    else:
        serve_pysyncobj(name, own, others, Path(folder), batched=system.endswith("batched"))


if __name__ == "__main__":
    main()
