"""An embedding program that keeps its own cluster busy until SIGTERM. It runs on the previous release too.

Its arguments are ``machine``, ``store``, ``log`` or ``outbox`` and, last, the node's file. It lists what was
acknowledged. Once the file ``upgraded`` exists, a store uses a timer and the time in SQL, and a log uses streams.
No program proposes once ``quiet`` exists.
"""

import asyncio
import json
import logging
import signal
import sqlite3
import sys
import uuid
from collections import Counter
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import Path

import msgspec

import fencepost
from fencepost.testing.cluster.local import end_with_parent

CONFIGURATION = Path(sys.argv[-1])
ACKNOWLEDGED = CONFIGURATION.with_suffix(".acknowledged")


class Tally:
    def __init__(self):
        self.counts = Counter()

    def apply(self, index: int, term: int, command: str) -> int:
        self.counts[command] += 1
        return self.counts[command]

    def snapshot(self):
        return [self.state_digest()]

    def restore(self, chunks):
        self.counts = Counter(json.loads(b"".join(chunks)))

    def state_digest(self) -> bytes:
        return json.dumps(self.counts).encode()


outbox = fencepost.Outbox()
outbox.handlers("mail", guarantee="keyed")
outbox.database("ledger", connect=partial(sqlite3.connect, CONFIGURATION.with_name("ledger.db"), timeout=60))


@outbox.effect(resource="mail")
async def thank(context: fencepost.EffectContext, ending: fencepost.Ending[dict, None]) -> None:
    assert ending.state == "succeeded"
    with CONFIGURATION.with_name("thanked").open("a") as thanked:
        thanked.write(f"{ending.command_id} {context.operation_id}\n")


@outbox.effect(resource="ledger", on_end=thank)
def credit(context: fencepost.EffectContext, payload: dict, database: sqlite3.Connection) -> None:
    database.execute("CREATE TABLE IF NOT EXISTS entries (operation TEXT)")
    database.execute("INSERT INTO entries VALUES (?)", [context.operation_id])


class Sent(msgspec.Struct, tag=True):
    ending: fencepost.Ending[str, None]


class Remind(msgspec.Struct, tag=True):
    name: str


letters = fencepost.Outbox()
letters.handlers("post", guarantee="keyed")
remind = letters.timer(Remind)


@letters.effect(resource="post", on_end=Sent)
async def send(context: fencepost.EffectContext, name: str) -> None:
    pass


def store(database: sqlite3.Connection, context: fencepost.ApplyContext, command: str | Sent | Remind) -> int:
    if isinstance(command, Sent):
        return database.execute("UPDATE letters SET ends = ends + 1 WHERE id = ?", [command.ending.command_id]).rowcount
    if isinstance(command, Remind):
        return database.execute("UPDATE letters SET reminders = reminders + 1 WHERE name = ?", [command.name]).rowcount
    values = [send.enqueue(context, command), command]
    if not command.startswith("new-"):
        return database.execute("INSERT INTO letters VALUES (?, ?, 0, 0, NULL)", values).rowcount
    remind.enqueue(context, Remind(command), not_before=timedelta(seconds=1))
    upsert = "INSERT INTO letters SELECT ?1, ?2, 0, 0, datetime('now') WHERE ?2 REGEXP '^new-' ON CONFLICT DO NOTHING"
    row = database.execute(upsert, values).lastrowid
    return database.execute("SELECT count(*) FROM letters WHERE rowid = ? AND name = ?", [row, command]).fetchone()[0]


log = fencepost.Log(CONFIGURATION.with_suffix(".records"))


def make_node(kind, tally):
    if kind == "log":
        return fencepost.Node(CONFIGURATION, log)
    if kind == "outbox":
        return fencepost.Node(CONFIGURATION, outbox=outbox)
    if kind == "machine":
        return fencepost.Node(CONFIGURATION, tally)
    schema = "CREATE TABLE letters (id TEXT PRIMARY KEY, name TEXT UNIQUE, ends INT, reminders INT, at TEXT)"
    machine = fencepost.SqliteMachine(CONFIGURATION.with_suffix(".letters"), schema=schema, apply=store)
    return fencepost.Node(CONFIGURATION, machine, outbox=letters)


async def submit(name):
    await (await outbox.submit(credit, {"cents": 1}, id=name)).result(timeout_s=120)


async def propose(node, name):
    assert (await node.propose(name, id=name)).result == 1


async def append(name):
    offset = await log.append(name.encode(), id=name, **{"stream": name, "expected": 0} if "new-" in name else {})
    await log.save_cursor(CONFIGURATION.stem, offset)
    return offset


async def main(kind):
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    tally = Tally()
    node = make_node(kind, tally)
    async with node:
        with ACKNOWLEDGED.open("a+", buffering=1) as acknowledged:
            if kind == "machine":
                earlier = ACKNOWLEDGED.read_text().split()
                assert await node.read(lambda: all(tally.counts[name] == 1 for name in earlier), timeout_s=120)
            if kind == "log":
                offsets = {record.data.decode(): record.offset for record in await log.read(timeout_s=120)}
                earlier = ACKNOWLEDGED.read_text().split()[::10]
                assert await asyncio.gather(*map(append, earlier)) == [offsets[name] for name in earlier]
            while not stopping.is_set():
                prefix = "new-" if CONFIGURATION.with_name("upgraded").exists() else ""
                count = 0 if CONFIGURATION.with_name("quiet").exists() else 4
                names = [prefix + uuid.uuid4().hex for _ in range(count)]
                await asyncio.gather(*map({"outbox": submit, "log": append}.get(kind, partial(propose, node)), names))
                print(*names, file=acknowledged)
                with suppress(TimeoutError):
                    await asyncio.wait_for(stopping.wait(), 0.1)


class JsonLines(logging.Formatter):
    def format(self, record):
        return json.dumps({"level": record.levelname.lower(), "event": super().format(record)})


if __name__ == "__main__":
    end_with_parent(int(sys.argv[2]))
    logging.basicConfig(level=logging.INFO)
    logging.root.handlers[0].setFormatter(JsonLines())
    asyncio.run(main(sys.argv[1]))
