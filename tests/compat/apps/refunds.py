"""An application whose operators correct files and restore with a hold, written against fencepost 0.8.0.

It runs in the folder of its embedded node. Its database is found like that of plans.py. Its cluster begins as a
restore whose hold is released.

python refunds.py fill KEPT    works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python refunds.py open         says what the node has now, and takes up what was left
python refunds.py hold KEPT    restores a backup without the last endings into the directory held, and submits to it
python refunds.py release      finds that directory held, releases it, and says which follow-ups its commands get
"""

import asyncio
import json
import os
import shlex
import shutil
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import failovers
from failovers import ask_leader, calls, follow_up, reached
from plans import connect, noted, refused, select, sql, transaction, until

from fencepost import (
    Command,
    EffectContext,
    Ending,
    Node,
    NodeSettings,
    Outbox,
    Permanent,
    SyncClient,
    Wait,
    add_tables,
    enqueue,
)

FP = shlex.split(os.environ.get("FP") or "fencepost")
ADDRESS, CLIENT = "127.0.0.1:26097", "127.0.0.1:26197"
UNFINISHED = ("unfinished", "01940000-0000-7000-8000-000000000001")
"""The commands that end after the backup. The follow-up of a UUIDv7 derives its id in another way."""
SELECTED = ("selected-1", "selected-2")
printer_answers = threading.Event()


def refund(context: EffectContext, row: dict) -> int:
    with Path("calls.txt").open("a") as file:
        file.write(context.operation_id + "\n")
    if row["cents"] < 0:
        raise Permanent("kein Betrag")
    return row["cents"]


def put(context: EffectContext, page: dict) -> str:
    printer_answers.wait(120)
    return "gedruckt"


def settle(context: EffectContext, ending: Ending[dict, int], db) -> None:
    sql(db, "INSERT INTO notes SELECT count(*), ?, ? FROM notes", ending.command_id, str(ending.state))


def application() -> Outbox:
    outbox = Outbox()
    outbox.source("app", url_env="PLANS_URL", keep_rows=0)
    outbox.database("db", connect=connect)
    settled = outbox.effect(resource="db")(settle)
    for name in ("bank", "cards"):
        outbox.handlers(name, guarantee="keyed", horizon=0)
        outbox.effect(resource=name, on_end=settled)(refund)
    outbox.handlers("printer", guarantee="naked", allow_duplicates=True)
    outbox.effect(resource="printer", timeout_s=0.2)(put)
    return outbox


# -- what its developers do with it ---------------------------------------------------------------------


@contextmanager
def node(directory: str = "data", kept: str = "log"):
    """The node forgets nothing by age. Its only snapshot is at the end of the block, if ``kept`` asks for one."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    place = {"cluster_id": "refunds", "node_id": "n1", "data_dir": directory, "peer": ADDRESS, "client": CLIENT}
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


def fp(line: str, code: int = 0) -> dict:
    words = [*FP, *line.split(), "-o", "json", "--endpoints", CLIENT, "--timeout", "120s"]
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180)
    assert done.returncode == code, f"fencepost {line}: exit code {done.returncode}: {done.stderr}"
    return json.loads(done.stdout)


def submit(identity: str, resource: str, effect: str) -> int:
    return client.submit(Command(identity, resource, effect, payload=b'{"cents": 7}'), wait=Wait.COMMITTED).index


def submit_file(options: str, code: int = 0, **cents: int) -> dict:
    Path("refunds.jsonl").write_text("".join(json.dumps({"id": name, "cents": cents[name]}) + "\n" for name in cents))
    return fp(f"submit bank refund --bulk @refunds.jsonl {options}", code)


def findings(cause: str) -> list[str]:
    return [each.name for each in client.status().findings if each.cause == cause]


def follow_ups() -> dict:
    return {each: follow_up(each, "succeeded") for each in UNFINISHED}


def say() -> None:
    """The selected commands are left out, because the next leader finishes their cancellation."""
    until(lambda: findings("contradicted"), ["printer"], "the resources with a contradiction")
    listed = [each.id for each in client.commands() if not {each.id, each.follows} & {*SELECTED}]
    commands = {each: client.call("command.get", {"id": each}) for each in listed}
    print(json.dumps({"follow-ups": follow_ups(), "commands": commands}))


def confirm() -> None:
    """The cluster was restored, so its failed and cancelled commands are replaced only on an operator's word."""
    fp("cluster upgrade")
    for state in ("failed", "cancelled"):
        fp(f"command resolve --resource bank --state {state} --as failed --note kontrolliert --yes")


