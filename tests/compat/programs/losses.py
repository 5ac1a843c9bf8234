"""The commands and the route for a failover, failed follow-ups, new flags, and tables of version 3."""

import asyncio
import json
import os
import shlex
import sqlite3
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

import fencepost
from fencepost import EffectContext, Ending, Node, NodeSettings, Outbox, Permanent, SyncClient, enqueue

FP = shlex.split(os.environ.get("FP") or "fencepost")
PORTS = {"peer": "127.0.0.1:26501", "client": "127.0.0.1:26601", "http": "127.0.0.1:26701"}


@dataclass
class Entry:
    cents: int


def connect():
    return sqlite3.connect("shop.db", timeout=60, isolation_level="IMMEDIATE")


def credit(context: EffectContext, entry: Entry, db) -> None:
    db.execute("INSERT INTO entries VALUES (?)", (context.operation_id,))


def send(context: EffectContext, entry: Entry) -> None:
    pass


def report(context: EffectContext, ending: Ending[Entry, None]) -> None:
    raise Permanent("no such account")


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


def until(ask, wanted):
    end = time.monotonic() + 60
    while (found := ask()) != wanted and time.monotonic() < end:
        time.sleep(0.1)  # The public interface has no event to wait for.
    equal(found, wanted)


def told(text):
    with open(os.environ.get("COMPAT_SAID") or os.devnull, "a") as said:
        said.write(text)
    return text


def fp(line, code=0, tell=told):
    """Exit code 4 means that nothing was done, as while the leader still looks for losses."""
    words, variables = [*FP, *line.split(), "-o", "json"], os.environ | {"FENCEPOST_ENDPOINTS": PORTS["client"]}
    for _ in range(4):
        done = subprocess.run(words, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, timeout=180)
        if done.returncode != 4:
            break
    assert done.returncode == code, f"fencepost {line}: exit code {done.returncode}, not {code}"
    return json.loads(tell(done.stdout.decode()) or "{}")


def get(path):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{PORTS['http']}{path}", timeout=60) as answer:
        return answer.read().decode()


def sql(statement, file="shop.db"):
    with closing(sqlite3.connect(file, timeout=60)) as db, db:
        return db.execute(statement).fetchall()


def add_row(resource, effect, identity):
    with closing(connect()) as db, db:
        enqueue(db, resource, effect, {"cents": 1}, id=identity)
    until(lambda: sql("SELECT * FROM fencepost_outbox"), [])


@contextmanager
def running():
    outbox = Outbox()
    outbox.source("shop", path="shop.db")
    outbox.database("db", connect=connect)
    outbox.handlers("mail", guarantee="keyed")
    outbox.effect(resource="db")(credit)
    outbox.effect(resource="mail", on_end=outbox.effect(resource="mail")(report))(send)
    single = Node.single("data", outbox=outbox, address=PORTS["peer"], create_tables=True)
    with single, SyncClient([PORTS["client"]], timeout_s=90) as client:
        yield client


def causes(client):
    return {each.cause for each in client.status().findings} & {"disagreement", "lost-effects", "failed-follow-up"}


def a_failover():
    sql("CREATE TABLE entries(id)")
    with closing(sqlite3.connect(":memory:")) as standby, closing(connect()) as db:
        with running() as client:
            client.pause("db")
            client.pause("mail")
            add_row("db", "credit", "undone")
        db.backup(standby)
        with running() as client:
            client.resume("db")
            add_row("mail", "send", "held")
            until(lambda: client.get("undone").state, "succeeded")
        standby.backup(db)
    with running() as client:
        until(lambda: len(client.call("cluster.losses", {}, leader=True)["commands"]), 2)
        until(lambda: causes(client), {"disagreement", "lost-effects"})
        assert 'cause="lost-effects",name="db",severity="attention",subject="resource"} 1' in told(get("/metrics"))
        listed = sorted(
            (each["id"], each["lost"], each["name"], each["held"]) for each in fp("cluster losses")["items"]
        )
        equal(listed, [("held", "row", "shop", True), ("undone", "effect", "db", False)])
        first = fp("cluster losses --limit 1")
        rest = fp(f"cluster losses -n 5 --after {first['next_after']}")
        equal(sorted(each["id"] for page in (first, rest) for each in page["items"]), ["held", "undone"])
        first = json.loads(get("/v1/losses?limit=1"))
        rest = json.loads(get(f"/v1/losses?cursor={first['next_cursor']}"))
        equal((len(first["commands"]), len(rest["commands"]), rest["next_cursor"]), (1, 1, None))
        fp("cluster redo db held", 6)
        equal(fp("cluster redo db undone --note failover")["commands"], ["undone"])
        until(lambda: sql("SELECT id FROM entries"), [("undone",)])
        equal(fp("cluster accept shop --cancel --note refunded")["commands"], ["held"])
        equal([each["id"] for each in fp("cluster losses shop --lost row --accepted")["items"]], ["held"])
        (held,) = json.loads(get("/v1/losses?name=shop&lost=row&accepted=true"))["commands"]
        equal((held["id"], held["accepted"], held["held"]), ("held", True, False))
        until(lambda: causes(client), set())


