"""At every kind of resource, a configured node goes on beside an unusable effect, and names it."""

import asyncio
import sqlite3
import sys
from contextlib import asynccontextmanager, closing

import pytest

from fencepost.api.resources import BindPayloads, Candidate, GetEffectFields
from fencepost.base.errors import ConfigurationError
from fencepost.client.api import Client
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command

from ..in_process import configured, running
from ..servers import program
from ..servers.http_api import http_api, http_api_server
from ..servers.nats import NatsServer
from ..servers.postgres import postgres, postgres_server
from ..servers.redis import redis, redis_server
from ..servers.s3 import s3, s3_server
from ..waiting import eventually_async
from .plugin_helpers import SPOOL, install

__all__ = [
    "http_api",
    "http_api_server",
    "install",
    "postgres",
    "postgres_server",
    "redis",
    "redis_server",
    "s3",
    "s3_server",
]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

PAYLOAD = b'{"account":"a","cents":1}'
SCHEMA = 'schema = "CREATE TABLE IF NOT EXISTS entries (account text, cents int)"'
INSERT = 'sql = "INSERT INTO entries VALUES (:account, :cents)"'
HANDLERS = "def run(context, payload): return 1\n"

FOUND_BY_TARGET = ("syntax error", "does not exist", "needs 2 arguments", "does not include the subject")

# For each kind: a working effect, and unusable ones with what is said about each.
EFFECTS = {
    "postgres": (
        INSERT,
        {
            INSERT.replace("VALUES", "VALUS"): "syntax error",
            INSERT.replace("INSERT", "INSRT"): "must be one statement",
            INSERT.replace("entries", "entires"): "does not exist",
        },
    ),
    "sqlite": (INSERT, {INSERT.replace("VALUES", "VALUS"): "syntax error"}),
    "redis": (
        'commands = [["INCRBY", "n", "{cents}"]]',
        {'commands = [["INCRBI", "n", "1"]]': "not a supported", 'commands = [["INCRBY", "n"]]': "needs 2 arguments"},
    ),
    "http": ('path = "/credits"', {'path = "/credits/{account"': "request is not usable"}),
    "nats": (
        'subject = "credits.{account}"',
        {'subject = "credits.*"': "wildcards", 'subject = "credit.{account}"': "does not include the subject"},
    ),
    "s3": ('steps = [["add", "n", "{cents}"]]', {'steps = [["ad", "n", "1"]]': "steps are not usable"}),
    "file": ('steps = [["append", "n", "{cents}"]]', {'steps = [["apend", "n", "1"]]': "steps are not usable"}),
    "python": ('handler = "some_handlers:run"', {'handler = "some_handlers:rum"': "has no function rum"}),
    "spool": ('text = "{account}"', {'text = "{account"': "'}'"}),
}


@pytest.fixture
def nats():
    pytest.importorskip("nats")
    with program.running(NatsServer) as server:
        server.stream()
        yield server


