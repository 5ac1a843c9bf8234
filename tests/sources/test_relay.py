"""The relay, on an embedded node."""

import asyncio
import sys
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

import fencepost
from fencepost import enqueue
from fencepost.api.commands import CancelCommand
from fencepost.api.sources import FindRows
from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.state import state
from fencepost.outbox.state.codec import PAYLOAD_BYTES_MAX, Command, encode
from fencepost.sources import window
from fencepost.sources.sqlite import SqliteTable
from fencepost.sources.submitter import BatchSubmitter, Submission
from fencepost.sources.table import Row, TableChanged

from ..cli.running import run
from ..processes import run_process
from ..project.documents import blocks
from ..project.tree import ROOT
from ..servers.postgres import pgbouncer
from ..waiting import eventually_async
from .support import BOOKS, Shop, only_postgres, only_sqlite

pytestmark = pytest.mark.slow


async def test_bad_row_blocks_only_its_lane_until_repaired(shop):
    cases = [
        ("COMMAND_INVALID", {"payload": '{"a": 1, "a": 2}'}),
        ("COMMAND_INVALID", {"payload": "[1e999]"}),
        ("COMMAND_INVALID", {"payload": r'"\ud800"'}),
        ("COMMAND_INVALID", {"payload": f'"{"x" * PAYLOAD_BYTES_MAX}"'}),
        ("COMMAND_INVALID", {"operation_id": "a\nb"}),
        ("NOT_FOUND", {"effect": "chrage"}),
        ("OPERATION_ID_REUSED", {"operation_id": "by-client"}),
        ("OPERATION_ID_REUSED", {"operation_id": "by-row"}),
    ]
    async with shop.node():
        await shop.client.submit(Command("by-client", "cards", "charge", "a", b"-2"))
        shop.execute("BEGIN")
        shop.insert(-1, operation_id="by-row")
        for lane, (_, columns) in enumerate(cases):
            shop.insert(**{"payload": 0, **columns}, lane=str(lane))
            shop.insert(100 + lane, lane=str(lane), operation_id=f"behind-{lane}")
        shop.insert(0)
        shop.execute("COMMIT")
        await shop.status(state="active", backlog=16, refused=8, relayed=2)
        assert shop.errors() == [each for code, _ in cases for each in (code, None)]
        await eventually_async(lambda: shop.charged == [-2, -1, 0])
        shown = (await asyncio.to_thread(run, "status", "--endpoints", shop.endpoint)).stdout
        assert "source shop: active, backlog 16" in shown
        assert "chrage" in shown
        assert "source shop: degraded since" in shown
        for operation_id, why in (("behind-6", "behind row 14 ('by-client')"), ("a-typo", "no command 'a-typo'")):
            said = await asyncio.to_thread(run, "command", "show", operation_id, "--endpoints", shop.endpoint)
            assert (said.exit_code, why in said.stderr, "searched" in said.stderr) == (7, True, False), said.stderr
        [row] = (await shop.client.ask(FindRows("by-client"))).rows
        assert (row.source, row.id) == ("shop", 14)
        assert row.explanation.startswith('it was refused: "OPERATION_ID_REUSED')
        shop.execute(
            """UPDATE fencepost_outbox SET error = NULL, effect = 'charge', operation_id = id,
            payload = lane WHERE error IS NOT NULL"""
        )
        await eventually_async(lambda: len(shop.charged) == 19)
        assert all(shop.charged.index(lane, 3) < shop.charged.index(100 + lane) for lane in range(8))
        assert (await shop.status(backlog=0, refused=0, oldest_s=0))["health"]["state"] == "ok"


async def test_bad_rows_without_lane_block_nothing(shop):
    shop.fill(11, lane="", resource="crads")
    shop.insert(0, lane="", effect="chrage")
    shop.insert(0, lane="".join(map(str, range(3000))))
    shop.insert(1, lane="")
    async with shop.node():
        assert len((await shop.status(backlog=13, refused=13))["refused_rows"]) == 10
        await eventually_async(lambda: shop.charged == [1])
        shop.execute("UPDATE fencepost_outbox SET effect = 'charge', error = NULL WHERE id = 12")
        await eventually_async(lambda: shop.charged == [1, 0])


