"""Payloads, results, rows and the texts of errors reach callers with the right ``read``, and nobody else.

A marker is planted in all of them. It must be in no log, metric, finding or probe, and in no file that others can read.
"""

import asyncio
import json
import os
import shutil
import sqlite3
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import httpx
import pytest
from sqlalchemy import text

from fencepost import Client, Log, Node, NodeSettings, SqliteMachine, SyncClient, enqueue, with_session
from fencepost.base.errors import FencepostError, OffsetConflict, ProposalAbandoned, ProposalRejected
from fencepost.base.logs import redirect
from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.testing.cluster.local import free_peer_addresses, free_port

from ..cli.running import PROGRAM, environment, run
from ..end_to_end.support import fencepost
from ..machines.disk.support import Account, Files
from ..processes import started
from ..servers.nats import NatsServer
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..servers.program import running
from ..servers.redis import redis, redis_server  # noqa: F401 - fixtures
from ..servers.s3 import s3, s3_server  # noqa: F401 - fixtures
from ..servers.scripted import scripted  # noqa: F401 - a fixture
from ..waiting import eventually

pytestmark = pytest.mark.endure

MARKER = "salary0of0ada"
PROBES = ("metrics", "livez", "readyz", "leader")

DEFINITIONS = """
[outbox]
stall_after = "1s"
[sources.rows]
kind = "sqlite"
path = "rows.db"
[resources.sqlite]
kind = "sqlite"
path = "ledger.db"
schema = "CREATE TABLE IF NOT EXISTS notes (note)"
effects.act.sql = "INSERT INTO notes VALUES (iif(:how = 'succeed', :note, json_extract('1', :note))) RETURNING note"
[resources.postgres]
kind = "postgres"
url = "{postgres}"
schema = '''
CREATE OR REPLACE FUNCTION act(how text, note text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
  IF how = 'succeed' THEN RETURN note; END IF;
  RAISE EXCEPTION '%', note USING DETAIL = note, ERRCODE = CASE how WHEN 'refuse' THEN '23514' ELSE '53100' END;
END $$'''
effects.act.sql = "SELECT act(:how, :note)"
[resources.redis]
kind = "redis"
url = "{redis}"
effects.act.commands = [["SET", "{{note}}", "{{note}}"], ["GET", "{{note}}"], ["INCRBY", "{{note}}-sum", "{{amount}}"]]
[resources.s3]
kind = "s3"
endpoint = "{s3}"
bucket = "bucket"
effects.act.steps = [["add", "{{note}}", "{{amount}}"]]
[resources.nats]
kind = "nats"
url = "nats://127.0.0.1:{nats}"
stream = "S"
effects.act.subject = "credits.{{topic}}"
[resources.file]
kind = "file"
path = "files"
effects.act.steps = [["write", "notes/{{name}}"], ["append", "journal", "{{note}}"]]
[resources.http]
kind = "http"
guarantee = "keyed"
url = "{api}"
effects.act.path = "/{{how}}/{{note}}"
[resources.proxied]
kind = "http"
url = "http://{proxy}"
proxied = true
effects.act.path = "/{{how}}/{{note}}"
[resources.python]
kind = "python"
guarantee = "keyed"
effects.act.handler = "privacy_program:act"
[resources.unclaimed]
kind = "python"
guarantee = "fenced"
required = false
claim = "privacy_program:claim"
effects.act.handler = "privacy_program:act"
[resources.worker]
kind = "service"
url = "http://{worker}"
guarantee = "keyed"
effects.act = {{}}
[resources.database]
kind = "service"
url = "http://{worker}"
guarantee = "fenced"
effects.act = {{}}
"""
FAILURES = {
    **dict.fromkeys(("sqlite", "redis", "s3", "nats", "file"), ("refuse",)),
    **dict.fromkeys(("postgres", "http", "proxied"), ("refuse", "raise")),
    **dict.fromkeys(("python", "worker"), ("refuse", "defer", "raise")),
    "database": ("raise",),
}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """Under this umask, only the mode that fencepost asks for keeps others out."""
    monkeypatch.chdir(tmp_path)
    before = os.umask(0)
    yield tmp_path
    os.umask(before)


def open_to_others(*names: str) -> list[str]:
    paths = [each for name in names for each in (Path(name), *Path().glob(f"{name}-*"), *Path(name).rglob("*"))]
    found = []
    for path in paths:
        assert path.exists() or str(path) not in names, path
        with suppress(FileNotFoundError):
            found += [str(path)] * bool(path.stat().st_mode & 0o077)
    return found


def leaks(**outputs: str) -> list[tuple[str, str]]:
    return [(name, line) for name, output in outputs.items() for line in output.splitlines() if MARKER in line]


def process(name: str, *arguments: str):
    variables = environment(AWS_ACCESS_KEY_ID="key", AWS_SECRET_ACCESS_KEY="secret")
    variables["PYTHONPATH"] += f"{os.pathsep}{Path.cwd()}"
    return started([*PROGRAM, *arguments], env=variables, log=f"{name}.log")


