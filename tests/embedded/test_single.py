"""``Node.single`` and ``outbox.source``."""

import asyncio
import shutil
import sqlite3
import threading
from contextlib import ExitStack, closing, suppress

import pytest
from structlog.testing import capture_logs

from fencepost import Client, ConfigurationError, EffectContext, Node, Outbox, StorageError
from fencepost.base.errors import DirectoryEmpty
from fencepost.embedded import single as single_module
from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.sources.settings import PostgresSource
from fencepost.storage.directory.identity import take_lock
from fencepost.storage.disk import RealDisk
from fencepost.testing.cluster.local import free_peer_addresses

from ..cli.running import run
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..waiting import eventually, eventually_async


@pytest.fixture
def addresses():
    with ExitStack() as stack:
        yield list(free_peer_addresses(["a", "b"], reserved=stack).values())


class Shop:
    """An application, as one of its processes has it."""

    def __init__(self, folder, address, url="", **options):
        self.folder, self.address, self.calls = folder, address, []
        self.outbox = Outbox(**options)
        self.outbox.source("app", url=url or f"sqlite+aiosqlite:///{folder}/shop.db")
        self.outbox.handlers("payments", guarantee="keyed")

        @self.outbox.effect(resource="payments")
        async def charge(context: EffectContext, order: int) -> None:
            self.calls.append((order, asyncio.get_running_loop()))

        self.charge = charge

    def single(self, data="data"):
        return Node.single(self.folder / data, outbox=self.outbox, address=self.address, create_tables=True)

    def order(self, number):
        with closing(sqlite3.connect(self.folder / "shop.db", timeout=10)) as database, database:
            database.execute("BEGIN IMMEDIATE")
            self.charge.enqueue(database, number)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"handlers_on": "own"}])
async def test_handlers_run_on_the_applications_loop_by_default(tmp_path, addresses, options):
    shop = Shop(tmp_path, addresses[0], **options)
    async with shop.single():
        shop.order(1)
        [(_, loop)] = await eventually_async(lambda: shop.calls)
    assert (loop is asyncio.get_running_loop()) == (not options)


@pytest.mark.slow
async def test_node_commits_while_the_applications_loop_is_blocked(tmp_path, addresses):
    shop = Shop(tmp_path, addresses[0])
    async with shop.single() as single:
        await (await shop.outbox.submit(shop.charge, 1)).result()
        before = single.node.status.commit_index
        shop.order(2)
        eventually(lambda: single.node.status.commit_index > before, within_s=30, what="the row in the log")


@pytest.mark.slow
async def test_health_names_an_async_handler_that_outlasts_its_timeout(tmp_path, addresses, monkeypatch):
    monkeypatch.setattr("fencepost.resources.python.live_calls.OVERDUE_S", 0.05)
    shop, go = Shop(tmp_path, addresses[0]), asyncio.Event()

    @shop.outbox.effect(resource="payments", timeout_s=0.05)
    async def stubborn(context: EffectContext, _: None) -> None:
        while not go.is_set():
            with suppress(asyncio.CancelledError):
                await go.wait()

    async def unwell():
        return [each for each in (await shop.outbox.health()).values() if each.state != "ok"]

    async with shop.single():
        try:
            handle = await shop.outbox.submit(stubborn, None, id="stuck")
            [health] = await eventually_async(unwell)
        finally:
            go.set()
        assert (health.state, "'stuck' still runs" in health.last_error) == ("degraded", True)
        await handle.result()


@pytest.mark.slow
async def test_process_that_stands_by_can_enqueue_before_the_other_has_created_the_tables(tmp_path, addresses):
    shop = Shop(tmp_path, addresses[0])
    (tmp_path / "data").mkdir()
    starting = take_lock(RealDisk(), tmp_path / "data")
    async with shop.single() as single:
        try:
            assert single.node is None
            shop.order(1)
        finally:
            starting.release()
        await eventually_async(lambda: shop.calls)


@pytest.mark.slow
async def test_second_process_stands_by_and_takes_over_the_same_cluster(tmp_path, addresses):
    first, second = Shop(tmp_path, addresses[0]), Shop(tmp_path, addresses[0])
    with first.single() as running:
        first.order(1)
        await eventually_async(lambda: first.calls)
        async with second.single() as standing_by:
            assert (running.node is None, standing_by.node is None) == (False, True)
            running.stop()
            first.order(2)
            await eventually_async(lambda: second.calls)
    assert [[order for order, _ in shop.calls] for shop in (first, second)] == [[1], [2]]
    eventually(lambda: "fencepost-node" not in str(threading.enumerate()), within_s=30, what="the threads' end")