def a_failed_follow_up():
    with running() as client:
        add_row("mail", "send", "sent")
        until(lambda: causes(client), {"failed-follow-up"})
        assert client.get(client.get("sent").follow_ups[0].id).discardable, "it is not discardable"
        fp("check health --strict", 8)
        # This decision changes no state, so it lacks the optional entry_index that the recorded decisions all have.
        equal([each["did"] for each in fp("command discard --state failed --yes", tell=str)["items"]], ["discarded"])
        until(lambda: causes(client), set())


def submitting():
    Path("rows.csv").write_text("id,lane,euros\nrow-1,later,1\n")
    with running() as client:
        equal(fp('submit mail send {"cents":1} --lane later --not-before 2099-01-01T00:00Z')["state"], "committed")
        line = "submit mail send --bulk @rows.csv --lane-field lane --wait committed"
        fp(line, 2)
        equal(fp(f"{line} --allow-missing-fields")["replayed"], 0)
        equal(client.get("row-1").state, "committed")


def files():
    ports = "".join(f'{name} = "{address}"\n' for name, address in PORTS.items())
    source = '[sources.shop]\nkind = "sqlite"\npath = "shop.db"\n'
    Path("n1.toml").write_text(f'cluster.id = "shop"\n[node]\nid = "n1"\ndata_dir = "n1"\n{ports}{source}')
    fp("node check-config --config n1.toml")
    words = [*FP, "source", "init", "shop", "--config", "n1.toml", "--sql", "--upgrade-from", "0.5"]
    assert b"fencepost_endings" in subprocess.check_output(words, timeout=180), "--upgrade-from 0.5"


def inherited_context():
    user = ContextVar("user", default="nobody")

    def plain(context: EffectContext, payload: int) -> str:
        return user.get()

    async def awaited(context: EffectContext, payload: int) -> str:
        return user.get()

    async def seen(inherit):
        user.set("ada")
        outbox = Outbox(inherit_context=inherit)
        outbox.handlers("mail", guarantee="keyed")
        effects = [outbox.effect(resource="mail")(each) for each in (plain, awaited)]
        async with Node(NodeSettings(cluster_id="c", node_id="n1", data_dir=str(inherit), **PORTS), outbox=outbox):
            return [await (await outbox.submit(each, 1)).result(timeout_s=60) for each in effects]

    for inherit, wanted in {True: ["ada", "ada"], False: ["nobody", "nobody"], None: ["nobody", "ada"]}.items():
        equal(asyncio.run(seen(inherit)), wanted)


def with_alembic():
    """What autogenerate writes into users' migrations, after their migration of 0.5.0."""
    from alembic.migration import MigrationContext
    from alembic.operations import Operations
    from sqlalchemy import create_engine

    for version in (2, 3):
        with create_engine("sqlite:///alembic.db").begin() as connection:
            fencepost.add_tables(Operations(MigrationContext.configure(connection)), version=version)
    equal(sql("SELECT * FROM fencepost_endings", "alembic.db"), [])


def with_django():
    import django
    from django.conf import settings
    from django.core.management import call_command

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}
    settings.configure(INSTALLED_APPS=["fencepost.django"], DATABASES={"default": database})
    django.setup()
    call_command("migrate", "fencepost", "0003_endings", verbosity=0)  # Users' databases and migrations hold the name.
    equal(sql("SELECT * FROM fencepost_endings", "django.db"), [])


bad = False
for part in (a_failover, a_failed_follow_up, submitting, files, inherited_context, with_alembic, with_django):
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            if not part.__name__.startswith("with_") or find_spec(part.__name__.removeprefix("with_")):
                part()
        except Exception as error:
            bad = True
            print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
        os.chdir("..")
sys.exit(bad)
