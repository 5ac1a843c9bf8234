"""A held cluster and its source: what it reads there, what it lists, and what happens at the release."""

import asyncio
import json
import re
import shlex
import shutil
import subprocess
import sys
import threading
from typing import Any

import pytest

from fencepost import Command, Wait
from fencepost.api.hold import PreviewRelease, ReleaseCluster, ReleasePreview
from fencepost.base.errors import Busy, OutcomeUnknown
from fencepost.server.drill import watching
from fencepost.sources.agreement import gate
from fencepost.sources.relay import Relay
from fencepost.sources.sqlite import SqliteTable

from ..cli.running import run
from ..processes import start_process_async
from ..waiting import eventually_async
from .steps import KEEP, LATER, back_up, cancel, cli, reaches, take
from .support import Shop, only_postgres, only_sqlite

pytestmark = pytest.mark.slow

KEEP_ROWS = "0s"
"""The nodes of this file keep rows only if they are given ``KEEP``."""


@pytest.fixture(autouse=True)
def short_watch(monkeypatch):
    monkeypatch.setattr(watching, "WATCH_S", 0)


async def hold(shop, backup=None):
    shutil.rmtree(shop.folder / "n1", ignore_errors=True)
    words = "snapshot", "restore", str(backup or shop.folder / "backup"), str(shop.folder / "n1")
    assert (await asyncio.to_thread(run, *words)).exit_code == 0


async def ok(shop, *words):
    result = await cli(shop, *words)
    assert result.exit_code == 0, result.output
    return result.stdout


async def preview(shop, *options):
    return json.loads(await ok(shop, "cluster", "release", "--dry-run", "-o", "json", *options))


def listed(body):
    return [each["id"] + "?" * each["in_doubt"] for each in body["commands"]]


async def back_up_waiting(shop, *names, **columns):
    """Save a backup in which these commands are due, and their resource is paused."""
    await ok(shop, "resource", "pause", columns.get("resource", "cards"))
    for name in names:
        await take(shop, name, json.dumps(name), **columns)
    await back_up(shop)


def add(shop, name, **columns):
    shop.insert(json.dumps(name), operation_id=name, **{"lane": "", **columns})


def tables(shop):
    names = "fencepost_source", "fencepost_outbox", "fencepost_kept", "fencepost_endings"
    return [shop.execute(f"SELECT * FROM {name}").fetchall() for name in names]


async def settles(shop):
    """Wait until a later row has run."""
    await take(shop, "last", '"last"')
    await reaches(shop, "last", "succeeded")


async def test_cancellations_of_every_kind_hold_after_the_release(shop):
    async with shop.node():
        await back_up_waiting(shop, "by-row", "by-id", "stays")
        await take(shop, "by-filter", '"by-filter"', lane="gone")
        await take(shop, "later", not_before=LATER)
        (shop.folder / "backup").unlink()
        await back_up(shop)
        await take(shop, "lost")
    await hold(shop)
    add(shop, "by-row", resource="", effect="cancel")
    for name in ("row-by-id", "row-stays"):
        add(shop, name)
    before = tables(shop)
    async with shop.node():
        await ok(shop, "resource", "resume", "cards")
        await shop.client.submit(Command("again", "cards", "charge", "", b'"again"'), wait=Wait.COMMITTED)
        body = await preview(shop)
        assert listed(body) == ["by-id", "stays", "by-filter", "again", "row-by-id", "row-stays"]
        [source] = body["sources"]
        assert (source["gone_further"], source["rows_taken"], source["in_use"], body["settled"]) == (True, 1, False, 1)
        await ok(shop, "command", "cancel", "by-id")
        await ok(shop, "command", "cancel", "row-by-id")
        await ok(shop, "command", "cancel", "--resource", "cards", "--lane", "gone", "--yes")
        body = await preview(shop, "--limit", "2")
        assert (listed(body), body["due"]) == (["stays", "again"], 3)
    async with shop.node():
        await shop.status(state="held")
        assert (tables(shop), shop.charged) == (before, [])
        await ok(shop, "cluster", "release")
        await settles(shop)
        assert sorted(shop.charged) == ["again", "last", "row-stays", "stays"]
        states = [str((await shop.client.get(name)).state) for name in ("by-id", "by-row", "row-by-id")]
        assert states == ["in-doubt", "in-doubt", "cancelled"]


async def test_row_that_was_cancelled_during_the_hold_is_deleted_and_its_lane_goes_on(shop):
    async with shop.node():
        await back_up_waiting(shop, "old")
    await hold(shop)
    for name in ("cancelled", "behind"):
        add(shop, name, lane="ada")
    async with shop.node():
        await ok(shop, "resource", "resume", "cards")
        await ok(shop, "command", "cancel", "cancelled")
        await ok(shop, "cluster", "release")
        await eventually_async(lambda: not tables(shop)[1], what="an empty table")
        await reaches(shop, "behind", "succeeded")
        assert "cancelled" not in shop.charged