@pytest.fixture
def define(request, tmp_path, monkeypatch):
    """Yield a function that writes the node's file, with the effects ``credit`` and ``refund``."""
    server, files = request.getfixturevalue, []
    (tmp_path / "some_handlers.py").write_text(HANDLERS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")

    def target(kind):
        match kind:
            case "postgres" | "redis":
                monkeypatch.setenv("URL", server(kind).url)
                return f'url_env = "URL"\n{SCHEMA * (kind == "postgres")}'
            case "http":
                return f'url = "{server("http_api").url}"\nguarantee = "keyed"'
            case "nats":
                return f'url = "nats://127.0.0.1:{server("nats").port}"\nstream = "S"'
            case "s3":
                return f'bucket = "bucket"\nendpoint = "{server("s3").endpoint}"'
            case "python":
                return 'guarantee = "keyed"'
        if kind == "spool" and not files:
            server("install")(SPOOL)
        return f'path = "target"\n{SCHEMA * (kind == "sqlite")}'

    def define(kind, *refund):
        table = f'[resources.ledger]\nkind = "{kind}"\n{target(kind)}\neffects.credit.{EFFECTS[kind][0]}\n'
        table += "".join(f"effects.refund.{line}\n" for line in refund)
        if not files:
            files.append(configured(tmp_path, table))
        path = files[0].source
        path.write_text(path.read_text().partition("[resources.")[0] + table)
        return files[0]

    yield define
    for module in ("some_handlers", "late_handlers"):
        sys.modules.pop(module, None)


@asynccontextmanager
async def serving(configuration):
    async with running(configuration), Client([configuration.node.client]) as client:
        await submit(client, "first", "credit")
        yield client


async def submit(client, name, effect, wait=Wait.DONE):
    return await client.submit(Command(name, "ledger", effect, "", PAYLOAD), wait=wait, timeout_s=30)


async def has_finding(client, severity):
    async def found():
        findings = (await client.status()).findings
        return [each for each in findings if (each.cause, each.severity) == ("unusable-effect", severity)]

    return (await eventually_async(found, within_s=30))[0]


async def succeeds(client, name):
    async with asyncio.timeout(30):
        command = await client.get(name, wait=True)
    return command.state == "succeeded"


@pytest.mark.parametrize(("kind", "wrong"), [(kind, wrong) for kind in EFFECTS for wrong in EFFECTS[kind][1]])
def test_a_node_starts_with_an_unusable_effect_whose_commands_run_after_a_reload(define, kind, wrong):
    right, says = EFFECTS[kind][0], EFFECTS[kind][1][wrong]
    configuration = define(kind, wrong)

    async def scenario():
        async with serving(configuration) as client:
            assert says in (await has_finding(client, "notice")).message
            status = await client.status()
            assert (status.resources["ledger"].health.state, status.resources["ledger"].effects) == (
                "ok",
                ["credit", "refund"],
            )
            failing = [name for name, check in status.readiness.items() if not check.ok]
            assert failing == ([] if says in FOUND_BY_TARGET else ["definitions"])
            await client.ask(GetEffectFields("ledger", "refund"))
            candidates = [Candidate("a", "", PAYLOAD), Candidate("b", "", b"{}")]
            unusable = await client.ask(BindPayloads("ledger", "refund", candidates))
            assert (unusable.misfits[0], says in unusable.unchecked) == ("", True)
            usable = await client.ask(BindPayloads("ledger", "credit", candidates))
            is_checked = kind not in ("python", "spool")
            assert [*map(bool, usable.misfits)] == [False, is_checked and kind != "http"]  # Its effect has no fields.
            assert (not usable.unchecked) == is_checked
            for dry_run in (True, False):
                (warning,) = (await client.reload(configuration.node.client, dry_run=dry_run)).warnings
                assert warning.startswith("resources.ledger.effects.refund is unusable")

            await submit(client, "held", "refund", Wait.COMMITTED)
            await submit(client, "second", "credit")
            assert (await has_finding(client, "degraded")).command == "held"
            define(kind, right)
            assert (await client.reload(configuration.node.client)).warnings == []
            assert await succeeds(client, "held")
            assert (await client.get("held")).attempt == 1

    asyncio.run(scenario())


async def test_a_reload_names_what_only_the_server_refuses_and_refuses_what_it_can_see_itself(define):
    async with serving(configuration := define("postgres")) as client:
        define("postgres", INSERT.replace("VALUES", "VALUS"))
        (warning,) = (await client.reload(configuration.node.client)).warnings
        assert "effects.refund is unusable, so its commands wait: syntax error" in warning
        await submit(client, "second", "credit")
        define("postgres", INSERT.replace("INSERT", "INSRT"))
        with pytest.raises(ConfigurationError) as caught:
            await client.reload(configuration.node.client)
        assert "resources.ledger.effects.refund" in caught.value.tried[0]


@pytest.mark.parametrize("kind", ["postgres", "sqlite"])
async def test_commands_wait_while_their_table_is_missing_at_the_start_or_later(define, postgres, tmp_path, kind):
    def execute(sql):
        if kind == "postgres":
            postgres.query(sql)
        else:
            with closing(sqlite3.connect(tmp_path / "target", isolation_level=None)) as database:
                database.execute(sql)

    async with serving(define(kind, INSERT.replace("entries", "refunds"))) as client:
        for name in ("at-the-start", "after-a-drop"):
            await submit(client, name, "refund", Wait.COMMITTED)
            assert "refunds" in (await has_finding(client, "degraded")).message
            await submit(client, f"beside-{name}", "credit")
            execute("CREATE TABLE refunds (account text, cents int)")
            assert await succeeds(client, name)
            execute("DROP TABLE refunds")


def test_commands_run_once_the_stream_takes_their_subject(define, nats):
    configuration = define("nats", 'subject = "refunds.{account}"')

    async def scenario():
        async with serving(configuration) as client:
            await submit(client, "held", "refund", Wait.COMMITTED)
            await has_finding(client, "degraded")
            await asyncio.to_thread(nats.stream, "UPDATE", subjects=["credits.>", "refunds.>"])
            assert await succeeds(client, "held")

    asyncio.run(scenario())


async def test_commands_run_once_their_module_is_installed(define, tmp_path):
    async with serving(define("python", 'handler = "late_handlers:run"')) as client:
        await submit(client, "held", "refund", Wait.COMMITTED)
        await has_finding(client, "degraded")
        (tmp_path / "draft").write_text(HANDLERS)
        (tmp_path / "draft").rename(tmp_path / "late_handlers.py")
        assert await succeeds(client, "held")
