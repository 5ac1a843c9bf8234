"""A restore drill, the details of losses, and new rows that have the ids of lost ones."""

import json
import os
import shlex
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from pathlib import Path

from fencepost import EffectContext, Node, Outbox, SyncClient, enqueue

FP = shlex.split(os.environ.get("FP") or "fencepost")
PEER, CLIENT = "127.0.0.1:26501", "127.0.0.1:26601"
sent = []


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


def until(ask, wanted):
    end = time.monotonic() + 60
    while (found := ask()) != wanted and time.monotonic() < end:
        time.sleep(0.1)  # The public interface has no event to wait for.
    equal(found, wanted)


def fp(line):
    """Exit code 4 means that nothing was done, as while the leader still looks for losses."""
    words, variables = [*FP, *line.split(), "-o", "json"], os.environ | {"FENCEPOST_ENDPOINTS": CLIENT}
    for _ in range(4):
        done = subprocess.run(words, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, timeout=180)
        if done.returncode != 4:
            break
    assert done.returncode == 0, f"fencepost {line}: exit code {done.returncode}"
    with Path(os.environ.get("COMPAT_SAID") or os.devnull).open("ab") as said:
        said.write(done.stdout)
    return json.loads(done.stdout)


def connect():
    return sqlite3.connect("shop.db", timeout=60, isolation_level="IMMEDIATE")


def rows():
    with closing(connect()) as db:
        return [identity for (identity,) in db.execute("SELECT operation_id FROM fencepost_outbox")]


def add_row(identity, to):
    with closing(connect()) as db, db:
        enqueue(db, "mail", "send", {"to": to}, id=identity)


def send(context: EffectContext, letter: dict) -> dict:
    sent.append(context.operation_id)
    return {"sent to": letter["to"]}


@contextmanager
def running(directory):
    outbox = Outbox()
    outbox.source("shop", path="shop.db")
    outbox.handlers("mail", guarantee="keyed")
    outbox.effect(resource="mail")(send)
    single = Node.single(directory, outbox=outbox, address=PEER, create_tables=True)
    with single, SyncClient([CLIENT], timeout_s=90) as client:
        yield client


def a_reused_number():
    with closing(sqlite3.connect(":memory:")) as standby, closing(connect()) as db:
        with running("data"):
            add_row("order-1", "ada")
            until(lambda: (sent, rows()), (["order-1"], []))
        db.backup(standby)
        with running("data"):
            add_row("order-2", "bob")
            until(lambda: (sent[1:], rows()), (["order-2"], []))
        standby.backup(db)
    with running("data") as client:
        (lost,) = fp("cluster losses --details")["items"]
        equal((lost["id"], json.loads(lost["payload"]), lost["result"]), ("order-2", {"to": "bob"}, {"sent to": "bob"}))
        equal([each["id"] for each in fp("cluster losses --recorded")["items"]], ["order-2"])
        add_row("order-2", "cat")
        fp("cluster accept shop --take-new-rows")
        until(lambda: (sent[2:], rows()), (["order-2~reused-2"], []))
        client.backup("saved.snapshot")


def a_drill():
    equal(fp("snapshot restore saved.snapshot drill --drill")["drill"], True)
    add_row("order-3", "dan")
    with running("drill") as client:
        until(
            lambda: {"mail", "shop"} - {each.name for each in client.status().findings if each.cause == "drill"}, set()
        )
        first = fp("cluster allow mail")
        equal((len(first["allowed"]), first["waiting"], rows(), sent[3:]), (1, ["shop"], ["order-3"], []))
        equal(client.call("cluster.allow", {"names": ["shop"]}, leader=True)["waiting"], [])
        until(lambda: sent[3:], ["order-3"])


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    for part in (a_reused_number, a_drill):  # The drill restores the backup of the first part.
        try:
            part()
        except Exception as error:
            print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
            sys.exit(1)
