"""An application whose database handler enqueues and whose numbers were reused, written against fencepost 0.7.0.

It runs in the folder of its embedded node. Its database is found like that of plans.py, and has gone back once.

python parcels.py fill KEPT     works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python parcels.py open          says what the node has now, and takes up what was left
python parcels.py restored      goes on in a directory that was restored from a backup without the last successes
python parcels.py allow KEPT    allows only the provider in the directory drill, which was restored with --drill
python parcels.py drill         goes on in that directory
"""

import asyncio
import json
import sys
import threading
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import failovers
from failovers import ask_leader, calls, failover, follow_up, is_drained, losses, reached
from plans import connect, noted, select, sql, transaction, until

from fencepost import EffectContext, Ending, Node, NodeSettings, Outbox, SyncClient, add_tables, enqueue

ADDRESS, CLIENT = "127.0.0.1:26094", "127.0.0.1:26194"


def pack(context: EffectContext, order: int, db) -> None:
    """The command that it enqueues has a default id, which a later release must derive alike."""
    sql(db, "INSERT INTO notes SELECT count(*), ?, 'packed' FROM notes", context.operation_id)
    enqueue(db, "post", "ship", order)


def ship(context: EffectContext, order: int) -> str:
    with Path("calls.txt").open("a") as file:
        file.write(f"{order}\n")
    return f"Sendung {order}"


def settle(context: EffectContext, ending: Ending[int, str], db) -> None:
    sql(db, "INSERT INTO notes SELECT count(*), ?, ? FROM notes", ending.command_id, ending.result)


def application() -> Outbox:
    outbox = Outbox()
    outbox.source("app", url_env="PLANS_URL", keep_rows=timedelta(days=36500))
    outbox.database("db", connect=connect)
    outbox.handlers("post", guarantee="keyed", horizon=0)
    outbox.effect(resource="db")(pack)
    outbox.effect(resource="post")(ship)
    outbox.effect("deliver", resource="post", on_end=outbox.effect(resource="db")(settle))(ship)
    return outbox


# -- what its developers do with it ---------------------------------------------------------------------


@contextmanager
def node(directory: str = "data", kept: str = "log"):
    """The node forgets nothing by age. Its only snapshot is at the end of the block, if ``kept`` asks for one."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    place = {"cluster_id": "parcels", "node_id": "n1", "data_dir": directory, "peer": ADDRESS, "client": CLIENT}
    settings = NodeSettings(**place, retention_s=0, snapshot_entries=0, retained_entries=1)

    def call(work):
        return asyncio.run_coroutine_threadsafe(work, loop).result()

    running = call(Node(settings, outbox=application()).__aenter__())
    try:
        yield
        if kept == "snapshot":
            call(running.snapshot())
    finally:
        call(running.close())


def order(effect: str, number: int, identity: str) -> None:
    with transaction() as db:
        enqueue(db, "db" if effect == "pack" else "post", effect, number, id=identity)


def shipped(*orders: int) -> None:
    until(lambda: sorted(map(int, calls())), list(orders), "the orders that were shipped")


def say() -> None:
    until(losses, ["pack-1 pack effect"], "the losses")
    print(
        json.dumps({"commands": {each.id: client.call("command.get", {"id": each.id}) for each in client.commands()}})
    )


def fill(kept: str) -> None:
    from sqlalchemy import MetaData, NullPool, create_engine

    add_tables(metadata := MetaData(), version=4)
    metadata.create_all(create_engine(failovers.URL, poolclass=NullPool))
    select("CREATE TABLE notes(n integer, id text, text text)")
    Path("calls.txt").touch()
    with node():
        client.pause("db")
        order("pack", 1, "pack-1")
        is_drained()
    with failover(), node():
        client.resume("db")
        for number in (2, 3):
            order("ship", number, f"ship-{number}")
        shipped(1, 2, 3)
        is_drained()
    with node(kept=kept):
        until(lambda: len(losses()), 4, "the number of losses")
        order("ship", 20, "ship-2")
        ask_leader("cluster.accept", {"name": "app", "take_new_rows": True})
        reached("ship-2~reused-2", "succeeded")
        client.backup("early.snapshot")
        order("deliver", 4, "deliver-4")
        last = follow_up("deliver-4", "succeeded")
        copied = "SELECT endings FROM fencepost_endings"
        until(lambda: f'"{last}"' in "".join(select(copied)), True, "whether the last success is kept")
        say()


def go_on() -> None:
    with node():
        say()
        order("ship", 30, "ship-3")
        reached("ship-3~reused-2", "succeeded")
        assert (redone := ask_leader("cluster.redo", {"resource": "db"}))["commands"] == ["pack-1"], redone
        noted("pack-1", "packed")
        is_drained()
        assert len(ships := list(client.commands(resource="post"))) == 6, f"the redone handler ships anew: {ships}"
        shipped(1, 2, 3, 4, 20, 30)


def restored() -> None:
    with node("restored"):
        assert (result := reached("deliver-4", "succeeded").result) == "Sendung 4", result
        follow_up("deliver-4", "succeeded")
        noted("deliver-4", "Sendung 4")
        assert calls().count("4") == 1, f"the calls are {calls()}"


def allow(kept: str) -> None:
    with node("drill", kept):
        ask_leader("cluster.allow", {"names": ["post"]})


def drill() -> None:
    """The stored permission of the provider still counts, and the database needs one."""

    def waiting() -> list[str]:
        return sorted(each.name for each in client.status().findings if each.cause == "drill")

    with node("drill"):
        order("pack", 5, "pack-5")
        until(waiting, ["app", "db", "parcels"], "what is reported as a drill")
        assert select("SELECT operation_id FROM fencepost_outbox") == ["pack-5"], "the drill has taken a row"
        ask_leader("cluster.allow", {"names": ["app", "db"]})
        shipped(1, 2, 3, 4, 5, 20)


if __name__ == "__main__":
    with SyncClient([CLIENT], timeout_s=90) as client:
        failovers.client = client
        {"fill": fill, "open": go_on, "restored": restored, "allow": allow, "drill": drill}[sys.argv[1]](*sys.argv[2:])
