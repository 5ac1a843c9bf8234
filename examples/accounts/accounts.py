"""Each account is a stream. A projection keeps the balances in SQLite, and a webhook hears of each movement."""

import asyncio
import json
from dataclasses import dataclass
from urllib.request import Request, urlopen

from fencepost import EffectContext, Log, Node, NodeSettings, Outbox, Record

SCHEMA = "CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, cents INTEGER)"
ADD = "INSERT INTO balances VALUES (:stream, :data.cents) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents"


@dataclass
class Moved:
    cents: int


outbox = Outbox()
outbox.sqlite("views", "views.db", schema=SCHEMA, effects={"balances": ADD})
outbox.deliver(outbox.declare("balances", resource="views", payload=Record[Moved]))
outbox.handlers("partner", guarantee="keyed")


@outbox.deliver
@outbox.effect(resource="partner")
def notify(context: EffectContext, record: Record[Moved]) -> None:
    body = json.dumps({"account": record.stream, "cents": record.data.cents}).encode()
    headers = {"Content-Type": "application/json", "Idempotency-Key": context.operation_id}
    urlopen(Request("http://127.0.0.1:7490/", body, headers), timeout=10).close()


async def main() -> None:
    settings = NodeSettings(cluster_id="a", node_id="n1", data_dir="n1", peer="127.0.0.1:7041", client="127.0.0.1:7141")
    async with Node(settings, log := Log("accounts.db", Moved), outbox=outbox) as node:
        await log.append(Moved(500), stream="ada", id="deposit")
        await log.append(Moved(-200), Moved(200), stream=["ada", "bob"], expected={"ada": 1}, id="transfer")
        await node.stopped()


if __name__ == "__main__":
    asyncio.run(main())
