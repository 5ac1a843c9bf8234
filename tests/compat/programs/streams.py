"""Streams and deliveries of a Log: in Python, on the command line, and in the metrics."""

import asyncio
import json
import os
import shlex
import subprocess
import tempfile
import time
import urllib.request
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from fencepost import Client, EffectContext, Log, Node, NodeSettings, OffsetConflict, Outbox, Record

FP = shlex.split(os.environ.get("FP") or "fencepost")
CLIENT, HTTP = "127.0.0.1:26601", "127.0.0.1:26701"
heard = []


@dataclass
class Moved:
    cents: int
    raw: bytes = b""


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


def told(text):
    with Path(os.environ.get("COMPAT_SAID") or os.devnull).open("a") as said:
        said.write(f"\n{text}")
    return text


async def fp(line, code=0):
    words, variables = [*FP, *line.split(), "-o", "json"], os.environ | {"FENCEPOST_ENDPOINTS": CLIENT}
    options = {"env": variables, "stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": 180}
    done = await asyncio.to_thread(subprocess.run, words, **options)
    assert done.returncode == code, f"fencepost {line}: exit code {done.returncode}"
    told(done.stdout + done.stderr)
    return json.loads(done.stdout or "{}")


async def until(ask, wanted):
    end = time.monotonic() + 60
    while (found := await ask()) != wanted:
        assert time.monotonic() < end, f"{found!r}, not {wanted!r}"
        await asyncio.sleep(0.05)


async def has_heard(*offsets):
    await until(lambda: asyncio.sleep(0, sorted(each.offset for each in heard)), [*offsets])


async def has_passed(log, **offsets):
    async def ask():
        return (await log.info()).deliveries

    await until(ask, offsets)


@asynccontextmanager
async def started(directory, *, has_audit=False):
    outbox = Outbox()
    outbox.handlers("partner", guarantee="keyed")

    @outbox.deliver
    @outbox.effect(resource="partner")
    def notify(context: EffectContext, record: Record[Moved]) -> None:
        assert context.operation_id.startswith(f"delivery:notify:{record.key}"), context.operation_id
        heard.append(record)

    if has_audit:
        outbox.deliver(notify, name="audit", prefix="audit-", start="next")
    place = {"node_id": "n1", "data_dir": directory, "peer": "127.0.0.1:26501", "client": CLIENT, "http": HTTP}
    log = Log(f"{directory}.db", Moved)
    async with Node(NodeSettings(cluster_id="bank", **place), log, outbox=outbox) as node:
        yield node, log


async def streams(log, ada, bob):
    """The node's own log and a client's have the same methods."""
    await log.append(Moved(500), stream=ada, expected=0)
    last = await log.append(Moved(-200), Moved(200), stream=[ada, bob], expected={ada: 1, bob: 0})
    try:
        await log.append(Moved(1), stream=bob, expected=0)
        raise AssertionError("a stream was created twice")
    except OffsetConflict as conflict:
        equal((conflict.stream, conflict.last), (bob, 1))
    equal([await log.version(each) for each in (ada, bob, "nobody")], [2, 1, 0])
    equal([(each.stream, each.version) for each in await log.read(last - 1, end=last)], [(ada, 2), (bob, 1)])
    equal([each.data.cents for each in await log.read(stream=ada, limit=1, backwards=True)], [-200])
    equal(len(await log.read(stream=ada, since=datetime(2020, 1, 1, tzinfo=UTC))), 2)
    for version in (1, 2, 2):  # The record at which a loop breaks comes again.
        async with aclosing(log.follow(stream=ada, cursor=ada, save=True)) as records:
            equal((await anext(records)).version, version)
            if version == 1:
                await anext(records)


async def on_the_command_line(log):
    await fp('record append --stream ada --expected 2 {"cents":1} --format msgpack')
    await fp('record append --stream ada --expected 2 {"cents":1} --format msgpack', 6)
    read = await fp("record read 2 --stream ada --end 3 --backwards --since 1h --format base64")
    equal([each["version"] for each in read["items"]], [3, 2])
    await has_passed(log, audit=7, notify=7)
    equal([each["name"] for each in (await fp("delivery list"))["items"]], ["audit", "notify"])
    for line in ("cursor list", "record info", "status", "machine status"):
        await fp(line)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    async def has_metrics():
        text = (await asyncio.to_thread(opener.open, f"http://{HTTP}/metrics", timeout=60)).read().decode()
        wanted = ("records_last_offset 7", 'cursor_lag_records{cursor="ada"', 'delivery_lag_records{delivery="notify"')
        return all(f"fencepost_{each}" in text for each in wanted) and bool(told(text))

    await until(has_metrics, True)


async def main():
    async with started("n1", has_audit=True) as (node, log), Client([CLIENT], timeout_s=90) as client:
        await streams(log, "ada", "bob")
        await streams(client.log(Moved), "eve", "joe")
        await on_the_command_line(log)
        await has_heard(1, 2, 3, 4, 5, 6, 7)
        equal(
            [(each.version, each.data.cents) for each in heard if each.stream == "ada"], [(1, 500), (2, -200), (3, 1)]
        )
        await client.pause("partner")
        equal(await log.rebuild_delivery("notify", 7), 0)
        await fp("delivery rebuild notify --from 6 --yes")
        await client.resume("partner")
        await has_heard(1, 2, 3, 4, 5, 6, 6, 7, 7)
        await node.backup("bank.snapshot")
    await fp("snapshot restore bank.snapshot restored")
    async with started("restored") as (node, log), Client([CLIENT], timeout_s=90) as client:
        equal(sorted((await log.info(timeout_s=60)).restored_cursors), ["ada", "eve"])
        await client.release_cluster()
        equal(await log.confirm_cursor("ada"), 1)
        await fp("cursor confirm eve")
        await fp("delivery confirm notify")
        await fp("delivery delete audit")
        await log.append(Moved(0, b"x" * 900_000))  # In JSON, this is too large for a command.
        await log.append(Moved(8))

        async def is_stopped():
            return "undeliverable" in [each.cause for each in (await client.status()).findings]

        await until(is_stopped, True)
        await fp("delivery skip notify 8")
        await has_passed(log, notify=9)


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    try:
        asyncio.run(main())
    except Exception as error:
        print(f"{type(error).__name__}: {error}".splitlines()[0])
        raise SystemExit(1) from error
    finally:
        os.chdir("..")