def payload(how: str) -> dict:
    fit = {"amount": 1, "name": MARKER, "topic": MARKER}
    unfit = {"amount": MARKER, "name": f"{MARKER}/.."}
    return {"how": how, "note": MARKER, **(fit if how == "succeed" else unfit)}


def test_resources_workers_the_proxy_and_sources(folder, postgres, redis, s3, scripted):  # noqa: F811
    statuses = {"succeed": 200, "refuse": 422, "raise": 500}
    scripted.answer = lambda request: (statuses[request.path.split("/")[1]], {}, f"account {MARKER}".encode())
    peer = free_peer_addresses(["n1"])["n1"]
    http, worker, proxy = (f"127.0.0.1:{free_port()}" for _ in range(3))
    shutil.copy(Path(__file__).with_name("privacy_program.py"), folder)
    Path("note.txt").write_text(MARKER)
    Path("proxy.toml").write_text(
        f'[proxy]\nlisten = "{proxy}"\nupstream = "{scripted.url}"\nfence = "fence.db"\ncluster = "shop"\n'
        'log_level = "debug"\n'
    )

    def ask(*words: str) -> str:
        return run(*words, "--endpoints", client_address(peer), "--timeout", "60s").output

    def shown(name: str) -> dict:
        return httpx.get(f"http://{http}/v1/commands/{name}", timeout=60).json()

    with ExitStack() as stack:
        nats = stack.enter_context(running(NatsServer))
        nats.stream()
        own = node_tables("shop", "n1", peer, client_address(peer), {}, http=http, settings={"log_level": "debug"})
        places = {"postgres": postgres.url, "redis": redis.url, "s3": s3.endpoint, "nats": nats.port}
        Path("n1.toml").write_text(own + DEFINITIONS.format(**places, api=scripted.url, proxy=proxy, worker=worker))
        assert (made := run("source", "init", "rows", "--config", "n1.toml")).exit_code == 0, made.output
        stack.enter_context(process("proxy", "proxy", "--config", "proxy.toml"))
        stack.enter_context(process("worker", "worker", "privacy_program:outbox", "--listen", worker))
        stack.enter_context(process("node", "node", "start", "--config", "n1.toml"))
        assert "error" not in (ready := ask("wait", "--for", "ready")), ready + Path("node.log").read_text()

        for resource in FAILURES:
            answer = ask("submit", resource, "act", json.dumps(payload("succeed")), "--id", f"{resource}-succeed")
            assert shown(f"{resource}-succeed")["state"] == "succeeded", answer
        for resource, failures in FAILURES.items():
            for how in failures:
                name = f"{resource}-{how}"
                ask("submit", resource, "act", json.dumps(payload(how)), "--id", name, "--wait", "committed")
                error = eventually(lambda name=name: shown(name).get("error"), within_s=60, what=f"the error of {name}")
                # These do not quote the value that they refuse.
                assert MARKER in error or resource in ("redis", "s3", "nats", "file"), name
        with closing(sqlite3.connect("rows.db", timeout=60)) as database, database:
            enqueue(database, "python", "act", payload("succeed"), id="row")
            enqueue(database, "python", "act", payload("succeed"), id="refused-row")
            database.execute("UPDATE fencepost_outbox SET deadline = ? WHERE operation_id = 'refused-row'", [MARKER])
        Path("input.jsonl").write_text(json.dumps({"id": "bulk", **payload("succeed")}))
        ask(
            "submit", "python", "act", "--bulk", "@input.jsonl", "--results", "results.jsonl", "--resume-file", "resume"
        )
        ask("snapshot", "save", "backup")

        def health() -> str | None:
            found = ask("check", "health", "--strict", "-o", "json")
            return found if '"stalled"' in found and '"refused-rows"' in found else None

        outputs = {"health": eventually(health, within_s=60, what="stalled work and a refused row")}
        outputs |= {f"check {what}": ask("check", what) for what in ("health", "ready", "live", "fences")}
        outputs |= {name: httpx.get(f"http://{http}/{name}", timeout=60).text for name in PROBES}
        outputs["worker probe"] = httpx.get(f"http://{worker}", timeout=60).text
        with SyncClient([client_address(peer)]) as client:
            status = client.call("status", {})
        outputs["findings"] = json.dumps(status["findings"], indent=0)
        assert (
            open_to_others("n1", "ledger.db", "rows.db", "fence.db", "files", "results.jsonl", "resume", "backup") == []
        )
        assert MARKER in ask("command", "show", "http-refuse")
        assert MARKER in Path("results.jsonl").read_text()
        assert MARKER in status["resources"]["unclaimed"]["last_error"]
        assert MARKER in status["resources"]["http"]["health"]["last_error"]
        assert MARKER in json.dumps(status["sources"]["rows"]["refused_rows"])

    outputs |= {name: Path(f"{name}.log").read_text() for name in ("node", "worker", "proxy")}
    assert leaks(**outputs) == []
    # What remains leads to the cause.
    assert '"error": "HTTP 422", "next_step": "fencepost command show http-refuse"' in outputs["node"]
    assert "HTTP 500" in outputs["health"]
    assert "its claim hook raised RuntimeError" in outputs["readyz"]
    for log in (outputs["node"], outputs["worker"]):
        assert all(each in log for each in ("privacy_program.py", "int(note)", "ValueError", "KeyError"))