@only_sqlite
async def test_text_that_is_not_json_or_utf_8_fails_only_its_row(shop):
    shop.fill(4, lane="")
    for row, change in enumerate(["payload = 'hello'", "payload = x'ff'", "lane = CAST(x'ff00' AS TEXT)"], 1):
        shop.execute(f"UPDATE fencepost_outbox SET {change} WHERE id = {row}")
    async with shop.node():
        await shop.status(backlog=3, refused=3, relayed=1)


async def test_values_are_exact_and_a_repeated_row_is_replayed(shop):
    canonical = r'{"a":98765432109876543.21,"b":[123456789012345678901234567890,1e+300,"é\u0000"]}'
    text = r'{"b": [123456789012345678901234567890, 1e300, "\u00e9\u0000"], "a": 98765432109876543.210}'
    async with shop.node():
        for payload in (text, canonical):
            shop.insert(payload, operation_id="once")
            await eventually_async(lambda: not shop.errors())
        assert (await shop.client.call("command.get", {"id": "once"}))["payload"] == canonical
        shop.insert(1)
        await eventually_async(lambda: 1 in shop.charged)
    assert len(shop.charged) == 2


@only_sqlite
@pytest.mark.parametrize("busy", [True, False], ids=["busy", "draining"])
async def test_order_survives_a_refusal_and_a_partly_committed_batch(shop, monkeypatch, busy):
    submit, outcomes = BatchSubmitter.submit, []

    async def interrupted(self, batch, more):
        with monkeypatch.context() as patch:
            if len(outcomes) == 1 and busy:
                patch.setattr(
                    self._service.admission, "admit", lambda keys, *_, **__: dict.fromkeys(range(len(keys)), "")
                )
            elif len(outcomes) == 1:
                patch.setattr(self._handler.frames, "draining", True)
            outcomes.append(await submit(self, batch if outcomes else batch[:2], more))
        if len(outcomes) == 1:
            shop.insert(6)
            return None
        return outcomes[-1]

    monkeypatch.setattr(BatchSubmitter, "submit", interrupted)
    shop.fill(5)
    async with shop.node():
        await eventually_async(lambda: 6 in shop.charged)
    assert [row.id for row in outcomes[1].committed] == [1, 2] if busy else outcomes[1] is None
    assert shop.charged == [1, 2, 3, 4, 5, 6]


@only_sqlite
async def test_relay_that_lost_its_right_to_act_submits_nothing_although_its_node_leads(shop):
    command = Command("late", "cards", "charge", "a", b"1")
    batch = [(Row(1, 0, "late", "cards", "charge", "a", "1"), Submission(command, encode(command)))]
    async with shop.node() as node:
        await shop.status(state="active")
        submitter = BatchSubmitter(node._started.server.service, lambda: 0, lambda: False)
        assert await node._owner_loop.run(submitter.submit(batch, False)) is None
        assert not (await shop.client.submit(command)).replayed


@only_sqlite
@pytest.mark.parametrize("step", ["state", "wait", "survey"])
@pytest.mark.parametrize("error", [None, OSError(), TableChanged()])
async def test_relay_ends_with_its_node_although_a_driver_loses_the_cancellation(shop, monkeypatch, step, error):
    real, close, waiting, closed = getattr(SqliteTable, step), SqliteTable.close, [], []

    async def deaf(table, *arguments):
        if not waiting:
            waiting.append(table)
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            if error:
                raise error
        return await real(table, *arguments)

    async def noted(table):
        await close(table)
        closed.append(table)

    monkeypatch.setattr(SqliteTable, "look", SqliteTable.state)  # The check at the start is not the relay.
    monkeypatch.setattr(SqliteTable, "close", noted)
    monkeypatch.setattr(SqliteTable, step, deaf)
    async with shop.node():
        await eventually_async(lambda: waiting)
    await eventually_async(lambda: waiting[0] in closed, within_s=10, what="the end of the relay")


