"""An application whose database has gone back twice, written against fencepost 0.6.0.

It runs in the folder of its embedded node. Its database, which is the source ``app`` and the ledger, is found like that
of plans.py. The losses of the first failover are accepted, and those of the second stand.

python failovers.py fill KEPT    works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python failovers.py open         says what the node has now, and takes up what was left
python failovers.py restored     goes on in a directory that was restored from a backup without the last failures
"""

import asyncio
import json
import sqlite3
import sys
import threading
import time
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from pathlib import Path

from plans import FAR, URL, connect, is_mended, noted, refused, select, sql, transaction, until

import fencepost
from fencepost import (
    Busy,
    EffectContext,
    Ending,
    Node,
    NodeSettings,
    NotFound,
    Outbox,
    Permanent,
    Retry,
    Retryable,
    SyncClient,
    enqueue,
    enqueue_cancel,
)

ADDRESS, CLIENT = "127.0.0.1:26081", "127.0.0.1:26181"
ENDED = {"declined": "failed", "away": "dead", "withdrawn": "cancelled"}
"""The commands that only fencepost_endings keeps from running after a restore."""


def credit(context: EffectContext, cents: int, db) -> None:
    sql(db, "INSERT INTO notes SELECT count(*), ?, 'credited' FROM notes", context.operation_id)


def charge(context: EffectContext, how: str) -> str:
    with Path("calls.txt").open("a") as calls:
        calls.write(context.operation_id + "\n")
    if how in ("declined", "away"):
        raise Permanent("Karte abgelehnt") if how == "declined" else Retryable("HTTP 429")
    return "paid"


def settle(context: EffectContext, ending: Ending[str, str], db) -> None:
    if ending.request == "unreported" and not is_mended(ending.command_id):
        raise Permanent("kein Konto")
    sql(db, "INSERT INTO notes SELECT count(*), ?, ? FROM notes", ending.command_id, str(ending.state))


def application() -> Outbox:
    outbox = Outbox()
    outbox.source("app", url_env="PLANS_URL", keep_rows=timedelta(days=36500))
    outbox.database("db", connect=connect)
    outbox.handlers("cards", guarantee="keyed", horizon=0, retry=Retry(max_attempts=1))
    outbox.handlers("mail", guarantee="keyed", horizon=0)
    outbox.effect(resource="db")(credit)
    outbox.effect(resource="cards", on_end=outbox.effect(resource="db")(settle))(charge)
    outbox.effect("send", resource="mail")(charge)
    return outbox


# -- what its developers do with it ---------------------------------------------------------------------