async def test_no_command_starts_before_a_slow_source_has_given_its_cancellations(shop, monkeypatch):
    async with shop.node():
        await back_up_waiting(shop, "a", "b")
    await hold(shop)
    add(shop, "a", resource="", effect="cancel")
    reading, step = asyncio.Event(), Relay.step

    async def slow_step(relay):
        await eventually_async(reading.is_set, what="the test's word")
        return await step(relay)

    async def waits():
        return "yet to read the cancellations" in (await cli(shop, "status")).stdout

    monkeypatch.setattr(Relay, "step", slow_step)
    monkeypatch.setattr(gate, "FIRST_ANSWER_S", 0)
    async with shop.node():
        await ok(shop, "resource", "resume", "cards")
        await ok(shop, "cluster", "release")
        await eventually_async(waits, what="the report")
    async with shop.node():
        await eventually_async(waits, what="the report of the next leader")
        assert not shop.charged
        reading.set()
        await reaches(shop, "b", "succeeded")
        assert shop.charged == ["b"]


async def test_list_takes_account_of_kept_rows_and_endings(shop):
    async with shop.node(KEEP):
        await back_up_waiting(shop, "done", "cancelled")
        await cancel(shop, "cancelled")
        await ok(shop, "resource", "resume", "cards")
        await settles(shop)
        await ok(shop, "resource", "pause", "cards")
        await cancel(shop, "kept")  # It comes too early to have an effect.
        for name in ("kept", "kept-cancelled"):
            await take(shop, name, json.dumps(name))
    await hold(shop)
    shop.charged.clear()
    async with shop.node(KEEP):
        assert not listed(await preview(shop))
        await ok(shop, "resource", "resume", "cards")
        body = await preview(shop)
        assert (listed(body), body["settled"]) == (["kept", "kept-cancelled"], 3)
        assert "requested" in await ok(shop, "command", "cancel", "kept-cancelled")
        await ok(shop, "cluster", "release")
        await reaches(shop, "kept", "succeeded")
        await reaches(shop, "done", "succeeded")
        assert shop.charged == ["kept"]


@only_sqlite
async def test_naked_command_goes_in_doubt_only_at_the_release_even_if_it_came_due_during_the_hold(shop):
    def define(outbox):
        outbox.handlers("mail", guarantee="naked", allow_duplicates=True)
        outbox.effect("charge", resource="mail", payload=Any)(lambda context, payload: shop.charged.append(payload))

    async with shop.node(define=define) as node:
        await ok(shop, "resource", "pause", "mail")
        due_ns = node._started.server.clock.time_ns() + 3 * 10**9
        for name, not_before_ns in (("due", 0), ("soon", due_ns)):
            await shop.client.submit(Command(name, "mail", "charge", "", {}, not_before_ns), wait=Wait.COMMITTED)
        await back_up(shop)
    await hold(shop)
    async with shop.node(define=define):
        await ok(shop, "resource", "resume", "mail")
        await shop.client.submit(Command("again", "mail", "charge", "", b'"again"'), wait=Wait.COMMITTED)

        async def is_listed():
            return listed(await preview(shop)) == ["due?", "soon?", "again"]

        await eventually_async(is_listed, what="the list")
        await reaches(shop, "due", "committed")
        await ok(shop, "cluster", "release")
        for name, state in (("due", "in-doubt"), ("soon", "in-doubt"), ("again", "succeeded")):
            await reaches(shop, name, state)
        assert shop.charged == ["again"]


async def test_release_is_refused_while_the_old_cluster_works_but_not_for_other_users(shop, monkeypatch):
    monkeypatch.setattr(watching, "WATCH_S", 3 if shop.url else 0)
    (shop.folder / "copy").mkdir()
    copy = Shop(shop.folder / "copy", shop.url)
    await hold_beside(shop, copy)
    with copy.stack:
        async with copy.node(keys=shop.keys), shop.table() as lingering:
            async with shop.node():
                await shop.status(state="active")
                refused = await cli(copy, "cluster", "release", "--unchecked", "shop")
                assert (refused.exit_code, "another cluster is at work" in refused.stderr) == (6, True)
                assert (await preview(copy))["sources"][0]["in_use"]
                await settles(shop)
                await lingering.owner()
            await ok(copy, "cluster", "release")
            await copy.status(state="active")


async def hold_beside(shop, copy):
    async with shop.node():
        await take(shop, "first")
        await back_up(shop)
    await hold(copy, shop.folder / "backup")


@only_postgres
async def test_another_source_in_the_database_is_no_obstacle(shop, monkeypatch):
    monkeypatch.setattr(watching, "WATCH_S", 3)
    (shop.folder / "other").mkdir()
    shop.execute("CREATE SCHEMA other")
    other = Shop(shop.folder / "other", f"{shop.url}?options=-csearch_path%3Dother")
    await hold_beside(shop, shop)
    with other.stack:
        async with other.table() as table:
            await table.create()
        async with other.node(), shop.node():
            await other.status(state="active")
            await ok(shop, "cluster", "release")
    shop.execute("DROP SCHEMA other CASCADE")


