"""Reloads, secrets from files and the check at start, on a single node."""

import asyncio
import sqlite3
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from fencepost.api.findings import findings_of_all
from fencepost.base.errors import Busy, ConfigurationError
from fencepost.client.api import Client
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command
from fencepost.resources.common.secret_files import file_contents
from fencepost.server.config import reload
from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.server.config.extensions import Extensions
from fencepost.server.config.file import load
from fencepost.sources.sqlite import SCHEMA
from fencepost.testing.cluster.local import free_peer_addresses

from ..in_process import CALM_RAFT, start
from ..waiting import eventually_async

pytestmark = pytest.mark.slow

HANDLERS = """
import threading
calls, release = [], threading.Event()

def old(context, payload):
    calls.append(("old", context.operation_id))
    if payload == "slow":
        release.wait(30)
    return "old"

def new(context, payload):
    calls.append(("new", context.operation_id))
    return "new"
"""


def python(name: str, handler: str = "old", effect: str = "run", more: str = "") -> str:
    return (
        f'[resources.{name}]\nkind = "python"\nguarantee = "keyed"\n{more}\n'
        f'effects.{effect}.handler = "reloaded_handlers:{handler}"\n'
    )


class Alone:
    """A cluster of one, whose resources are in a shared file."""

    def __init__(self, folder: Path, peer: str) -> None:
        self.folder = folder
        self.address = client_address(peer)
        self.own = node_tables("alone", "n1", peer, self.address, {}, shared="shared.toml") + CALM_RAFT
        self.node = None
        self.client = Client([self.address])

    def write(self, definitions: str) -> None:
        (self.folder / "n1.toml").write_text(self.own)
        (self.folder / "shared.toml").write_text(definitions)

    async def start(self, definitions: str, *, lead: bool = True, overrides=(), extensions=None) -> None:
        self.write(definitions)
        self.node = await start(
            load(self.folder / "n1.toml", overrides=overrides), campaign=lead, extensions=extensions
        )

    async def reload(self, definitions: str, **options):
        self.write(definitions)
        return await self.client.reload(self.address, **options)

    async def run(self, name: str, resource: str, payload: bytes = b"1", effect: str = "run", wait=Wait.DONE):
        return (await self.client.submit(Command(name, resource, effect, "lane", payload), wait=wait)).value

    async def status(self):
        return await self.client.status(endpoint=self.address)

    @property
    def handlers(self):
        return sys.modules["reloaded_handlers"]