@contextmanager
def node(directory: str = "data"):
    """Gives a function that takes a snapshot. The node takes none by itself, and forgets nothing by age."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    place = {"cluster_id": "failovers", "node_id": "n1", "data_dir": directory, "peer": ADDRESS, "client": CLIENT}
    settings = NodeSettings(**place, retention_s=0, snapshot_entries=0, retained_entries=1)

    def call(work):
        return asyncio.run_coroutine_threadsafe(work, loop).result()

    running = call(Node(settings, outbox=application()).__aenter__())
    try:
        yield lambda: call(running.snapshot())
    finally:
        call(running.close())


@contextmanager
def failover():
    """The database loses what is written within the block."""
    if URL.startswith("sqlite"):
        with closing(sqlite3.connect(":memory:")) as standby, closing(connect()) as db:
            db.backup(standby)
            yield
            standby.backup(db)
        return
    import psycopg

    with psycopg.connect(URL, dbname="template1", autocommit=True) as server:
        server.execute("CREATE DATABASE standby TEMPLATE postgres")
        yield
        server.execute("DROP DATABASE postgres")
        server.execute("ALTER DATABASE standby RENAME TO postgres")


def ask_leader(method: str, parameters: dict) -> dict:
    """The leader is busy for as long as it looks for losses."""
    end = time.monotonic() + 60
    while True:
        try:
            return client.call(method, parameters, leader=True)
        except Busy:
            if time.monotonic() > end:
                raise
            time.sleep(0.1)  # BUSY lasts while the leader looks for losses, and nothing announces its end.


def reached(identity: str, state: str):
    def ask() -> str:
        with suppress(NotFound):
            return str(client.get(identity).state)

    until(ask, state, identity)
    return client.get(identity)


def follow_up(identity: str, state: str) -> str:
    return reached(reached(identity, "succeeded").follow_ups[0].id, state).id


def is_drained() -> None:
    until(lambda: select("SELECT operation_id FROM fencepost_outbox"), [], "the rows of the source")


def calls() -> list[str]:
    return Path("calls.txt").read_text().split()


def losses() -> list[str]:
    listed = ask_leader("cluster.losses", {})["commands"]
    return sorted(f"{each['follows'] or each['id']} {each['effect']} {each['lost']}" for each in listed)


def lost_in(name: str, *effects: str) -> list[str]:
    rows = ["paid charge row", "paid settle row", "paid settle effect", "held send row", "unwanted credit cancellation"]
    return sorted(f"{name}-{each}" for each in (*rows, *(f"{each} credit effect" for each in effects)))


def findings() -> list[str]:
    causes = ("disagreement", "lost-effects", "failed-follow-up")
    return sorted(
        f"{each.name} {each.cause} {each.severity}" for each in client.status().findings if each.cause in causes
    )


def before(name: str) -> None:
    with node():
        with transaction() as db:
            enqueue(db, "db", "credit", 1, id=f"{name}-safe")
        reached(f"{name}-safe", "succeeded")
        client.pause("db")
        client.pause("mail", note="Inventur")
        with transaction() as db:
            for each in ("undone", "redone"):
                enqueue(db, "db", "credit", 1, id=f"{name}-{each}", lane=each)
            enqueue(db, "db", "credit", 1, id=f"{name}-unwanted", not_before=FAR)
        is_drained()


def lost(name: str) -> None:
    with node():
        client.resume("db")
        with transaction() as db:
            enqueue(db, "cards", "charge", b'"good"', id=f"{name}-paid")
            enqueue(db, "mail", "send", b'"good"', id=f"{name}-held", lane="Jürgen")
            enqueue_cancel(db, f"{name}-unwanted")
        follow_up(f"{name}-paid", "succeeded")
        for each, state in {"undone": "succeeded", "redone": "succeeded", "unwanted": "cancelled"}.items():
            reached(f"{name}-{each}", state)
        is_drained()


def after(name: str) -> None:
    with node():
        until(losses, lost_in(name, "undone", "redone"), "the losses")
        ask_leader("cluster.redo", {"resource": "db", "ids": [f"{name}-redone"], "note": "noch einmal"})
        noted(f"{name}-redone", "credited")
        until(losses, lost_in(name, "undone"), "the losses after a redo")
        if name == "accepted":
            ask_leader("cluster.accept", {"cancel": True, "note": "erstattet"})
            reached("accepted-held", "cancelled")
            until(losses, [], "the losses after they were accepted")


def say() -> None:
    standing = ["app disagreement degraded", "db failed-follow-up attention", "db lost-effects attention"]
    until(findings, standing, "the findings")
    commands = {each.id: client.call("command.get", {"id": each.id}) for each in client.commands()}
    print(json.dumps({"commands": commands, "losses": ask_leader("cluster.losses", {"accepted": True})["commands"]}))


def fill(kept: str) -> None:
    from sqlalchemy import MetaData, NullPool, create_engine

    fencepost.add_tables(metadata := MetaData(), version=3)
    metadata.create_all(create_engine(URL.replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool))
    select("CREATE TABLE notes(n integer, id text, text text)")
    for name in ("accepted", "standing"):
        before(name)
        with failover():
            lost(name)
        after(name)
    with node() as take_snapshot:
        client.resume("mail")  # From now on, only the loss of its row keeps a command there from running.
        with transaction() as db:
            for each in ("unreported", "dismissed"):
                enqueue(db, "cards", "charge", b'"unreported"', id=each)
        follow_up("unreported", "failed")
        client.discard(follow_up("dismissed", "failed"), note="egal")
        client.backup("early.snapshot")
        with transaction() as db:
            for each in ENDED:
                due = FAR if each == "withdrawn" else None
                enqueue(db, "cards", "charge", json.dumps(each).encode(), id=each, not_before=due)
        reached("withdrawn", "committed")
        client.cancel("withdrawn")
        for each, state in ENDED.items():
            reached(reached(each, state).follow_ups[0].id, "succeeded")
        copied = "SELECT endings FROM fencepost_endings"
        until(lambda: [each for each in ENDED if f'"{each}"' not in "".join(select(copied))], [], "uncopied endings")
        say()
        if kept == "snapshot":
            take_snapshot()
    assert any(Path("data/snapshots").glob("*.snapshot")) == (kept == "snapshot")


def go_on() -> None:
    with node():
        say()
        with transaction() as db:
            enqueue(db, "mail", "send", b'"good"', id="new")
            for name in ("accepted", "standing"):
                enqueue(db, "cards", "charge", b'"good"', id=f"{name}-paid")
        errors = "SELECT substr(error, 1, 19) FROM fencepost_outbox"
        until(lambda: select(errors), ["OPERATION_ID_REUSED"] * 2, "the errors of rows with the ids of lost ones")
        select("DELETE FROM fencepost_outbox")
        reached("new", "succeeded")
        assert "standing-held" not in calls(), "a held command was executed"
        redone = ask_leader("cluster.redo", {"resource": "db"})
        assert (redone["commands"], redone["skipped"]) == (["standing-undone"], 1), redone
        noted("standing-undone", "credited")
        accepted = ask_leader("cluster.accept", {"name": "app"})
        assert accepted["commands"] == ["standing-held"], accepted
        reached("standing-held", "succeeded")
        until(losses, [], "the losses after they were accepted")
        for identity in ("unreported", "dismissed"):
            Path(f"mended-{identity}").touch()
        refused("the redrive of a dismissed follow-up", client.redrive, follow_up("dismissed", "failed"))
        client.redrive(follow_up("unreported", "failed"))
        noted("unreported", "succeeded")
        until(findings, [], "the findings in the end")
        noted("accepted-undone")
        for name in ("accepted", "standing"):
            noted(f"{name}-redone", "credited")


def restored() -> None:
    with node("restored"):
        for identity, state in ENDED.items():
            reached(identity, state)
        assert sorted(each for each in calls() if each in ENDED) == ["away", "declined"], f"the calls are {calls()}"
        assert "Karte abgelehnt" in client.get("declined").error, "the error of a failed command is gone"
        # The backup also lists the effect that go_on has redone since. The restored cluster must find that it is back.
        until(losses, lost_in("standing"), "the losses in the backup")


if __name__ == "__main__":
    with SyncClient([CLIENT], timeout_s=90) as client:
        {"fill": fill, "open": go_on, "restored": restored}[sys.argv[1]](*sys.argv[2:])