@only_postgres
async def test_cancellation_during_a_rollback_is_not_lost(shop):
    async def fail(connection):
        async with connection.transaction():
            asyncio.current_task().cancel()  # It is raised at the next wait, which is the one for the rollback.
            raise TableChanged

    async with shop.table() as table:
        session = await table._connection.open()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(fail(table._connection))
        assert session.driver.is_closed()  # Otherwise its transaction might stay open.
        assert (await table.state()).owner is None


@pytest.mark.endure
async def test_two_relays_deliver_once_and_in_order(shop):
    async with shop.node(f"[sources.twin]\n{shop.keys}"):
        for number in range(50):
            shop.insert(number)
        await eventually_async(lambda: 49 in shop.charged and not shop.errors())
    assert shop.charged == list(range(50))


async def test_refused_rows_are_retried_once_their_effect_is_defined(shop):
    shop.execute("CREATE TABLE books(id text)")
    shop.insert("{}", resource="books", operation_id="early")
    async with shop.node():
        assert "fencepost node reload" in (await degraded(shop, refused=1))["remedy"]
    async with shop.node(BOOKS.format(keys=shop.keys)):
        await eventually_async(lambda: shop.execute("SELECT id FROM books").fetchall() == [("early",)])


async def degraded(shop, **counts):
    """The source's health, once it is degraded. The relay's thread may count a row before health has seen it."""

    async def look():
        health = (await shop.status(**counts))["health"]
        return health if health["state"] == "degraded" else None

    return await eventually_async(look)


@pytest.mark.endure
@pytest.mark.parametrize(("lane", "limit"), [("a", "LANE_COMMANDS_MAX"), ("", "RESOURCE_COMMANDS_MAX")])
async def test_the_backlog_of_a_stalled_resource_stays_in_the_source_table(shop, monkeypatch, lane, limit):
    monkeypatch.setattr(window, limit, 50)
    shop.fill(90, lane=lane, resource="books")
    shop.execute("UPDATE fencepost_outbox SET payload = '{}'")
    shop.insert(1)
    async with shop.node(BOOKS.format(keys=shop.keys)):
        await eventually_async(lambda: shop.charged)
        health = await degraded(shop, backlog=40, relayed=51)
        assert health["last_error"].startswith(f"due rows wait in the table, because {'lane' if lane else 'resource'}")
        shop.execute("CREATE TABLE books(id text)")
        await eventually_async(lambda: shop.execute("SELECT count(*) FROM books").fetchone() == (90,))
        assert (await shop.status(backlog=0))["health"]["state"] == "ok"


@only_sqlite
async def test_rows_for_a_resource_at_its_limit_of_unfinished_commands_wait_and_block_no_others(shop):
    shop.fill(30, lane="a", resource="books")
    shop.execute("UPDATE fencepost_outbox SET payload = '{}', operation_id = id")
    shop.insert(1)
    async with shop.node(BOOKS.format(keys=shop.keys + "\nmax_pending = 20")):
        await eventually_async(lambda: shop.charged)
        health = await degraded(shop, backlog=10, relayed=21, refused=0)
        assert "limit of 20 (max_pending)" in health["last_error"]
        shop.execute("CREATE TABLE books(id text)")
        await eventually_async(
            lambda: shop.execute("SELECT id FROM books").fetchall() == [(str(n),) for n in range(1, 31)]
        )


