"""An embedded node. As a program, it takes the place of ``fencepost node start``, and gets jobs through a socket."""

import asyncio
import json
import sqlite3
import sys
from pathlib import Path
from typing import Any

from benchmarks.interfaces.callers.client import SharedWithNode, count_true
from benchmarks.interfaces.timing import Job, timed
from fencepost import ApplyContext, CommandFailed, Node, Outbox, SqliteMachine
from fencepost.testing.cluster.local import end_with_parent

outbox = Outbox()
credit = outbox.declare("credit", resource="ledger", payload=dict[str, Any])


def insert(db: sqlite3.Connection, context: ApplyContext, rows: list[tuple[str, str]]) -> int:
    db.executemany("INSERT INTO store VALUES (?, ?)", rows)
    return len(rows)


class Caller(SharedWithNode):
    cluster: Node[Any, Any]

    async def submit(self, row: dict[str, Any]) -> str:
        try:
            await (await outbox.submit(credit, row["payload"], id=row["id"], lane=row["lane"])).result()
        except CommandFailed:
            return "failed"
        return "succeeded"

    async def submit_many(self, given: dict[str, Any]) -> int:
        async def succeeds(row: dict[str, Any]) -> bool:
            return await self.submit(row) == "succeeded"

        return await count_true(succeeds, given["rows"])

    def status(self, _: None) -> str:
        return self.cluster.status.leader

    async def health(self, _: None) -> bool:
        return not await outbox.findings()

    async def query(self, key: str) -> Any:
        return await self.cluster.read(lambda db: db.execute("SELECT value FROM store WHERE key = ?", [key]).fetchone())


async def serve(node: Node[Any, Any], file: Path) -> None:
    async def work(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            caller = Caller(Job(*json.loads(await reader.read())))
            caller.cluster, caller.log = node, node._user_machine  # That is the log of the file's [log].
            writer.write(json.dumps(await timed(caller)).encode())
        finally:
            writer.close()

    async with await asyncio.start_unix_server(work, file.with_suffix(".socket")), node:
        await node.stopped()


def node_of(state: str, file: Path) -> Node[Any, Any]:
    if state == "store":
        schema = file.with_name("schema.sql").read_text()
        return Node(file, SqliteMachine(file.with_suffix(".db"), schema=schema, apply=insert))
    return Node(file, outbox=outbox if state == "commands" else None)


if __name__ == "__main__":
    end_with_parent(int(sys.argv[1]))
    asyncio.run(serve(node_of(sys.argv[2], Path(sys.argv[-1])), Path(sys.argv[-1])))