@only_sqlite
async def test_dry_run_leaves_the_file_as_it_is_and_a_web_server_is_no_obstacle(shop):
    await hold_beside(shop, shop)
    shop.execute(f"VACUUM INTO '{(copy := shop.folder / 'copy.db')}'")
    before = copy.read_bytes()
    async with shop.node(keys=f'kind = "sqlite"\npath = "{copy}"\n'):
        assert (await preview(shop))["sources"][0]["gone_further"] is not None
        assert copy.read_bytes() == before
    serve = "import sqlite3, sys; d = sqlite3.connect(sys.argv[1]); d.execute('PRAGMA schema_version'); input('up')"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    server = await start_process_async([sys.executable, "-c", serve, shop.path], **pipes)
    await server.stdout.readexactly(2)
    try:
        async with shop.node():
            await ok(shop, "cluster", "release")
    finally:
        await server.communicate(b"\n")


@only_sqlite
@pytest.mark.parametrize("fails_after_release", [False, True])
async def test_source_that_cannot_be_read_has_a_printed_way_out(shop, fails_after_release, monkeypatch):
    async def fail(relay):
        raise OSError("gone")

    async def way_out():
        shown = await cli(shop, "check", "health") if fails_after_release else await cli(shop, "cluster", "release")
        return re.search(r"fencepost (cluster release --unchecked=shop)", shown.output)

    async with shop.node():
        await back_up_waiting(shop, "a")
    await hold(shop)
    monkeypatch.setattr(gate, "FIRST_ANSWER_S", 0)
    monkeypatch.setattr(Relay, "step", fail)
    async with shop.node(keys="" if fails_after_release else 'kind = "sqlite"\npath = "missing.db"\n'):
        await ok(shop, "resource", "resume", "cards")
        if fails_after_release:
            await ok(shop, "cluster", "release")
        command = (await eventually_async(way_out, what="the remedy"))[1]
        assert ((await cli(shop, "cluster", "release", "--unchecked", "shpo")).exit_code, shop.charged) == (7, [])
        await ok(shop, *command.split())
        await reaches(shop, "a", "succeeded")


@only_sqlite
async def test_incarnation_that_was_used_before_is_refused_with_a_remedy_that_works(shop):
    await hold_beside(shop, shop)
    async with shop.node():
        await ok(shop, "cluster", "release")
        await take(shop, "second")
    await hold(shop)
    async with shop.node():
        refused = await cli(shop, "cluster", "release")
    recovery = re.search(r"fencepost (cluster recover [^;]* --incarnation 3);", refused.stderr)[1]
    assert (await asyncio.to_thread(run, *shlex.split(recovery), "--yes")).exit_code == 0
    async with shop.node():
        await ok(shop, "cluster", "release")
        await settles(shop)


async def hold_with_slow_checks(shop, monkeypatch):
    """Restore a cluster whose checks of the source wait for the event that is returned."""
    may_answer, look = threading.Event(), SqliteTable.look

    async def slow_look(table):
        await eventually_async(may_answer.is_set)
        return await look(table)

    async with shop.node():
        await back_up(shop)
    await hold(shop)
    shop.insert(0, operation_id="row", lane="")
    monkeypatch.setattr(SqliteTable, "look", slow_look)
    return may_answer


@only_sqlite
@pytest.mark.parametrize("after_a_preview", [False, True])
async def test_two_releases_never_check_at_once(shop, monkeypatch, after_a_preview):
    may_answer = await hold_with_slow_checks(shop, monkeypatch)
    async with shop.node() as node:
        if after_a_preview:
            await shop.client.ask(PreviewRelease())
        calls = [asyncio.create_task(node.release_cluster(dry_run=True)) for _ in range(2)]
        await shop.client.status()
        may_answer.set()
        first, second = await asyncio.gather(*calls, return_exceptions=True)
        assert [each.id for each in first.commands] == ["row"]
        assert isinstance(second, Busy)
        assert "still checking the databases for another call" in str(second)
        assert (await node.release_cluster()).was_held


@only_sqlite
async def test_operator_waits_for_the_dry_run_of_the_status_page_but_not_beyond_the_timeout(shop, monkeypatch):
    may_answer = await hold_with_slow_checks(shop, monkeypatch)
    async with shop.node() as node:
        assert await shop.client.ask(PreviewRelease()) == ReleasePreview(held=True)
        with pytest.raises(OutcomeUnknown):
            await shop.client.ask(ReleaseCluster(timeout_s=0.05))
        dry_run = asyncio.create_task(shop.client.release_cluster(dry_run=True))
        await shop.client.status()
        may_answer.set()
        assert [each.id for each in (await dry_run).commands] == ["row"]
        assert ((await shop.client.ask(PreviewRelease())).dry_run, node.status.held) == (dry_run.result(), True)
        await node.release_cluster()
        assert await shop.client.ask(PreviewRelease()) == ReleasePreview(held=False)


@only_sqlite
async def test_node_that_closes_during_a_dry_run_has_not_failed(shop):
    async with shop.node():
        await back_up_waiting(shop, "old")
    await hold(shop)
    async with shop.node() as node:
        assert (await shop.client.call("cluster.preview_release", {}, leader=True))["dry_run"] is None
    assert node.status.failure == ""
