"""Both implementations of the outbox table, without a relay."""

import asyncio
import sqlite3
from contextlib import closing, suppress

import psycopg
import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import ResourceUnavailable, StaleLeader, WrongCluster
from fencepost.sources.table import (
    BATCH_BYTES,
    BATCH_ROWS,
    TEXT_BYTES_MAX,
    Owner,
    Skipped,
    Stamp,
    TableChanged,
    qualified,
)

from .support import only_postgres, only_sqlite


@pytest.fixture
async def table(shop):
    async with shop.table(poll_ns=3600 * 10**9) as table:
        await table.claim(Owner("c", 1, 1), ())
        yield table


async def payloads(table, *paused):
    return [int(row.payload) for row in (await table.read(Skipped(paused)))[0]]


async def test_batches_are_limited_by_rows_and_bytes(shop, table):
    shop.fill(BATCH_ROWS + 1)
    assert await payloads(table) == list(range(1, BATCH_ROWS + 1))
    assert await payloads(table) == [BATCH_ROWS + 1]
    for size in (BATCH_BYTES // 2, BATCH_BYTES // 2, TEXT_BYTES_MAX):
        shop.insert("1" + " " * size)
    rows, more = await table.read(Skipped())
    assert (len(rows), more) == (2, True)
    assert [row.payload for row in (await table.read(Skipped()))[0]] == [None]


@pytest.mark.parametrize(
    ("repair", "expected"),
    [
        ("UPDATE fencepost_outbox SET error = NULL", [1, 2, 4]),
        ("UPDATE fencepost_outbox SET lane = 'z'", [2, 4]),
        ("DELETE FROM fencepost_outbox", [2, 4]),
    ],
)
async def test_new_row_does_not_overtake_the_rows_of_a_repaired_lane(shop, table, repair, expected):
    shop.insert(1)
    [bad], _ = await table.read(Skipped())
    await table.settle([], [(bad, "bad")])
    shop.insert(2)
    shop.insert(3, lane="b")
    [other], _ = await table.read(Skipped())
    await table.settle([other], [])
    shop.execute(f"{repair} WHERE error IS NOT NULL")
    shop.insert(4)
    assert await payloads(table) == expected


async def test_rows_of_paused_lanes_and_resources_are_skipped_until_reading_restarts_from_the_beginning(shop, table):
    shop.insert(1)
    shop.insert(2, resource="mail")
    shop.insert(3, lane="b")
    assert await payloads(table, "mail", qualified("cards", "a")) == [3]
    table.rewind()
    assert await payloads(table) == [1, 2, 3]


async def test_rows_due_after_the_horizon_are_skipped_and_counted_as_scheduled(shop, table):
    now_s = 4_000_000_000
    later = ["2096-10-02 07:08:20+00:00", "2096-10-02T09:08:21+02:00", *([] if shop.url else [now_s + 102])]
    for time in later:
        shop.insert(0, not_before=time)
    shop.insert(1, not_before=later[0], resource="mail")
    shop.insert(2, not_before="2096-10-02 07:07:00+00:00")
    shop.insert(3, not_before="infinity" if shop.url else now_s * 1000)  # It must be read, to be refused.
    shop.insert(4)
    skipped = Skipped(deferred=["cards"], horizon_ns=(now_s + 60) * 10**9)
    rows, _ = await table.read(skipped)
    assert [row.payload for row in rows] == ["1", "2", "3", "4"]
    assert await table.first_ids(["a", "b"], [1, rows[0].id]) == {qualified("cards", "a"): 2}
    shop.execute(f"DELETE FROM fencepost_outbox WHERE id >= {rows[2].id}")
    survey = await table.survey(skipped, (now_s + 50) * 10**9)
    assert (survey.backlog, survey.scheduled, survey.first_ready) == (len(later) + 2, len(later) + 1, rows[0].id)
    assert (round(survey.oldest_s), round(survey.next_due_s)) == (30, now_s + 100)


async def test_row_changed_since_it_was_read_is_not_deleted_or_marked_failed(shop, table):
    shop.fill(2)
    rows, _ = await table.read(Skipped())
    shop.execute("UPDATE fencepost_outbox SET payload = '7' WHERE id = 1")
    shop.execute("DELETE FROM fencepost_outbox WHERE id = 2")
    shop.execute("ALTER TABLE fencepost_outbox ALTER id RESTART 2" if shop.url else "DELETE FROM sqlite_sequence")
    shop.insert(2)
    assert await table.settle(rows, []) == await table.settle([], [(row, "bad") for row in rows]) == set()
    assert shop.execute("SELECT id, error FROM fencepost_outbox ORDER BY id").fetchall() == [(1, None), (2, None)]


async def test_deposed_leaders_and_other_clusters_are_fenced(shop, table):
    shop.fill(2)
    (first, second), _ = await table.read(Skipped())
    async with shop.table() as other:
        with pytest.raises(WrongCluster):
            await other.claim(Owner("other", 9, 9), ())
        await other.claim(Owner("c", 1, 2), ())
        with suppress(StaleLeader):
            await table.settle([first], [(second, "bad")])
        assert shop.errors() == [None, None]
        for late in (table.read(Skipped()), table.claim(Owner("c", 1, 1), ())):
            with pytest.raises(StaleLeader):
                await late
        shop.execute("DELETE FROM fencepost_source")
        await other.claim(Owner("other", 1, 1), ())


@only_sqlite
async def test_rows_are_found_after_a_backup_is_restored_into_the_open_sqlite_file(shop, table):
    with closing(sqlite3.connect(":memory:")) as backup:
        shop.connection.backup(backup)
        shop.insert(1)
        assert await payloads(table) == [1]
        backup.backup(shop.connection)
    shop.insert(2)
    shop.insert(3)
    assert await payloads(table) == [2, 3]


@only_sqlite
@pytest.mark.parametrize(
    ("version", "warnings"),
    [((3, 44, 5), 1), ((3, 44, 6), 0), ((3, 45, 1), 1), ((3, 50, 7), 0), ((3, 51, 2), 1), ((3, 51, 3), 0)],
)
async def test_a_sqlite_version_with_the_wal_reset_bug_is_reported_once(shop, monkeypatch, version, warnings):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", version)
    with capture_logs() as logs:
        async with shop.table() as table:
            for _ in range(2):
                await table.claim(Owner("c", 1, 1), ())
    assert [each["event"] for each in logs] == ["sqlite_wal_reset_bug"] * warnings


@only_postgres
async def test_a_row_that_commits_late_precedes_its_successors(shop, table):
    slow = shop.connect()
    with slow.transaction():
        with slow.transaction():
            shop.insert(1, on=slow)
        shop.insert(2)
        [row], _ = await table.read(Skipped())
        await table.settle([row], [])
        assert await payloads(table) == []
        shop.insert(3, on=slow)
    shop.insert(4)
    assert await payloads(table) == [1, 3, 4]


@only_postgres
async def test_reads_do_not_scan_a_blocked_backlog_again(shop, table):
    shop.execute("ANALYZE fencepost_outbox")
    shop.insert(0, error="bad")
    shop.fill(5000)
    assert await payloads(table) == []
    session = await table._connection.open()

    async def fetched():
        await session.execute("SELECT pg_stat_force_next_flush()")
        sql = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'fencepost_outbox'"
        return await session.fetchval(sql)

    before = await fetched()
    for number in range(10):
        shop.insert(number, lane=str(number))
        [row], _ = await table.read(Skipped())
        await (table.settle([row], []) if number % 2 else table.settle([], [(row, "bad")]))
    assert 0 < await fetched() - before < 1000


@only_postgres
@pytest.mark.parametrize("paused", [(), ["cards"]])
async def test_writers_notify_only_an_idle_relay(shop, table, paused):
    notifications = []
    shop.connection.add_notify_handler(notifications.append)
    shop.execute("LISTEN fencepost_outbox")
    shop.insert(1)
    assert not notifications
    async with asyncio.timeout(30):  # The next poll is in an hour.
        await table.wait(100)
        await table.read(Skipped(paused))
        shop.insert(2)
        await table.wait(100)
        await table.read(Skipped(paused))
        await table.wait(100)
    shop.insert(3)
    assert len(notifications) == 1


@only_postgres
async def test_connection_that_breaks_as_the_relay_starts_to_listen_is_reported_with_its_server(postgres, shop, table):
    session = await table._connection.open()
    shop.execute(f"SELECT pg_terminate_backend({session.driver.get_server_pid()}, 30000)")
    with pytest.raises(ResourceUnavailable, match=f"{postgres.port}/postgres fails"):
        await table._connection.listen(session, "fencepost_outbox", table.wake)


@only_postgres
async def test_open_transaction_does_not_delay_other_rows(shop, table):
    with shop.connection.transaction():
        shop.insert(1)
        shop.insert(2, on=shop.connect())
        async with asyncio.timeout(30):
            await table.wait(100)
        assert await payloads(table) == [2]


@only_postgres
async def test_a_payload_is_json_in_any_string_or_json_type(shop, table):
    insert = "INSERT INTO fencepost_outbox(resource, effect, payload) VALUES ('a', 'b', %s::{})"
    for kind in ("text", "varchar", "json", "jsonb"):
        shop.execute(insert.format(kind), ["1"])
    for kind, payload in (("text", "{'a': 1}"), ("bytea", b"1")):
        with pytest.raises(psycopg.DataError):
            shop.execute(insert.format(kind), [payload])
    assert await payloads(table) == [1] * 4


@only_postgres
async def test_an_application_needs_only_the_insert_privilege(shop):
    with shop.connection.transaction(force_rollback=True):
        shop.execute("CREATE ROLE app; GRANT USAGE ON SCHEMA public TO app; GRANT INSERT ON fencepost_outbox TO app")
        shop.execute("SET LOCAL ROLE app; SET LOCAL search_path = ''")
        sql = "INSERT INTO public.fencepost_outbox(resource, effect, payload) VALUES ('a', 'b', '1'::jsonb)"
        assert shop.execute(sql).rowcount == 1


@only_postgres
async def test_another_server_behind_the_same_connection_is_compared_before_any_read_or_stamp(shop, table):
    table.server += "0"
    with pytest.raises(TableChanged):
        await table.read(Skipped())
    with pytest.raises(TableChanged):
        await table.settle([], [], Stamp("history", 1, 5))
    assert (await table.state()).stamp == Stamp()