@pytest.mark.endure
async def test_scheduled_rows_beyond_the_limit_hold_up_only_their_lanes_and_run_when_due(shop):
    def book(operation_id, lane, not_before=None):
        shop.insert("{}", resource="books", operation_id=operation_id, lane=lane, not_before=not_before)

    def booked():
        return [each for (each,) in shop.execute("SELECT id FROM books").fetchall()]

    shop.execute("CREATE TABLE books(id text)")
    for number in range(6):
        book(f"reminder-{number}", str(number), "2099-01-01 00:00:00+00:00")
    book("same-batch", "4")
    book("due", "x")
    async with shop.node(BOOKS.format(keys=shop.keys + "\nmax_pending = 4")):
        await eventually_async(lambda: booked() == ["due"])
        book("later-batch", "5")
        book("soon", "y", (datetime.now(UTC) + timedelta(seconds=0.5)).isoformat())
        book("after-soon", "y")
        await eventually_async(lambda: len(booked()) >= 3)
        assert booked() == ["due", "soon", "after-soon"]
        status = await shop.status(backlog=4, scheduled=2, next_due_ns=4_070_908_800 * 10**9)
        assert status["health"]["state"] == "ok"
        assert "not due yet" in (await shop.client.ask(FindRows("reminder-5"))).rows[0].explanation
        shop.execute("DELETE FROM fencepost_outbox WHERE operation_id = 'reminder-4'")
        shop.execute("UPDATE fencepost_outbox SET not_before = NULL WHERE operation_id = 'reminder-5'")
        book("last-4", "4")
        book("last-5", "5")
        await eventually_async(lambda: len(booked()) == 8)
    assert [each for each in booked() if each in ("same-batch", "last-4")] == ["same-batch", "last-4"]
    assert [each for each in booked() if "5" in each or "later" in each] == ["reminder-5", "later-batch", "last-5"]


@only_sqlite
async def test_an_endless_backlog_of_due_rows_with_times_does_not_keep_out_a_skipped_row(shop, monkeypatch):
    monkeypatch.setattr("fencepost.sources.sqlite.SqliteTable.batch_rows", 1)
    shop.execute(
        """CREATE TRIGGER endless AFTER DELETE ON fencepost_outbox BEGIN
        INSERT INTO fencepost_outbox(resource, effect, payload, not_before) VALUES ('cards', 'charge', 0, '2020-01-01');
        END"""
    )
    async with shop.node():
        await shop.status(state="active")
        soon = (datetime.now(UTC) + timedelta(seconds=0.3)).isoformat()
        shop.execute("BEGIN")
        shop.insert(1, lane="", not_before=soon)
        shop.insert(2, lane="", not_before=soon)  # A pass takes only one batch of scheduled rows.
        shop.execute("COMMIT")
        await eventually_async(lambda: 2 in shop.charged, within_s=10)


@pytest.mark.endure
async def test_stuck_lanes_leave_room_for_the_other_rows_of_their_resource(shop, monkeypatch):
    monkeypatch.setattr(window, "LANE_COMMANDS_MAX", 50)
    monkeypatch.setattr(window, "RESOURCE_COMMANDS_MAX", 200)
    shop.execute("CREATE TABLE books(id text)")
    for lane in "abcdefg":
        shop.fill(100, lane=lane, resource="books")
    shop.execute("UPDATE fencepost_outbox SET payload = '{}', operation_id = id")
    shop.execute("UPDATE fencepost_outbox SET effect = 'stuck' WHERE id < 600 AND id % 100 = 1")
    stuck = '[resources.books.effects.stuck]\nsql = "INSERT INTO missing VALUES (1)"\n'
    async with shop.node(BOOKS.format(keys=shop.keys) + stuck):
        await eventually_async(
            lambda: shop.execute("SELECT id FROM books").fetchall() == [(str(n),) for n in range(601, 701)]
        )
        await shop.status(backlog=600 - 2 * 50 - 4 * window.LANE_COMMANDS_FIRST)


@only_sqlite
async def test_expired_id_is_refused_and_blocks_its_lane(shop, monkeypatch):
    initialise = state.OutboxState.__init__

    def with_forgotten_ids(self, *arguments, **options):
        initialise(self, *arguments, **options)
        self.forgotten_ids_ns = 0x018000000000 * 10**6

    monkeypatch.setattr(state.OutboxState, "__init__", with_forgotten_ids)
    shop.insert(1, operation_id="01800000-0000-7000-8000-000000000000")
    shop.insert(2)
    shop.insert(3, operation_id="01800000-0001-7000-8000-000000000000", lane="b")
    async with shop.node():
        await eventually_async(lambda: shop.errors() == ["OPERATION_ID_EXPIRED", None] and shop.charged == [3])