@pytest.fixture
async def alone(tmp_path, monkeypatch):
    (tmp_path / "reloaded_handlers.py").write_text(HANDLERS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(reload, "POLL_S", 0.01)
    with ExitStack() as reserved:
        it = Alone(tmp_path, free_peer_addresses(["n1"], reserved=reserved)["n1"])
        yield it
        sys.modules.pop("renamed_module", None)
        if handlers := sys.modules.pop("reloaded_handlers", None):
            handlers.release.set()
        await it.client.close()
        if it.node is not None:
            await it.node.close()


async def test_a_changed_resource_finishes_its_running_calls_while_other_resources_keep_working(alone, monkeypatch):
    monkeypatch.setattr(reload, "DRAIN_WAIT_S", 0)
    await alone.start(python("pay") + python("mail"))
    await alone.run("slow", "pay", b'"slow"', wait=Wait.COMMITTED)
    await eventually_async(lambda: alone.handlers.calls)
    mail, before = alone.node.resources["mail"], await alone.status()

    result = await alone.reload(python("pay", "new") + python("mail"))
    assert (result.changed, result.draining) == (["resources.pay"], ["resources.pay"])
    await alone.client.submit(Command("behind", "pay", "run", "other", b"1"), wait=Wait.COMMITTED)
    assert await alone.run("letter", "mail") == "old"
    during = await alone.status()
    assert during.resources["pay"].activation == "draining"
    assert all(check.ok for check in during.readiness.values())

    alone.handlers.release.set()
    assert (await alone.client.get("behind", wait=True)).state == "succeeded"
    assert alone.handlers.calls == [("old", "slow"), ("old", "letter"), ("new", "behind")]
    assert alone.node.resources["mail"] is mail
    assert during.term == before.term
    assert during.definitions_digest == result.definitions_digest != before.definitions_digest


@pytest.mark.parametrize("step", ['on_dead = "continue"', "max_attempts = 10"])
async def test_a_node_that_alone_keeps_an_earlier_default_is_reported(alone, step):
    def causes(*statuses):
        nodes = [replace(each, node_id=f"n{number}") for number, each in enumerate(statuses, 1)]
        return [each.cause for each in findings_of_all(nodes) if each.subject == "node"]

    await alone.start(python("pay"))
    plain = await alone.status()
    await alone.reload(python("pay", more=step))
    changed = await alone.status()
    assert causes(plain, plain, changed) == ["definitions"]
    of_the_previous_release = replace(plain, configuration=replace(plain.configuration, giving_up=""))
    assert causes(changed, changed, of_the_previous_release) == causes(plain, plain, plain) == []


async def test_status_names_a_shared_file_that_was_emptied(alone):
    await alone.start(python("pay"))
    assert (await alone.status()).configuration.problems == []
    await alone.reload("")
    assert "shared.toml defines nothing" in (await alone.status()).configuration.problems[0]


async def test_commands_wait_for_their_resource_to_be_added_again(alone):
    await alone.start(python("pay", more='before_activation = ["true"]'))
    assert (await alone.reload(python("mail"), dry_run=True)).removed == ["resources.pay"]
    assert await alone.run("first", "pay") == "old"
    await alone.client.call("resource.pause", {"name": "pay"})
    await alone.run("second", "pay", wait=Wait.COMMITTED)

    result = await alone.reload(python("mail"))
    assert (result.added, result.removed) == (["resources.mail"], ["resources.pay"])
    assert await alone.run("letter", "mail") == "old"
    await alone.client.call("resource.resume", {"name": "pay"})
    assert (await alone.status()).undefined == {"pay": 1}

    await alone.reload(python("pay", "new"))
    assert await alone.run("second", "pay") == "new"


async def test_retry_after_a_reload_waits_for_a_timed_out_handler_that_still_runs(alone):
    slow = 'timeout = "50ms"\nbackoff_max = "100ms"\n'
    await alone.start(python("pay", more=slow))
    await alone.run("slow", "pay", b'"slow"', wait=Wait.COMMITTED)
    await eventually_async(lambda: alone.handlers.calls)
    await alone.reload(python("pay", "new", more=slow))
    (operation,) = alone.node.machine.pending["pay"].values()
    attempt = operation.attempt
    await eventually_async(lambda: operation.attempt > attempt + 1 or operation.state == "succeeded")
    alone.handlers.release.set()
    assert await alone.run("slow", "pay", b'"slow"') == "old"
    assert alone.handlers.calls == [("old", "slow")]


@pytest.mark.parametrize(
    ("broken", "says"),
    [
        ("[resources.x\n", "shared.toml: not TOML"),
        (python("x", more="concurency = 2"), "shared.toml:10: resources.x.concurency: unknown key"),
        (python("x", "missing"), "reloaded_handlers has no function missing"),
        ("[raft]\n", "shared.toml:7: raft: a file of definitions may only have"),
        ('[sources.s]\nkind = "postgres"\nurl_file = "nowhere"\n', "nowhere: No such file"),
    ],
)
async def test_an_invalid_file_changes_nothing_and_says_why(alone, broken, says):
    await alone.start(python("pay"))
    with pytest.raises(ConfigurationError, match="nothing was changed") as caught:
        await alone.reload(python("pay", "new") + "\n" + broken)
    assert says in "\n".join(caught.value.tried)
    assert says in (await alone.status()).configuration.reload_error
    assert await alone.run("order", "pay") == "old"
    await alone.reload(python("pay"))
    assert (await alone.status()).configuration.reload_error == ""


async def test_settings_that_need_a_restart_are_named_and_flags_stay_in_force(alone):
    await alone.start(python("pay"), overrides=["raft.heartbeat=30ms"])
    alone.own = alone.own.replace('"30s"', '"20s"').replace('"20ms"', '"10ms"')
    for _ in range(2):
        assert (await alone.reload(python("pay", "new"))).needs_restart == ["raft.election_timeout"]
    status = await alone.status()
    assert status.configuration.needs_restart == ["raft.election_timeout"]
    assert status.timing.election_timeout_ns == 30 * 10**9
    assert await alone.run("order", "pay") == "new"

    alone.own = alone.own.replace('id = "n1"', 'id = "n2"')
    with pytest.raises(ConfigurationError) as caught:
        await alone.reload(python("pay"))
    assert "the file is for node n2" in caught.value.tried[0]


async def test_a_new_source_starts_and_relays_rows_of_an_effect_that_is_added_later(alone):
    with closing(sqlite3.connect(alone.folder / "shop.db", isolation_level=None)) as shop:
        shop.executescript(SCHEMA)
        insert = "INSERT INTO fencepost_outbox(operation_id, resource, effect, payload) VALUES (?, 'pay', ?, '1')"
        shop.executemany(insert, [("order", "run"), ("refund", "undo")])
    source = '[sources.shop]\nkind = "sqlite"\npath = "shop.db"\n'
    await alone.start(python("pay"))
    assert (await alone.reload(python("pay") + source)).added == ["sources.shop"]
    await eventually_async(lambda: alone.handlers.calls == [("old", "order")])
    await alone.reload(python("pay", "new", "undo") + source)
    await eventually_async(lambda: alone.handlers.calls == [("old", "order"), ("new", "refund")])
    await alone.reload(python("pay"))
    assert (await alone.status()).sources == {}


async def test_a_changed_secret_file_is_used_and_an_empty_one_is_not(alone):
    async def echo_the_token(reader, writer):
        with closing(writer):
            head = (await reader.readuntil(b"\r\n\r\n1")).decode().lower()
            seen.append([line for line in head.splitlines() if line.startswith(("authorization", "x-key"))])
            writer.write(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}")

    seen, token = [], alone.folder / "token"
    async with await asyncio.start_server(echo_the_token, "127.0.0.1", 0) as server:
        (alone.folder / "url").write_text(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}\n")
        (alone.folder / "key").write_text("k1")
        token.write_text("Bearer one\r\n", encoding="utf-8-sig")
        await alone.start(
            '[resources.api]\nkind = "http"\nguarantee = "keyed"\nurl_file = "url"\nauthorization_file = "token"\n'
            'headers_file = { X-Key = "key" }\neffects.run.path = "/charges"\n'
        )
        await alone.run("1", "api")
        token.write_text("")
        await eventually_async(lambda: alone.node.reloader.status().problems)
        assert "token is empty; the previous secret is still in use" in (await alone.status()).configuration.problems[0]
        await alone.run("2", "api")
        adapter = alone.node.resources["api"]
        token.write_text("Bearer two")
        await eventually_async(lambda: alone.node.resources["api"] is not adapter)
        await alone.run("3", "api")
    assert [sorted(each) for each in seen] == [
        [f"authorization: bearer {n}", "x-key: k1"] for n in ("one", "one", "two")
    ]
    assert (await alone.status()).configuration.problems == []


async def test_a_secret_file_is_not_used_while_it_is_being_written(alone, monkeypatch):
    def read_while_writing(settings):
        """The writer adds a character just before each look at the file."""
        token.write_text(token.read_text() + next(unwritten, ""))
        return file_contents(settings)

    token, unwritten, applied = alone.folder / "token", iter("w-token"), []
    token.write_text("old")
    await alone.start(
        '[resources.api]\nkind = "http"\nguarantee = "keyed"\n'
        'url = "http://127.0.0.1:1"\nauthorization_file = "token"\n'
        'effects.run.path = "/charges"\n',
        lead=False,
        extensions=Extensions(reconfigured=lambda before, after: applied.append(token.read_text())),
    )
    async with alone.node.reloader._lock:  # No look at the file is in progress.
        token.write_text("ne")
        monkeypatch.setattr(reload, "file_contents", read_while_writing)
    await eventually_async(lambda: applied)
    assert applied == ["new-token"]


@pytest.mark.parametrize("required", [True, False])
async def test_broken_handler_is_reported_before_node_leads(alone, monkeypatch, required):
    monkeypatch.setattr(reload, "RECHECK_S", 0.01)
    (alone.folder / "reloaded_handlers.py").write_text("import renamed_module\n" + HANDLERS)
    with capture_logs() as logs:
        await alone.start(python("pay", more=f"required = {str(required).lower()}"), lead=False)
    status = await alone.status()
    assert "renamed_module" in status.configuration.problems[0]
    assert ("definitions" in status.readiness) is required
    assert [each["event"] for each in logs if each["log_level"] == "error"] == ["definition_unusable"]

    (alone.folder / "renamed_module.py").touch()
    await eventually_async(lambda: not alone.node.reloader.status().problems)
    assert "definitions" not in (await alone.status()).readiness


async def test_the_rate_of_the_file_holds_and_follows_a_reload(alone):
    await alone.start(python("pay", more='rate = "1/h"'))
    await alone.run("first", "pay", wait=Wait.COMMITTED)

    async def waits_for_an_hour():
        command = await alone.client.get("first")
        return (command.earliest_try_ns or 0) - command.submitted_ns > 3000 * 10**9

    await eventually_async(waits_for_an_hour, within_s=20, what="the command waits for the rate limit")
    await alone.reload(python("pay", more='rate = "100/s"'))
    await eventually_async(lambda: alone.handlers.calls == [("old", "first")])


async def test_a_limit_on_unfinished_commands_follows_a_reload(alone):
    await alone.start(python("pay", more="max_pending = 1"))
    await alone.client.pause("pay")
    await alone.run("first", "pay", wait=Wait.COMMITTED)
    with pytest.raises(Busy, match="max_pending"):
        await alone.client.submit(Command("second", "pay", "run", "", b"1"), timeout_s=1)
    await alone.reload(python("pay", more="max_pending = 2"))
    await alone.run("second", "pay", wait=Wait.COMMITTED)
    assert (await alone.status()).resources["pay"].backlog.max_commands == 2


async def test_refused_dry_run_leaves_no_error_in_the_status(alone):
    await alone.start(python("pay"), lead=False)
    with pytest.raises(ConfigurationError):
        await alone.reload(python("pay", "missing"), dry_run=True)
    assert (await alone.status()).configuration.reload_error == ""


async def test_reload_that_repairs_one_resource_clears_only_its_problems(alone):
    other = python("payout", "missing", more="required = false")
    await alone.start(python("pay", "missing") + other, lead=False)
    status = await alone.status()
    assert (len(status.configuration.problems), status.readiness["definitions"].ok) == (2, False)
    await alone.reload(python("pay") + other)
    status = await alone.status()
    assert [line.split(".")[1].split(":")[0] for line in status.configuration.problems] == ["payout"]
    assert "definitions" not in status.readiness


async def test_secret_file_that_a_reload_adds_is_watched_and_its_problem_ends_when_it_is_restored(alone):
    token = alone.folder / "token"
    token.write_text("one")
    await alone.start(python("pay"), lead=False)
    await alone.reload(
        '[resources.api]\nkind = "http"\nguarantee = "keyed"\n'
        'url = "http://127.0.0.1:1"\nauthorization_file = "token"\n'
        'effects.run.path = "/charges"\n'
    )
    token.write_text("")
    await eventually_async(lambda: alone.node.reloader.status().problems)
    token.write_text("one")
    await eventually_async(lambda: not alone.node.reloader.status().problems)


async def test_reload_refuses_a_follow_up_for_a_resource_that_is_not_defined(alone):
    await alone.start(python("pay"), lead=False)
    with pytest.raises(ConfigurationError) as caught:
        await alone.reload(python("pay", more='effects.run.on_end = { resource = "mial", effect = "run" }'))
    assert "mial" in caught.value.tried[0]
