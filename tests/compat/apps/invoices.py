"""An outbox that has forgotten its commands, written against fencepost 0.9.0. It runs in the folder of its node.

python invoices.py send AGE     sends the invoices of one of ``AGES``; the caller sets the clock back by that many days
python invoices.py fill KEPT    sends some more, and forgets the earlier ones; KEPT is "snapshot" or "log"
python invoices.py open         finds their ids refused, and then lets only the older ones be used again
"""

import asyncio
import json
import sys
import time
from contextlib import asynccontextmanager
from pathlib import Path

from accounts import equal
from journal import refusal
from seats import until

from fencepost import Client, Command, EffectContext, Node, NodeSettings, Outbox, Wait

CLIENT = "127.0.0.1:26198"
AGES, DAY = ("30", "10"), 86_400


def send(context: EffectContext, invoice: dict) -> None:
    with Path("calls.txt").open("a") as file:
        file.write(context.operation_id + "\n")


@asynccontextmanager
async def started(retention_s: int = 0, reuse_ids_after_s: float = 36_500 * DAY):
    outbox = Outbox()
    outbox.handlers("mail", guarantee="keyed", horizon=0)
    outbox.effect(resource="mail")(send)
    place = {"cluster_id": "invoices", "node_id": "n1", "data_dir": "data", "peer": "127.0.0.1:26098", "client": CLIENT}
    limits = {"retention_s": retention_s, "reuse_ids_after_s": reuse_ids_after_s}
    settings = NodeSettings(**place, **limits, retention_count=0, snapshot_entries=0, retained_entries=1)
    async with Node(settings, outbox=outbox) as node, Client([CLIENT], timeout_s=90) as client:
        yield node, client


def ids(*ages: str) -> list[str]:
    """There are so many that the index keeps those of the first age in a volume, and the next ones beside it."""
    return [f"Rechnung-ä-{age}-{number}" for age in ages for number in range(5)]


async def submit(client: Client, identity: str) -> str:
    return await refusal(client.submit(Command(identity, "mail", "send", payload=b"{}"), wait=Wait.DONE))


async def send_all(age: str) -> None:
    async with started() as (_, client):
        for identity in ids(age):
            equal(await submit(client, identity), "none", identity)


async def fill(kept: str) -> None:
    """The first forgetting makes the node take a snapshot. The second comes within the hour, and so causes none."""
    await send_all("0")
    for days, ages in ((20, ("10", "0")), (1, ("0",))):
        async with started(retention_s=days * DAY) as (_, client):
            await until(lambda: remembered(client), ids(*ages), "the remembered commands")
    async with started() as (node, client):
        equal(await submit(client, "last"), "none", "the last id")
        await node.backup("saved.snapshot")
        if kept == "snapshot":
            await node.snapshot()
    Path("between.json").write_text(json.dumps(time.time() - 20 * DAY))


async def remembered(client: Client) -> list[str]:
    return [each.id async for each in client.commands()]


async def go_on() -> None:
    async with started() as (_, client):
        for identity in ids(*AGES):
            equal(await submit(client, identity), "OPERATION_ID_EXPIRED", identity)
        equal(await submit(client, "new"), "none", "a new id")
    # Whatever today's date is, this limit lies between the two days that the index has stored.
    async with started(reuse_ids_after_s=time.time() - json.loads(Path("between.json").read_text())) as (_, client):
        for identity in ids(AGES[0]):
            await until(lambda identity=identity: submit(client, identity), "none", identity)
        for identity in ids(AGES[1]):
            equal(await submit(client, identity), "OPERATION_ID_EXPIRED", identity)
    equal(Path("calls.txt").read_text().split(), [*ids(*AGES, "0"), "last", "new", *ids(AGES[0])], "the calls")


if __name__ == "__main__":
    asyncio.run({"send": send_all, "fill": fill, "open": go_on}[sys.argv[1]](*sys.argv[2:]))