@only_sqlite
async def test_default_id_of_a_scheduled_row_does_not_expire_before_the_row_is_due(shop, monkeypatch):
    initialise = state.OutboxState.__init__

    def with_forgotten_ids(self, *arguments, **options):
        initialise(self, *arguments, **options)
        self.forgotten_ids_ns = int((datetime.now(UTC) + timedelta(days=100)).timestamp()) * 10**9

    monkeypatch.setattr(state.OutboxState, "__init__", with_forgotten_ids)
    with shop.connection:
        shop.execute("BEGIN")
        for days in (365, 99):
            enqueue(shop.connection, "cards", "charge", days, not_before=timedelta(days=days))
    async with shop.node():
        await eventually_async(lambda: shop.errors() == ["OPERATION_ID_EXPIRED"])


@only_sqlite
@pytest.mark.endure
async def test_an_open_write_transaction_holds_up_no_committed_rows_if_none_are_kept(shop, monkeypatch):
    monkeypatch.setattr("fencepost.sources.sqlite.SqliteTable.batch_rows", 2)
    async with shop.node('keep_rows = "0s"\n'):
        await shop.status(state="active")
        shop.fill(5)
        shop.execute("BEGIN IMMEDIATE")
        await eventually_async(lambda: len(shop.charged) == 5)
        shop.execute("ROLLBACK")
        await shop.status(backlog=0, relayed=5)
    assert shop.charged == [1, 2, 3, 4, 5]


@only_sqlite
@pytest.mark.endure
async def test_no_row_runs_before_the_write_lock_lets_the_leader_note_it(shop, monkeypatch):
    offer = SqliteTable.offer

    async def lock_first(table, row_ids, *, insist):
        monkeypatch.setattr(SqliteTable, "offer", offer)
        shop.execute("BEGIN IMMEDIATE")
        await offer(table, row_ids, insist=insist)

    monkeypatch.setattr(SqliteTable, "offer", lock_first)
    monkeypatch.setattr("fencepost.sources.sqlite._CREATE_TIMEOUT_MS", 0)
    shop.fill(5)
    async with shop.node():
        await shop.status(state="unavailable")
        assert shop.charged == []
        shop.execute("ROLLBACK")
        await eventually_async(lambda: shop.charged == [1, 2, 3, 4, 5])


@pytest.mark.endure
@pytest.mark.parametrize(("encoding", "expected"), [("SQL_ASCII", ["é"]), ("LATIN1", ["é", "Ã©"])])
async def test_rows_are_relayed_from_databases_that_are_not_in_utf8(postgres, tmp_path, encoding, expected):
    postgres.query(f"CREATE DATABASE source_{encoding} ENCODING {encoding} LOCALE 'C' TEMPLATE template0")
    shop = Shop(tmp_path, f"{postgres.url.rpartition('/')[0]}/source_{encoding.lower()}")
    with shop.stack:
        async with shop.table() as table:
            await table.create()
        shop.execute(r"""INSERT INTO fencepost_outbox(operation_id, resource, effect, payload)
            SELECT t, 'cards', 'charge', t FROM unnest(ARRAY[E'"\xe9"', E'"\xc3\xa9"']) t""")
        async with shop.node():
            await shop.status(backlog=2 - len(expected), refused=2 - len(expected))
            await eventually_async(lambda: sorted(shop.charged) == sorted(expected))
            # The relay looks for the rows of a cancelled command, whose id may not exist in the encoding.
            later = fencepost.Command("東京", "cards", "charge", payload={}, not_before=timedelta(days=1))
            await shop.client.submit(later, wait=fencepost.Wait.COMMITTED)
            await shop.client.ask(CancelCommand(id="東京"))
            shop.execute(r"""INSERT INTO fencepost_outbox(operation_id, resource, effect)
                VALUES (E'\xc3\xa9', '', 'cancel')""")
            left = "SELECT id FROM fencepost_outbox WHERE effect = 'cancel'"
            await eventually_async(lambda: not shop.execute(left).fetchall(), what="the sweep")
            assert await shop.client.ask(FindRows("大阪")) == await shop.client.ask(FindRows("absent"))