def act(note: str) -> str:
    if note.startswith("reject"):
        raise ProposalRejected(note)
    return str(int(note)) if note.startswith("raise") else note


class InMemory:
    def apply(self, context, note: str) -> str:
        return act(note)

    def snapshot(self):
        return [b""]

    def restore(self, chunks):
        list(chunks)


class OnDisk(Account):
    def apply(self, context, note: str) -> str:
        super().apply(context, 1)
        return act(note)


def with_sql(db, context, note: str) -> str:
    db.execute("INSERT INTO notes VALUES (?)", [note])
    return act(note)


@with_session
def with_orm(session, context, note: str) -> str:
    session.execute(text(f"INSERT INTO {'missing' if note.startswith('raise') else 'notes'} VALUES (:n)"), {"n": note})
    return act(note)


def sqlite(apply, apply_on):
    return lambda: SqliteMachine("state/n1.db", schema="CREATE TABLE notes (note)", apply=apply, apply_on=apply_on)


MACHINES = {
    "memory": InMemory,
    "disk": lambda: OnDisk(Files()),
    "sql-everywhere": sqlite(with_sql, "all"),
    "sql-on-leader": sqlite(with_sql, "leader"),
    "orm-everywhere": sqlite(with_orm, "all"),
    "orm-on-leader": sqlite(with_orm, "leader"),
    "log": lambda: Log("state/n1.db"),
}


async def findings(address: str) -> list:
    async with Client([address]) as client:
        return (await client.status()).findings


@pytest.fixture
def events():
    """The log of this process, at level debug."""
    found: list[str] = []
    redirect(lambda level, fields: found.append(repr(fields)))
    return found


@pytest.fixture
def settings():
    peer, http = free_peer_addresses(["n1"])["n1"], f"127.0.0.1:{free_port()}"
    return NodeSettings(cluster_id="c", node_id="n1", data_dir="n1", peer=peer, client=client_address(peer), http=http)


async def test_a_machine_that_stops_its_node(events, settings):
    async def program() -> None:
        async with Node(settings, InMemory()) as node:
            with suppress(FencepostError):
                await node.propose(f"raise {MARKER}")
            await node.stopped()

    with pytest.raises(FencepostError, match=MARKER):  # The host program gets the whole text.
        await program()
    assert leaks(log="\n".join(events)) == []
    assert all(each in str(events) for each in ("applying_stalled", "node failed", "ValueError", "int(note)"))


@pytest.mark.parametrize("kind", MACHINES)
async def test_machines(kind, events, settings):
    http = settings.http

    async def ask(*words: str) -> str:
        ran = await fencepost(*words, "--endpoints", settings.client, "--timeout", "60s")
        return ran.stdout + ran.stderr

    machine, outputs = MACHINES[kind](), {}
    options = {"on_error": "abandon"} if kind in ("memory", "disk") else {}
    async with Node(settings, machine, **options) as node, httpx.AsyncClient(timeout=60) as web:
        if kind == "log":
            await machine.append(MARKER.encode())
            with pytest.raises(OffsetConflict):
                await machine.append(MARKER.encode(), expected=0)
            assert [each.data for each in await machine.read(1)] == [MARKER.encode()]
        else:
            assert (await node.propose(MARKER)).result == MARKER
            with pytest.raises(ProposalRejected, match=MARKER):
                await node.propose(f"reject {MARKER}")
            with pytest.raises(ProposalAbandoned, match=MARKER):
                await node.propose(f"raise {MARKER}")
            outputs["health"], status = await asyncio.gather(
                ask("check", "health", "--strict"), ask("machine", "status")
            )
            assert MARKER in status
            assert all(
                ("OperationalError" if "orm" in kind else "ValueError") in each
                for each in (outputs["health"], str(events))
            )
            assert "test_privacy.py" in str(events)
        outputs |= {name: (await web.get(f"http://{http}/{name}")).text for name in PROBES}
        outputs["findings"] = repr(await findings(settings.client))
        assert open_to_others("n1", *["state"] * isinstance(machine, SqliteMachine | Log)) == []
        if kind == "orm-on-leader":
            await ask("machine", "export", "plain.db")
            assert open_to_others("plain.db") == []
    assert leaks(log="\n".join(events), **outputs) == []
