"""A scheduler that fires each tick once, whichever node leads.

python cron.py n1        one node of three (n1, n2, n3); ticks are recorded in ./runs.db
python cron.py check     verify that no tick is duplicated or missing
"""

import asyncio
import sqlite3
import sys
import time
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass

import msgspec

from fencepost import ApplyContext, FencepostError, Leadership, Node, NodeSettings, Outbox

PEERS = {"n1": "127.0.0.1:7011", "n2": "127.0.0.1:7012", "n3": "127.0.0.1:7013"}
CLIENTS = {"n1": "127.0.0.1:7111", "n2": "127.0.0.1:7112", "n3": "127.0.0.1:7113"}
SCHEDULES = {"report": 0.2, "backup": 0.5}
"""Interval in seconds. A tick's number is the Unix time divided by the interval."""


@dataclass
class Tick:
    schedule: str
    tick: int


outbox = Outbox()
# The table has no unique key: fencepost does the deduplication.
outbox.sqlite(
    "runs",
    "runs.db",
    schema="CREATE TABLE IF NOT EXISTS runs(schedule TEXT, tick INTEGER)",
    effects={"run": "INSERT INTO runs(schedule, tick) VALUES (:schedule, :tick)"},
)
run = outbox.declare("run", resource="runs", payload=Tick)


class LastTicks:
    """The last committed tick of each schedule, from which a new leader continues."""

    def __init__(self) -> None:
        self.last: dict[str, int] = {}

    def apply(self, context: ApplyContext, proposal: Tick) -> None:
        if proposal.tick == self.last.get(proposal.schedule, proposal.tick - 1) + 1:
            self.last[proposal.schedule] = proposal.tick
            run.enqueue(context, proposal, id=f"{proposal.schedule}@{proposal.tick}", lane=proposal.schedule)

    def snapshot(self) -> Iterable[bytes]:
        return [msgspec.msgpack.encode(self.last)]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.last = msgspec.msgpack.decode(b"".join(chunks), type=dict[str, int])


async def fire(node: Node[Tick, None], ticks: LastTicks) -> None:
    """Fire due ticks until cancelled. Two leaders may overlap briefly; the machine takes only the next tick."""
    while True:
        try:
            last = await node.read(lambda: dict(ticks.last))
            for schedule, every_s in SCHEDULES.items():
                due = int(time.time() / every_s)
                for tick in range(last.get(schedule, due - 1) + 1, due + 1):  # Includes missed ticks.
                    await node.propose(Tick(schedule, tick))
        except FencepostError as error:
            print(error.code, error)  # Proposing a tick again is safe.
        await asyncio.sleep(0.05)


async def serve(name: str) -> None:
    ticks = LastTicks()
    settings = NodeSettings(
        cluster_id="cron",
        node_id=name,
        data_dir=name,
        peer=PEERS[name],
        client=CLIENTS[name],
        peers={peer: address for peer, address in PEERS.items() if peer != name},
        heartbeat_s=0.05,
        election_timeout_s=0.4,
    )
    firing: asyncio.Task[None] | None = None

    def follow(leadership: Leadership) -> None:
        nonlocal firing
        print("leads" if leadership.leads else f"follows {leadership.leader or 'nobody'}", "in term", leadership.term)
        if firing is not None:
            firing.cancel()
        firing = asyncio.create_task(fire(node, ticks)) if leadership.leads else None

    async with Node(settings, ticks, outbox=outbox) as node:
        async for leadership in node.leadership():
            follow(leadership)


def check() -> str:
    with closing(sqlite3.connect("runs.db")) as database:
        rows = database.execute("SELECT schedule, tick FROM runs ORDER BY rowid").fetchall()
    for schedule in SCHEDULES:
        ticks = [tick for name, tick in rows if name == schedule]
        assert ticks, f"{schedule} was never fired"
        assert ticks == list(range(ticks[0], ticks[0] + len(ticks))), f"{schedule}: {ticks}"
    return f"{len(rows)} ticks of {len(SCHEDULES)} schedules: each once, in order, none missing"


if __name__ == "__main__":
    if sys.argv[1] == "check":
        print(check())
    else:
        asyncio.run(serve(sys.argv[1]))