@pytest.mark.slow
async def test_failed_node_is_reported_and_unlocks_its_directory(tmp_path, addresses, monkeypatch):
    monkeypatch.setattr(single_module, "AFTER_FAILURE_S", 600)
    with capture_logs() as logs, pytest.raises(StorageError, match="broken"):  # noqa: PT012 - leaving raises
        async with Shop(tmp_path, addresses[0]).single() as failing:
            fail = failing.node._started.server.loop.fail
            failing.node._owner_loop._loop.call_soon_threadsafe(fail, StorageError("broken"))
            await eventually_async(lambda: failing.error)
            async with Shop(tmp_path, addresses[0]).single() as other:
                assert (failing.node is None, other.node is None) == (True, False)
    assert {"event": "node failed", "error": "broken"}.items() <= [e for e in logs if e["log_level"] == "error"][
        -1
    ].items()


@pytest.mark.slow
async def test_two_applications_cannot_share_an_address(tmp_path, addresses):
    (tmp_path / "other").mkdir()
    async with Shop(tmp_path, addresses[0]).single():
        with pytest.raises(ConfigurationError) as raised:
            Shop(tmp_path / "other", addresses[0]).single().start()
        assert "an address of its own" in raised.value.__notes__[0]
        with Shop(tmp_path / "other", addresses[1]).single() as other:
            assert other.node is not None


@pytest.mark.slow
async def test_new_directory_is_refused_for_the_database_of_an_old_one(tmp_path, addresses):
    shop = Shop(tmp_path, addresses[0])
    async with shop.single():
        shop.order(1)
        await eventually_async(lambda: shop.calls)
    with pytest.raises(ConfigurationError, match="source 'app' belongs to cluster 'c-"):
        await shop.single("empty").__aenter__()
    assert not (tmp_path / "empty" / "identity").exists()


@pytest.mark.slow
@pytest.mark.parametrize("stands_by", [False, True])
async def test_lost_directory_is_not_replaced_by_an_empty_one(tmp_path, addresses, monkeypatch, stands_by):
    monkeypatch.setattr(single_module, "AFTER_FAILURE_S", 0.01)
    first, second = Shop(tmp_path, addresses[0]), Shop(tmp_path, addresses[0])
    with ExitStack() as stack:
        stack.callback((single := first.single().start()).stop)
        if stands_by:
            stack.callback((single := second.single().start()).stop)
        (tmp_path / "data").rename(tmp_path / "moved")
        if not stands_by:
            fail = single.node._started.server.loop.fail
            single.node._owner_loop._loop.call_soon_threadsafe(fail, StorageError("deleted"))
        await eventually_async(lambda: isinstance(single.error, DirectoryEmpty) or (tmp_path / "data").exists())
        assert not (tmp_path / "data").exists()
        (tmp_path / "moved").rename(tmp_path / "data")
        first.order(1)
        await eventually_async(lambda: first.calls + second.calls and single.error is None)


@pytest.mark.slow
def test_older_copy_of_the_directory_is_refused_until_it_is_recovered(tmp_path, addresses):
    shop = Shop(tmp_path, addresses[0])

    def execute(number, data):
        with shop.single(data):
            if data == "copy":
                assert run("cluster", "release", "--endpoints", client_address(addresses[0])).exit_code == 0
            shop.order(number)
            eventually(lambda: len(shop.calls) == number, within_s=30, what="the call")
            with closing(sqlite3.connect(tmp_path / "shop.db", timeout=10)) as database:
                rows = "SELECT * FROM fencepost_outbox"  # The copy would take a row that is left, and execute it again.
                eventually(lambda: not database.execute(rows).fetchall(), within_s=30, what="the row's deletion")

    execute(1, "data")
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    execute(2, "data")
    for _ in range(2):  # A refused start must not raise the term.
        with pytest.raises(ConfigurationError, match="a newer copy") as raised, shop.single("copy"):
            pass
    assert run(*raised.value.next_step.partition("  fencepost ")[2].split(), "--yes").exit_code == 0
    execute(3, "copy")


@pytest.mark.slow
def test_right_directory_starts_after_an_older_copy_has_only_claimed_the_table(tmp_path, addresses):
    shop = Shop(tmp_path, addresses[0])
    with closing(sqlite3.connect(tmp_path / "shop.db", timeout=10, isolation_level=None)) as database:
        for number in (1, 2):
            with shop.single():
                shop.order(number)
                eventually(
                    lambda: not database.execute("SELECT 1 FROM fencepost_outbox").fetchall(),
                    within_s=30,
                    what="no row",
                )
            database.execute("UPDATE fencepost_source SET term = term + 3")


@pytest.mark.slow
def test_process_that_could_never_take_over_fails_on_entering(tmp_path, addresses, monkeypatch):
    monkeypatch.delenv("SHOP_URL", raising=False)
    release = Shop(tmp_path, addresses[0])
    release.outbox.source("new", url_env="SHOP_URL")
    with Shop(tmp_path, addresses[0]).single(), pytest.raises(ConfigurationError, match="SHOP_URL is not set"):
        release.single().start().stop()