@only_postgres
async def test_relay_works_with_the_documented_privileges_in_its_own_schema(shop):
    shop.insert(1)
    shop.execute("""CREATE ROLE relay LOGIN; ALTER ROLE relay SET default_transaction_isolation = serializable;
        CREATE SCHEMA queue; GRANT USAGE ON SCHEMA queue TO relay; SET search_path = queue, public;
        ALTER TABLE fencepost_outbox SET SCHEMA queue; ALTER TABLE fencepost_source SET SCHEMA queue;
        GRANT SELECT, UPDATE ON fencepost_outbox TO relay; GRANT SELECT, INSERT, UPDATE ON fencepost_source TO relay""")
    shop.stack.callback(shop.execute, "DROP SCHEMA queue CASCADE; DROP ROLE relay")
    url = shop.url.replace("owner@", "relay@") + "?search_path=queue"
    async with shop.node(keys=shop.keys.replace(shop.url, url)):
        assert "GRANT" in (await shop.status(state="unavailable", relayed=0))["last_error"]
        shop.execute("GRANT DELETE ON fencepost_outbox TO relay")
        await shop.status(state="active", relayed=1, backlog=0)


@only_postgres
async def test_relay_keeps_working_when_its_table_is_restored_or_truncated(shop):
    shop.fill(3)
    shop.execute("CREATE TABLE backup AS TABLE fencepost_outbox; DELETE FROM fencepost_outbox WHERE id = 3")
    async with shop.node():
        await shop.status(relayed=2, backlog=0)
        shop.execute("INSERT INTO fencepost_outbox OVERRIDING SYSTEM VALUE TABLE backup")
        await eventually_async(lambda: 3 in shop.charged)
        shop.execute("TRUNCATE fencepost_outbox, fencepost_source RESTART IDENTITY")
        shop.insert(4)
        await eventually_async(lambda: 4 in shop.charged)
    assert shop.charged == [1, 2, 3, 4]


@only_postgres
async def test_locked_rows_cause_no_delay_and_keep_lane_order(shop):
    shop.insert(1)
    shop.insert(3, lane="b", effect="chrage")
    holder = shop.connect()
    holder.execute("BEGIN; SELECT FROM fencepost_outbox FOR UPDATE")
    async with shop.node():
        await eventually_async(lambda: shop.charged)
        shop.insert(4, lane="b")
        shop.insert(2)
        await eventually_async(lambda: 2 in shop.charged)
        await shop.status(backlog=3, relayed=2)
        holder.execute("UPDATE fencepost_outbox SET effect = 'charge' WHERE id = 2; COMMIT")
        await eventually_async(lambda: len(shop.charged) == 4)
        await shop.status(backlog=0, relayed=4)
    assert shop.charged == [1, 2, 3, 4]


@only_postgres
async def test_a_database_outage_does_not_depose_the_leader_or_reveal_the_password(postgres, shop, monkeypatch, caplog):
    monkeypatch.setenv("SHOP_URL", shop.url.replace("owner@", "owner:hunter2@"))
    async with shop.node(keys='kind = "postgres"\nurl_env = "SHOP_URL"\n'):
        await shop.status(state="active")
        term = (await shop.client.call("status", {}))["term"]
        await asyncio.to_thread(postgres.end)
        try:
            status = await shop.status(state="unavailable", backlog=None)
            await shop.client.submit(Command("direct", "cards", "charge", "a", b"1"))
        finally:
            await postgres.start()
        shop.insert(2, on=shop.connect())
        await eventually_async(lambda: shop.charged == [1, 2])
        assert (await shop.client.call("status", {}))["term"] == term
    assert str(postgres.port) in status["last_error"]
    assert "hunter2" not in status["last_error"] + caplog.text


@only_postgres
async def test_relay_works_through_a_connection_pooler(postgres, shop):
    with pgbouncer(postgres, "DISCARD ALL") as url:
        async with shop.node(keys=shop.keys.replace(shop.url, url)):
            for number in range(3):
                shop.insert(number)
                await shop.status(state="active", relayed=number + 1, backlog=0)