def replace() -> None:
    client.pause("bank")
    submit_file("--wait committed", wrong1=1, wrong2=2)
    fp("command cancel --resource bank --search wrong --note Einheit --yes")
    client.resume("bank")
    submit_file("", 8, good=1, bad=-2, worse=-3)
    confirm()
    corrected = submit_file("--replace failed --replace cancelled", 8, good=1, bad=2, worse=-4, wrong1=100)
    assert corrected["replaced"] == 3, corrected


def contradict() -> None:
    for identity in ("contradicted", "dismissed"):
        submit(identity, "printer", "put")
        reached(identity, "in-doubt")
        fp(f"command resolve {identity} --as failed --note leer")
    printer_answers.set()
    for identity in ("contradicted", "dismissed"):
        reached(identity, "succeeded")
    assert ask_leader("command.dismiss", {"id": "dismissed", "note": "storniert"})["dismissed"]


def fill(kept: str) -> None:
    from sqlalchemy import MetaData, NullPool, create_engine

    add_tables(metadata := MetaData(), version=4)
    metadata.create_all(create_engine(failovers.URL, poolclass=NullPool))
    select("CREATE TABLE notes(n integer, id text, text text)")
    with node("first"):
        client.backup("first.snapshot")
    shutil.rmtree("first")
    fp("snapshot restore first.snapshot data --hold")
    with node(kept=kept):
        ask_leader("cluster.release", {})
        replace()
        contradict()
        client.pause("cards")
        for identity in UNFINISHED:
            submit(identity, "cards", "refund")
        client.backup("early.snapshot")
        client.resume("cards")
        follow_ups()
        until(lambda: {str(each.state) for each in client.commands(resource="db")}, {"succeeded"}, "the follow-ups")
        client.pause("cards")
        indexes = [submit(each, "cards", "refund") for each in SELECTED]
        say()
        # The node stops within the second after which its leader would cancel these commands itself.
        selection = {"incarnation": client.status().incarnation, "bounds": [indexes[0], indexes[-1] + 1]}
        ask_leader("command.begin_cancel", selection)


def go_on() -> None:
    with node():
        say()
        assert not findings("held"), "a released cluster is held again"
        client.resume("cards")
        for identity in SELECTED:
            reached(identity, "cancelled")
        refused("the redrive of a replaced command", lambda: client.redrive("bad", not_applied=True))
        confirm()
        again = submit_file("--replace failed --replace cancelled", good=1, bad=2, worse=4, wrong1=100, wrong2=200)
        assert (again["replayed"], again["replaced"]) == (3, 2), again
        wanted = ["bad", "bad~r1", "good", "worse", "worse~r1", "worse~r2", "wrong1~r1", "wrong2~r1", *UNFINISHED]
        assert sorted(calls()) == sorted(wanted), f"the calls are {calls()}"
        dismissed = [ask_leader("command.dismiss", {"id": each})["dismissed"] for each in ("dismissed", "contradicted")]
        assert dismissed == [False, True], dismissed
        until(lambda: findings("contradicted"), [], "the resources with a contradiction in the end")


def hold(kept: str) -> None:
    fp("snapshot restore early.snapshot held --hold")
    with node("held", kept):
        client.resume("cards")
        submit("during-hold", "bank", "refund")
    with transaction() as db:
        enqueue(db, "bank", "refund", {"cents": 1}, id="waiting-row")


def release() -> None:
    before, due = calls(), sorted(["during-hold", "waiting-row", *UNFINISHED])
    with node("held"):
        plan = ask_leader("cluster.release", {"dry_run": True})
        assert plan["was_held"], "the cluster is not held"
        assert {*due} <= {each["id"] for each in plan["commands"]}, plan
        assert findings("held"), "the hold is not reported"
        assert calls() == before, f"the held cluster has executed {calls()[len(before) :]}"
        assert fp("cluster release")["was_held"]
        for identity in due:
            follow_up(identity, "succeeded")
            noted(identity, "succeeded")  # Only once, because the ledger recognises the id of a repeated follow-up.
        assert sorted(calls()[len(before) :]) == due, f"the calls are {calls()}"
        print(json.dumps(follow_ups()))


if __name__ == "__main__":
    with SyncClient([CLIENT], timeout_s=90) as client:
        failovers.client = client
        {"fill": fill, "open": go_on, "hold": hold, "release": release}[sys.argv[1]](*sys.argv[2:])