@pytest.mark.slow
async def test_reload_of_the_nodes_file_keeps_the_outboxs_source(tmp_path, addresses):
    client = client_address(addresses[0])
    (tmp_path / "n1.toml").write_text(node_tables("c", "n1", addresses[0], client, {}))
    async with Node(tmp_path / "n1.toml", outbox=Shop(tmp_path, "").outbox), Client([client]) as admin:
        assert (await admin.reload(client)).removed == []
        assert (await admin.status()).sources["app"].kind == "sqlite"


@pytest.mark.endure
@pytest.mark.servers
async def test_postgres_source_is_relayed_and_refuses_another_directory(tmp_path, addresses, postgres):  # noqa: F811
    shop = Shop(tmp_path, addresses[0], url="postgresql+asyncpg://" + postgres.url.partition("://")[2])
    async with shop.single():
        postgres.query("INSERT INTO fencepost_outbox(resource, effect, payload) VALUES ('payments', 'charge', '7')")
        await eventually_async(lambda: shop.calls)
    with pytest.raises(ConfigurationError, match="belongs to cluster"):
        await shop.single("empty").__aenter__()


@pytest.mark.slow
async def test_definitions_after_the_start_are_taken_in_and_leave_other_resources_running(tmp_path, addresses):
    shop, begun, go = Shop(tmp_path, addresses[0]), asyncio.Event(), asyncio.Event()
    outbox = shop.outbox
    async with shop.single():

        @outbox.effect(resource="payments")
        async def refund(context: EffectContext, order: int) -> int:
            begun.set()
            await go.wait()
            return context.attempt

        refunding = await outbox.submit(refund, 1)
        await eventually_async(begun.is_set)
        outbox.source("news", path=tmp_path / "news.db")
        outbox.handlers("mail", guarantee="keyed")
        send = outbox.effect("send", resource="mail", payload=int)(lambda context, number: number + 1)
        assert await (await outbox.submit(send, 1)).result() == 2
        with closing(sqlite3.connect(tmp_path / "news.db", timeout=10)) as database, database:
            shop.charge.enqueue(database, 7)
        await eventually_async(lambda: shop.calls, within_s=20)
        go.set()
        assert await refunding.result() == 1


@pytest.mark.slow
async def test_unusable_definition_after_the_start_is_reported_and_the_node_goes_on(tmp_path, addresses):
    shop = Shop(tmp_path, addresses[0])
    async with shop.single(), Client([client_address(addresses[0])]) as client:
        shop.outbox.source("news", url_env="AN_UNSET_URL")
        await (await shop.outbox.submit(shop.charge, 1)).result()
        assert "AN_UNSET_URL" in str((await client.status()).configuration)


def resolved(url):
    outbox = Outbox()
    outbox.source("app", url_env="URL", poll_s=2)
    return outbox._source_settings()["app"].resolved({"URL": url})


@pytest.mark.parametrize(
    ("url", "path"),
    [
        ("sqlite:///a.db", "a.db"),
        ("sqlite+aiosqlite:///data/a%20b.db?timeout=5", "data/a b.db"),
        ("spatialite:///a.db", "a.db"),
        ("sqlite://./a.db", "a.db"),
        ("sqlite:////srv/a.db", "/srv/a.db"),
        ("sqlite+pysqlite:///file:a.db?uri=true", "a.db"),
    ],
)
def test_url_of_sqlite_names_the_applications_file(tmp_path, monkeypatch, url, path):
    monkeypatch.chdir(tmp_path)
    assert (resolved(url).path, resolved(url).poll_ns) == (tmp_path / path, 2 * 10**9)


@pytest.mark.parametrize("scheme", ["postgres", "postgresql+asyncpg", "postgresql+psycopg"])
def test_url_of_postgres(scheme):
    source = resolved(url := f"{scheme}://shop:hunter2@db/shop")
    assert type(source) is PostgresSource
    assert url in source.connector({"URL": url}).args


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("", "URL is not set"),
        ("sqlite://", "no file"),
        ("sqlite:///:memory:", "no file"),
        ("mysql://a:hunter2@b", "begin"),
    ],
)
def test_unusable_url_is_named_and_not_quoted(url, message):
    with pytest.raises(ConfigurationError, match=f"source 'app'.*{message}") as raised:
        resolved(url).connector({"URL": url})
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "exactly one"),
        ({"path": "a", "url_env": "A"}, "exactly one"),
        ({"url_env": "postgres://a:hunter2@b"}, "not the name"),
        ({"url": "mysql://a:hunter2@b"}, "must begin"),
        ({"path": "a", "notify": False}, "notify"),
    ],
)
def test_source_is_checked_where_it_is_declared(arguments, message):
    with pytest.raises(ConfigurationError, match=message) as raised:
        Outbox().source("app", **arguments)
    assert "hunter2" not in str(raised.value)
