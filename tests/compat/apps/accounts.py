"""A ``Log`` with streams and deliveries, written against fencepost 0.9.0. It runs in the folder of its node.

python accounts.py fill KEPT       works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python accounts.py open            says what the node has now, and takes up what was left
python accounts.py confirm KEPT    in a restored directory, confirms one cursor and one delivery, and appends a record
python accounts.py restored        says what that directory has now, and confirms the others
"""

import asyncio
import json
import sqlite3
import sys
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

from journal import next_record, refusal
from seats import FOR_EVER, reached, until

from fencepost import Client, EffectContext, Log, Node, NodeSettings, Outbox, Permanent, Record

CLIENT = "127.0.0.1:26199"
SCHEMA = "CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, cents INTEGER)"
ADD = "INSERT INTO balances VALUES (:stream, :data.cents) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents"
ADA, BOB, CLOSED = "account-ada", "account-böb", "closed"
APPENDS = {
    "closed": ([1, 2], CLOSED, 0),
    "many": ([10] * 40, ADA, 0),  # The file marks every 32nd version of a stream.
    **{f"bob-{version}": ([1], BOB, version) for version in range(6)},
    "plain": ([0], None, 48),
    "transfer": ([-200, 200], [ADA, BOB], {ADA: 40, BOB: 6}),
    "refused": ([13, 7], BOB, 7),
    "waiting": ([5], ADA, 41),
}
"""By id, the amounts, their streams and what is expected. There are enough ids for a volume of their index."""
FIRST, REFUSED, LAST = 6, 52, 54


@dataclass
class Moved:
    cents: int


def notify(context: EffectContext, record: Record[Moved]) -> None:
    if record.data.cents == 13 and not Path("repaired").exists():
        raise Permanent("Unglückszahl")
    with Path("calls.txt").open("a") as file:
        file.write(f"{record.offset}\n")


@asynccontextmanager
async def started(*, has_retired: bool = False):
    """The node forgets nothing by age, and takes no snapshot by itself."""
    outbox = Outbox()
    outbox.sqlite("views", "views.db", schema=SCHEMA, effects={"balances": ADD})
    outbox.deliver(outbox.declare("balances", resource="views", payload=Record[Moved]), prefix="account-")
    outbox.handlers("partner", guarantee="keyed", horizon=0)
    outbox.deliver(notified := outbox.effect(resource="partner")(notify), prefix=BOB)
    if has_retired:
        outbox.deliver(notified, name="retired", prefix="none")
    place = {"cluster_id": "accounts", "node_id": "n1", "data_dir": "data", "peer": "127.0.0.1:26099", "client": CLIENT}
    settings = NodeSettings(**place, retention_s=0, retention_count=0, snapshot_entries=0, retained_entries=1)
    log = Log("accounts.db", Moved)
    async with Node(settings, log, outbox=outbox, retention=FOR_EVER) as node, Client([CLIENT], timeout_s=90) as client:
        yield node, log, client


# -- what its developers do with it ---------------------------------------------------------------------


def equal(found: object, wanted: object, what: str) -> None:
    assert found == wanted, f"{what}: {found!r}, not {wanted!r}"


def views(statement: str) -> list:
    with closing(sqlite3.connect("views.db", timeout=30)) as db, db:
        return db.execute(statement).fetchall()


async def has_balances(ada: int, bob: int) -> None:
    rows = [(ADA, ada), (BOB, bob)]
    await until(lambda: asyncio.to_thread(views, "SELECT * FROM balances ORDER BY 1"), rows, "the balances")


async def has_passed(log: Log, **offsets: int) -> None:
    async def ask() -> dict:
        return {name: offset for name, offset in (await log.info()).deliveries.items() if name in offsets}

    await until(ask, offsets, "the positions of the deliveries")


async def has_waiting(client: Client, *names: str) -> None:
    async def ask() -> list[str]:
        return sorted(each.name for each in (await client.status()).findings if each.cause == "restored")

    await until(ask, sorted(names), "what waits to be confirmed")


async def append(log: Log, *names: str) -> list[int]:
    return [
        await log.append(*map(Moved, cents), id=name, stream=stream, expected=expected, timeout_s=60)
        for name, (cents, stream, expected) in APPENDS.items()
        if name in names
    ]


async def id_at(log: Log, delivery: str, offset: int) -> str:
    """The id of a record's command, unless the delivery was rebuilt."""
    return f"delivery:{delivery}:{(await log.read(offset, 1))[0].key}"


async def rebuild(log: Log, client: Client, start: int) -> None:
    await client.pause("views")
    await log.rebuild_delivery("balances", start)
    views("DELETE FROM balances")
    await client.resume("views")


async def say(log: Log, client: Client) -> None:
    """Every append is repeated, and must get its first offset, even if its records are gone."""
    said = {"appends": await append(log, *APPENDS)}
    for stream in (None, ADA, BOB, CLOSED):
        records = await log.read(stream=stream)
        rows = [[each.offset, each.time_ns, each.key, each.stream, each.version, each.data.cents] for each in records]
        said[f"records of {stream}"] = rows
    info = await log.info()
    said |= {name: getattr(info, name) for name in ("first", "last", "size_bytes", "restored_cursors")}
    said |= {"cursors": sorted(info.cursors.items()), "deliveries": sorted(info.deliveries.items())}
    print(json.dumps(said | {"commands": sorted([[each.id, each.lane] async for each in client.commands()])}))


