"""A Log on its node, from both clients and from the command line."""

import asyncio
import json
import os
import shlex
import subprocess
import sys
import tempfile
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from fencepost import (
    Client,
    Log,
    LogClient,
    LogRewound,
    Node,
    NodeSettings,
    OffsetConflict,
    RecordsTruncated,
    SyncClient,
)

FP = shlex.split(os.environ.get("FP") or "fencepost")
CLIENT = "127.0.0.1:26601"
SETTINGS = NodeSettings(cluster_id="events", node_id="n1", data_dir="n1", peer="127.0.0.1:26501", client=CLIENT)
VARIABLES = os.environ | {"FENCEPOST_ENDPOINTS": CLIENT}


@dataclass
class Event:
    cents: int


class Words:
    def encode(self, value: str) -> bytes:
        return value.encode("utf-16")

    def decode(self, data: bytes) -> str:
        return data.decode("utf-16")


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


@contextmanager
def raises(kind, **fields):
    try:
        yield
    except kind as error:
        equal({name: getattr(error, name) for name in fields}, fields)
    else:
        raise AssertionError(f"{kind.__name__} was not raised")


def fp(line, code=0, stdin=b""):
    done = subprocess.run([*FP, *line.split()], env=VARIABLES, input=stdin, capture_output=True, timeout=180)
    assert done.returncode == code, f"fencepost {line}: exit code {done.returncode}"
    with Path(os.environ.get("COMPAT_SAID") or os.devnull).open("ab") as said:
        said.write(done.stdout + done.stderr)
    return json.loads(done.stdout) if line.endswith("-o json") and not code else done.stdout


async def use(log: LogClient, one, other):
    """The node's own log and a client's have the same methods."""
    last = (await log.info()).last
    for _ in range(2):
        equal(await log.append(one, other, id=f"after-{last}", expected=last, timeout_s=60), last + 2)
    with raises(OffsetConflict, last=last + 2):
        await log.append(one, expected=last)
    (record,) = await log.read(last + 1, limit=1, consistency="linearizable")
    equal((record.offset, record.data), (last + 1, one))
    assert abs(record.time - datetime.fromtimestamp(record.time_ns / 1e9, UTC)) < timedelta(seconds=1), record.time
    equal(await log.save_cursor("billing", record), last + 1)
    equal(await log.save_cursor("billing", last), last + 1)
    async with aclosing(log.follow(cursor="billing")) as records:
        equal((await anext(records)).data, other)
        await log.append(one)
        equal((await anext(records)).offset, last + 3)
    with raises(LogRewound):
        await anext(log.follow(last + 2, previous_ns=record.time_ns + 1))
    await log.truncate(before=last + 2)
    with raises(RecordsTruncated, first=last + 2):
        await log.read(last + 1)
    equal(await log.save_cursor("billing", last, rewind=True), last)
    await log.delete_cursor("billing")
    equal(((info := await log.info()).first, info.last, info.cursors), (last + 2, last + 3, {}))


def without_a_loop():
    with SyncClient([CLIENT], timeout_s=90) as client:
        log = client.log(Event)
        offset = log.append(Event(3), id="sync")
        equal([each.data for each in log.read(offset)], [Event(3)])
        equal(log.save_cursor("sync", next(iter(log.follow(offset)))), offset)
        log.truncate(before=offset)
        equal((log.info().first, log.info().cursors), (offset, {"sync": offset}))
        log.delete_cursor("sync")


def on_the_command_line():
    fp('record append {"cents":4} --format msgpack --id by-hand --expected 7 -o json')
    fp('record append {"cents":4} --format msgpack --expected 7 -o json', 6)
    fp("record append --lines --format msgpack -o json", stdin=b'{"cents":5}\n{"cents":6}\n')
    equal(json.loads(fp("record read 9 --limit 1 --format msgpack --raw")), {"cents": 5})
    equal([each["offset"] for each in fp("record read --last 2 --format base64 -o json")["items"]], [9, 10])
    fp("cursor set billing 9 -o json")
    equal([(each["name"], each["offset"]) for each in fp("cursor list -o json")["items"]], [("billing", 9)])
    words = [*FP, "record", "follow", "--cursor", "billing", "--format", "msgpack", "--raw"]
    with subprocess.Popen(words, env=VARIABLES, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as follower:
        try:
            equal(json.loads(follower.stdout.readline()), {"cents": 6})
        finally:
            follower.kill()
    fp("record truncate --before 10 --dry-run -o json")
    fp("record truncate --before 9 --yes -o json")
    fp("record read 8 -o json", 7)
    fp("cursor delete billing -o json")
    equal([fp("record info --consistency stale -o json")[name] for name in ("first", "last")], [9, 10])


async def typed_records():
    log = Log("events.db", Event, max_age=timedelta(days=7), max_bytes=10**9)
    async with Node(SETTINGS, log), Client([CLIENT], timeout_s=90) as client:
        await use(log, Event(1), Event(2))
        await use(client.log(Event), Event(1), Event(2))
        await asyncio.to_thread(without_a_loop)
        await asyncio.to_thread(on_the_command_line)


async def bytes_and_a_codec():
    async with Node(SETTINGS, log := Log("events.db")), Client([CLIENT], timeout_s=90) as client:
        await use(log, b"opened", b"\x00\xff")
        await use(client.log(codec=Words()), "Jürgen", "🦔")
        equal((await client.log().read())[-1].data, "Jürgen".encode("utf-16"))


bad = False
for part in (typed_records, bytes_and_a_codec):
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            asyncio.run(part())
        except Exception as error:
            bad = True
            print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
        os.chdir("..")
sys.exit(bad)
