"""A ``Log`` of typed events, written against fencepost 0.8.0. It runs in the folder of its node.

python journal.py fill KEPT    works, and says on stdout what the log has; KEPT is "snapshot" or "log"
python journal.py open         says what the log has now, and goes on with it
"""

import asyncio
import hashlib
import json
import sys
from contextlib import aclosing
from dataclasses import dataclass
from datetime import timedelta

from seats import FOR_EVER, until

from fencepost import FencepostError, Log, Node, NodeSettings


@dataclass
class Event:
    text: str
    cents: int = 0


APPENDS = {
    "opened": ([Event("opened")], 0),
    "many": ([Event("Jürgen 🦔" * 10, cents) for cents in range(400)], 1),
    "closed": ([Event("debited", -5), Event("closed")], None),
}
"""By id, the records and the expected offset. The records of "many" fill more than one row of the file."""
LAST, MAX_BYTES = 403, 50_000


async def refusal(work) -> str:
    try:
        await work
    except FencepostError as error:
        return error.code
    return "none"


async def first(log: Log) -> int:
    return (await log.info()).first


async def is_within_limit(log: Log) -> None:
    async def ask() -> bool:
        return (await log.info()).size_bytes <= MAX_BYTES

    await until(ask, True, "whether the log is within its limit")


async def next_record(log: Log, *start: int, **options):
    async with aclosing(log.follow(*start, **options)) as records:
        return await asyncio.wait_for(anext(records), 60)


async def append_all(log: Log) -> list[int]:
    return [await log.append(*records, id=name, expected=at, timeout_s=60) for name, (records, at) in APPENDS.items()]


async def say(log: Log) -> None:
    """Every append is repeated, and must get its first offset, even if its records are gone."""
    said = {"appends": await append_all(log)}
    info, records = await log.info(), await log.read()
    rows = [[each.offset, each.time_ns, each.data.text, each.data.cents] for each in records]
    said |= {"first": info.first, "last": info.last, "bytes": info.size_bytes, "cursors": sorted(info.cursors.items())}
    print(json.dumps(said | {"newest": rows[-3:], "all": hashlib.sha256(json.dumps(rows).encode()).hexdigest()}))


async def fill(node: Node, log: Log, kept: str) -> None:
    assert await append_all(log) == [1, 401, LAST]
    assert await refusal(log.append(Event("late"), id="conflict", expected=1)) == "OFFSET_CONFLICT"
    for name in ("billing", "rewound", "deleted"):
        await log.save_cursor(name, (await log.read(LAST - 1, 1))[0])
    await log.save_cursor("rewound", 1, rewind=True)
    await log.delete_cursor("deleted")
    await is_within_limit(log)
    assert await first(log) > 2, "the limit has removed nothing"
    await log.truncate(before=await first(log) + 5)
    await say(log)
    await node.backup("saved.snapshot")
    if kept == "snapshot":
        await node.snapshot()


async def go_on(node: Node, log: Log) -> None:
    await say(log)
    for name in (await log.info()).restored_cursors:
        await log.confirm_cursor(name)
    start = await first(log)
    refusals = {
        "OPERATION_ID_REUSED": log.append(Event("another"), id="closed"),
        "OFFSET_CONFLICT": log.append(Event("late"), expected=1),
        "RECORDS_TRUNCATED": next_record(log, cursor="rewound"),
        "LOG_REWOUND": next_record(log, start, previous_ns=1),  # The log still knows the time of the truncated record.
    }
    assert (codes := [await refusal(each) for each in refusals.values()]) == list(refusals), codes
    assert (record := await next_record(log, cursor="billing")).data == Event("closed"), record
    assert await log.save_cursor("billing", record) == LAST
    assert await log.append(Event("x" * 9000), id="conflict", expected=LAST) == LAST + 1
    await is_within_limit(log)
    assert start < await first(log) < LAST, "the limit has not removed only the oldest records"


async def main(what: str, *words: str) -> None:
    addresses = {"peer": "127.0.0.1:26095", "client": "127.0.0.1:26195"}
    limits = {"snapshot_entries": 0, "retained_entries": 1}
    settings = NodeSettings(cluster_id="journal", node_id="n1", data_dir="data", **addresses, **limits)
    log = Log("journal.db", Event, max_bytes=MAX_BYTES, max_age=timedelta(days=36500))
    async with Node(settings, log, retention=FOR_EVER) as node:
        await {"fill": fill, "open": go_on}[what](node, log, *words)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