async def test_a_missing_table_is_reported_and_the_printed_migration_creates_it(shop):
    script = shop.execute if shop.url else shop.connection.executescript
    script("DROP TABLE fencepost_outbox; DROP TABLE fencepost_source")
    async with shop.node():
        assert "fencepost source init shop" in (await shop.status(state="unavailable"))["last_error"]
        init = ("source", "init", "shop", "--config", str(shop.folder / "n1.toml"))
        script((await asyncio.to_thread(run, *init, "--sql")).stdout)
        shop.insert(1)
        assert (await asyncio.to_thread(run, *init)).exit_code == 0
        await eventually_async(lambda: shop.charged == [1])


@only_postgres
@pytest.mark.parametrize(("query", "advice"), [("search_path=nope", "create the schema"), ("schema=a", "remove it")])
async def test_a_wrong_url_parameter_is_not_blamed_on_the_network(shop, query, advice):
    shop.url += f"?{query}"
    async with shop.table() as table:
        with pytest.raises(ResourceUnavailable) as raised:
            await table.create()
    assert advice in raised.value.next_step


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("", "sources.shop.kind: missing"),
        ('[sources."a b"]', '"a b" is not a'),
        ('kind = "postgre"', "did you mean 'postgres'"),
        ('kind = "sqlite"', "sources.shop.path: missing"),
        ('kind = "postgres"', "sources.shop.url_env: missing"),
        ('kind = "postgres"\nurl = "postgres://a:hunter2@127.0.0.1/b"', "holds a password"),
        ('kind = "postgres"\nurl_env = "UNSET_URL"', "source 'shop': the environment variable UNSET_URL is not set"),
    ],
)
def test_check_config_reports_mistakes_in_a_source_without_showing_its_password(tmp_path, keys, message):
    run("cluster", "init", "--nodes", "n1=127.0.0.1:7001", "--out", str(tmp_path))
    with (tmp_path / "n1.toml").open("a") as file:
        file.write(f"[sources.shop]\n{keys}")
    stderr = run("node", "check-config", str(tmp_path / "n1.toml")).stderr
    assert message in stderr
    assert "hunter2" not in stderr


APPLICATION = """
import sys, django, django.conf, psycopg, sqlalchemy.orm, with_psycopg, with_sqlalchemy, with_django
import fencepost, with_cancel
from django.db import models, transaction

with psycopg.connect(sys.argv[1]) as connection:
    with_psycopg.place_order(connection, 1)
    fencepost.enqueue(connection, "cards", "charge", {"order": 4}, id="renew-4")
    with_cancel.unsubscribe(connection, 4)
url = sqlalchemy.make_url(sys.argv[1]).set(drivername="postgresql+psycopg")
with_sqlalchemy.place_order(sqlalchemy.orm.Session(sqlalchemy.create_engine(url)), 2)
database = dict(ENGINE="django.db.backends.postgresql", NAME="postgres", USER="owner", HOST=url.host, PORT=url.port)
django.conf.settings.configure(DATABASES={"default": database})
django.setup()
class Order(models.Model):
    class Meta:
        app_label, db_table = "shop", "orders"
with transaction.atomic():
    with_django.place_order(Order(pk=0))
    transaction.set_rollback(True)
with_django.place_order(Order(pk=3))
"""


@only_postgres
async def test_the_manuals_examples_of_enqueuing_produce_commands_that_are_executed(shop):
    for block in blocks(ROOT / "docs" / "sources.md", ROOT):
        if block.file:
            (shop.folder / block.file).write_text(block.text)
    shop.execute("CREATE TABLE orders(id integer); CREATE TABLE subscriptions(id integer)")
    run_process([sys.executable, "-c", APPLICATION, shop.url], cwd=shop.folder)
    async with shop.node():
        await eventually_async(lambda: len(shop.charged) >= 3)
    assert sorted(each["order"] for each in shop.charged) == [1, 2, 3]