async def fill(kept: str) -> None:
    async with started(has_retired=True) as (_, log, client):
        await append(log, *list(APPENDS)[:-2])
        await has_passed(log, balances=REFUSED - 1, notify=REFUSED - 1, retired=REFUSED - 1)
        await has_balances(200, 206)
    async with started() as (node, log, client):
        await log.delete_delivery("retired", timeout_s=60)
        await log.save_cursor("billing", 20)
        async with aclosing(log.follow(stream=BOB, cursor="statement", save=True)) as records:
            async for record in records:
                if record.version == 7:
                    break
        await append(log, "refused")
        await reached(client, await id_at(log, "notify", REFUSED), "dead")
        await has_balances(200, 226)
        await rebuild(log, client, 1)
        await has_balances(200, 226)
        await client.pause("views")
        await append(log, "waiting")
        await has_passed(log, balances=LAST - 1, notify=LAST)
        equal(await log.truncate(before=FIRST), FIRST, "the first offset")
        await say(log, client)
        await node.backup("saved.snapshot")
        if kept == "snapshot":
            await node.snapshot()


async def streams_go_on(log: Log) -> None:
    equal([await log.version(each) for each in (ADA, BOB, CLOSED)], [42, 9, 2], "the versions")
    equal([each.offset for each in await log.read(31, end=33, stream=ADA)], [33, 34, 35], "a range of versions")
    equal([each.offset for each in await log.read(limit=3, stream=ADA, backwards=True)], [54, 50, 42], "the newest")
    equal((await next_record(log, cursor="statement", stream=BOB)).version, 7, "the version after a cursor")
    equal((await next_record(log, cursor="billing")).offset, 21, "the offset after a cursor")
    refusals = {
        "OPERATION_ID_REUSED": log.append(Moved(1), Moved(2), id="closed", stream=ADA),
        "OFFSET_CONFLICT": log.append(Moved(1), stream=CLOSED, expected=0),
        "RECORDS_TRUNCATED": log.read(3, stream=ADA),
        "COMMAND_INVALID": next_record(log, cursor="statement", stream=ADA),
    }
    equal([await refusal(each) for each in refusals.values()], list(refusals), "the refusals")
    await log.append(Moved(1), Moved(100), stream=[CLOSED, BOB], expected={CLOSED: 2, BOB: 9})
    equal([each.version for each in await log.read(LAST + 1)], [3, 10], "the next versions")


async def go_on() -> None:
    async with started() as (_, log, client):
        await say(log, client)
        await streams_go_on(log)
        await client.resume("views")
        await has_balances(205, 326)
        rounds = {each.id.split(":")[-1] async for each in client.commands(resource="views") if each.id.count(":") == 3}
        equal(len(rounds), 1, "the number of rebuilds in the ids")
        await reached(client, f"{await id_at(log, 'balances', LAST + 2)}:{rounds.pop()}", "succeeded")
        Path("repaired").touch()
        await client.redrive(await id_at(log, "notify", REFUSED))
        await reached(client, await id_at(log, "notify", LAST + 2), "succeeded")
        equal(Path("calls.txt").read_text().split(), [*map(str, [*range(43, 49), 51, 52, 53, 56])], "the calls")
        await rebuild(log, client, FIRST)
        await has_balances(175, 326)
    async with started(has_retired=True) as (_, log, client):
        await has_waiting(client, "retired")  # The log remembers that a delivery of this name was deleted.


async def confirm(kept: str) -> None:
    async with started() as (node, log, client):
        await log.info(timeout_s=60)
        await client.release_cluster()
        equal(await log.confirm_cursor("billing"), 20, "the confirmed cursor")
        equal(await log.confirm_delivery("notify"), LAST, "the confirmed delivery")
        await log.append(Moved(1000), stream=ADA, expected=42)
        await has_passed(log, balances=LAST - 1, notify=LAST + 1)
        await say(log, client)
        if kept == "snapshot":
            await node.snapshot()


async def restored() -> None:
    async with started() as (_, log, client):
        await say(log, client)
        await has_waiting(client, "balances", "statement")
        equal((await next_record(log, cursor="billing")).offset, 21, "the offset after a confirmed cursor")
        equal(await refusal(next_record(log, cursor="statement", stream=BOB)), "LOG_REWOUND", "a restored cursor")
        await log.confirm_cursor("statement")
        equal((await next_record(log, cursor="statement", stream=BOB)).version, 7, "the version after that cursor")
        await log.confirm_delivery("balances")
        await client.resume("views")
        await has_balances(1205, 226)


if __name__ == "__main__":
    asyncio.run({"fill": fill, "open": go_on, "confirm": confirm, "restored": restored}[sys.argv[1]](*sys.argv[2:]))
