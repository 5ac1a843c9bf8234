"""What can go wrong with SQLite: missing tables, partly failed transactions, locks, and files that disappear."""

import asyncio
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from fencepost.base.errors import ConfigurationError, Outcome, ResourceUnavailable, StorageFormatUnknown
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus, Fence
from fencepost.resources.common.ledger.audit import read_ledger
from fencepost.resources.sqlite.adapter import SqliteResource

from ..adapters import make_adapter
from ..subjects import attempt_of, token
from .adapter_helpers import FAILED, INSERT, SUCCEEDED, TABLE, Open, open_ledger, path, query, run, write

__all__ = ["open_ledger", "path"]
NOT_ATTEMPTED = AttemptStatus.NOT_ATTEMPTED


@contextmanager
def locked(path: Path) -> Iterator[None]:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        yield
        connection.execute("ROLLBACK")


# -- errors at open() --


@pytest.mark.parametrize(
    ("sql", "why"),
    [
        ("INSRT INTO entries VALUES (1)", "must be one statement that starts with"),
        ("INSERT INTO entries VALUES (:a", "incomplete input"),
        ("INSERT INTO entries (account) VALUES (:a); DELETE FROM entries", "more than one statement"),
        ("INSERT INTO entries (account) VALUES (?)", "must have names"),
        ("COMMIT", "must be one statement that starts with"),
        ("/* INSERT */ PRAGMA foreign_keys = ON", "must be one statement that starts with"),
        ("", "must be one statement that starts with"),
        ("DELETE FROM fencepost_operations", "table of fencepost's own"),
        ("UPDATE Fencepost_Fence SET term = 0", "table of fencepost's own"),
        ("SELECT unheard_of(:a)", "no such function"),
    ],
)
async def test_invalid_sql_is_refused_at_open(open_ledger: Open, sql: str, why: str) -> None:
    with pytest.raises(ConfigurationError, match=why) as caught:
        await open_ledger(sql)
    assert "'ledger'" in caught.value.message
    assert "'run'" in caught.value.message
    assert "resources.ledger.effects.run" in caught.value.next_step


async def test_a_comment_before_the_statement_is_fine(open_ledger: Open) -> None:
    await open_ledger(f"-- adds\n  /* an entry */ {INSERT} -- done")


async def test_a_missing_directory_is_a_configuration_error(open_ledger: Open, tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"directory .*nowhere does not exist"):
        await open_ledger(path=tmp_path / "nowhere" / "ledger.db")


async def test_a_file_that_is_not_a_database_is_left_alone(open_ledger: Open, tmp_path: Path) -> None:
    other = tmp_path / "notes.txt"
    other.write_text("these are my notes, and they are long enough to be looked at\n" * 40)
    before = other.read_bytes()
    with pytest.raises(ConfigurationError, match="not a SQLite database"):
        await open_ledger(path=other)
    assert other.read_bytes() == before


async def test_invalid_schema_sql_is_a_configuration_error(open_ledger: Open) -> None:
    with pytest.raises(ConfigurationError, match=r"schema fails: .*syntax error"):
        await open_ledger(schema="CREATE TABEL entries (a)")


async def test_the_schema_sql_is_executed_every_time_the_resource_opens(open_ledger: Open, path: Path) -> None:
    for _ in range(3):
        await (await open_ledger()).close()
    assert query(path, "SELECT count(*) FROM entries") == [(0,)]


async def test_tables_of_a_later_version_are_left_alone(open_ledger: Open, path: Path) -> None:
    await (await open_ledger()).close()
    write(path, "UPDATE fencepost_format SET version = 3")
    with pytest.raises(StorageFormatUnknown, match="format 3"):
        await open_ledger()


async def test_many_nodes_open_a_new_file_at_once(open_ledger: Open) -> None:
    resources = await asyncio.gather(*(open_ledger(busy_timeout_ms=5_000) for _ in range(5)))
    assert [await resource.fence() for resource in resources] == [None] * 5


async def test_the_database_is_durable_and_readable_during_writes(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger("SELECT (SELECT synchronous FROM pragma_synchronous) AS s")
    (outcome,) = await run(resource, {})
    assert outcome.result == b'{"s":2}', "an acknowledged effect must survive a power cut"
    assert query(path, "PRAGMA journal_mode") == [("wal",)]


def test_a_cluster_id_is_required(path: Path) -> None:
    with pytest.raises(ConfigurationError):
        make_adapter(SqliteResource, "ledger", path=path, cluster_id="")


# -- missing tables --


async def test_commands_wait_for_a_table_that_comes_later(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger(schema="")
    waiting, behind = await run(resource, {"account": "a", "cents": 1}, {"account": "b", "cents": 1}, lane="k")
    assert waiting == AttemptOutcome(NOT_ATTEMPTED, b"", "no such table: entries", False)
    assert behind.status is NOT_ATTEMPTED
    write(path, TABLE)
    outcomes = await run(resource, {"account": "a", "cents": 1}, {"account": "b", "cents": 1}, lane="k")
    assert [outcome.status for outcome in outcomes] == [SUCCEEDED, SUCCEEDED]
    assert query(path, "SELECT account FROM entries") == [("a",), ("b",)]


async def test_commands_wait_for_a_table_that_was_dropped(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger()
    await run(resource, {"account": "a", "cents": 1})
    write(path, "DROP TABLE entries")
    (waiting,) = await run(resource, {"account": "b", "cents": 1}, start=2)
    assert (waiting.status, waiting.error) == (NOT_ATTEMPTED, "no such table: entries")
    write(path, TABLE)
    (done,) = await run(resource, {"account": "b", "cents": 1}, start=2)
    assert done.status is SUCCEEDED


async def test_a_statement_that_fails_on_its_data_does_not_wait(open_ledger: Open) -> None:
    resource = await open_ledger("INSERT INTO entries (account) VALUES (json_extract(:text, '$.a'))")
    (outcome,) = await run(resource, {"text": "{"})
    assert (outcome.status, outcome.error) == (FAILED, "malformed JSON")


# -- partly failed transactions --


@pytest.mark.parametrize("conflict", ["ABORT", "FAIL", "ROLLBACK"])
async def test_each_attempt_fails_alone_whatever_it_does_to_the_transaction(
    open_ledger: Open, path: Path, conflict: str
) -> None:
    """ON CONFLICT FAIL keeps a statement's earlier rows. ON CONFLICT ROLLBACK undoes the whole batch's transaction."""
    sql = f"INSERT OR {conflict} INTO entries (account, cents) SELECT value, 1 FROM json_each(:accounts)"
    resource = await open_ledger(sql)
    batches = [["a"], ["b", "a", "c"], ["d"], ["a"], ["e"]]
    outcomes = await run(resource, *({"accounts": accounts} for accounts in batches))
    assert [outcome.status for outcome in outcomes] == [SUCCEEDED, FAILED, SUCCEEDED, FAILED, SUCCEEDED]
    assert "UNIQUE constraint" in outcomes[1].error
    assert query(path, "SELECT account FROM entries") == [("a",), ("d",), ("e",)]
    assert [each.operation_id for each in read_ledger(path).operations] == ["a1", "a3", "a5"]
    assert await resource.fence() == Fence(token(1), "n1")


async def test_a_trigger_that_rolls_back_fails_only_its_own_attempt(open_ledger: Open, path: Path) -> None:
    trigger = """CREATE TRIGGER IF NOT EXISTS no_debt BEFORE INSERT ON entries WHEN new.cents < 0
        BEGIN SELECT RAISE(ROLLBACK, 'no debts'); END;"""
    resource = await open_ledger(schema=TABLE + trigger)
    outcomes = await run(resource, *({"account": str(cents), "cents": cents} for cents in (1, -1, 2, -2)))
    assert [outcome.error for outcome in outcomes] == ["", "no debts", "", "no debts"]
    assert query(path, "SELECT cents FROM entries") == [(1,), (2,)]


async def test_a_deferred_constraint_fails_the_attempt_that_violated_it(open_ledger: Open, path: Path) -> None:
    schema = """PRAGMA foreign_keys = ON; CREATE TABLE IF NOT EXISTS accounts (name PRIMARY KEY);
        INSERT OR IGNORE INTO accounts VALUES ('a');
        CREATE TABLE IF NOT EXISTS postings (account REFERENCES accounts DEFERRABLE INITIALLY DEFERRED);"""
    resource = await open_ledger("INSERT INTO postings VALUES (:account)", schema=schema)
    outcomes = await run(resource, {"account": "a"}, {"account": "nobody"}, {"account": "a"}, lane="k")
    assert [outcome.status for outcome in outcomes] == [SUCCEEDED, FAILED, NOT_ATTEMPTED]
    assert "FOREIGN KEY" in outcomes[1].error
    assert query(path, "SELECT account FROM postings") == [("a",)]


@pytest.mark.requirement(51)
async def test_disk_full_applies_nothing_and_recovers(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger()
    await run(resource, {"account": "first", "cents": 1})
    (pages,) = query(path, "PRAGMA page_count")[0]
    await resource.close()
    full = await open_ledger(schema=f"PRAGMA max_page_count = {pages}")
    with pytest.raises(ResourceUnavailable, match="full") as caught:
        await run(full, {"account": "second", "cents": "x" * 100_000}, start=2)
    assert caught.value.outcome is Outcome.RETRY
    await full.close()
    assert [each.operation_id for each in read_ledger(path).operations] == ["a1"]
    assert query(path, "SELECT account FROM entries") == [("first",)]
    (outcome,) = await run(await open_ledger(), {"account": "second", "cents": "x" * 100_000}, start=2)
    assert outcome.status is SUCCEEDED


# -- files and locks --------------------------------------------------------------------------------------


async def test_another_programs_lock_is_waited_for_and_then_reported(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger()
    with locked(path):
        for call in (lambda: run(resource, {"account": "a", "cents": 1}), lambda: resource.claim(token(1), "n1")):
            with pytest.raises(ResourceUnavailable, match="write lock after 50 ms") as caught:
                await call()
            assert caught.value.outcome is Outcome.RETRY
        assert await resource.fence() is None, "reading needs no lock"
    (outcome,) = await run(resource, {"account": "a", "cents": 1})
    assert outcome.status is SUCCEEDED


async def test_opening_a_locked_database_reports_the_resource_as_unavailable(open_ledger: Open, path: Path) -> None:
    await (await open_ledger()).close()
    with locked(path), pytest.raises(ResourceUnavailable):
        await open_ledger()


async def test_a_moved_file_is_not_recreated(open_ledger: Open, path: Path) -> None:
    """The resource must not create a new file in place of the moved one, because the new ledger would have no fence."""
    resource = await open_ledger()
    await resource.claim(token(5), "n1")
    away = path.with_name("away.db")
    os.rename(path, away)
    for _ in range(2):
        with pytest.raises(ResourceUnavailable):
            await resource.execute(token(5), "n1", [attempt_of({"account": "a", "cents": 1}, effect="run")])
        with pytest.raises(ResourceUnavailable):
            await resource.claim(token(5), "n1")
        with pytest.raises(ResourceUnavailable):
            await resource.fence()
        assert not path.exists()
    os.rename(away, path)
    (outcome,) = await resource.execute(token(5), "n1", [attempt_of({"account": "a", "cents": 1}, effect="run")])
    assert outcome.status is SUCCEEDED
    assert query(path, "SELECT account FROM entries") == [("a",)]


@pytest.mark.requirement(120)
async def test_a_file_replaced_by_its_backup_must_be_claimed_first(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger()
    await resource.claim(token(1), "n1")
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(path.with_name("backup.db"))) as backup:
        source.backup(backup)
    await run(resource, {"account": "a", "cents": 1})
    for suffix in ("-wal", "-shm"):
        path.with_name(path.name + suffix).unlink(missing_ok=True)
    os.replace(path.with_name("backup.db"), path)
    for _ in range(2):
        with pytest.raises(ResourceUnavailable, match=r"no longer the file|has not been claimed"):
            await run(resource, {"account": "b", "cents": 1}, start=2)
    assert await resource.claim(token(2), "n1") == Fence(token(1), "n1")
    (outcome,) = await resource.execute(
        token(2), "n1", [attempt_of({"account": "b", "cents": 1}, "a2", 2, effect="run")]
    )
    assert outcome.status is SUCCEEDED


async def test_a_file_restored_in_place_must_be_claimed_first(open_ledger: Open, path: Path) -> None:
    """`.restore` in the sqlite3 shell overwrites the existing file, so the same inode has an old fence."""
    resource = await open_ledger()
    await resource.claim(token(1), "n1")
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(path.with_name("backup.db"))) as backup:
        source.backup(backup)
        await resource.claim(token(2), "n1")
        backup.backup(source)
    with pytest.raises(ResourceUnavailable, match="restored to an earlier state"):
        await resource.execute(token(2), "n1", [attempt_of({"account": "a", "cents": 1}, effect="run")])
    assert await resource.claim(token(2), "n1") == Fence(token(1), "n1")
    (outcome,) = await resource.execute(token(2), "n1", [attempt_of({"account": "a", "cents": 1}, effect="run")])
    assert outcome.status is SUCCEEDED


async def test_reopening_a_file_overwritten_with_garbage_is_a_configuration_error(
    open_ledger: Open, path: Path
) -> None:
    resource = await open_ledger()
    await resource.close()
    path.write_bytes(b"garbage" * 1000)
    with pytest.raises(ConfigurationError):
        await resource.open()
    path.unlink()


async def test_reopening_after_close_does_not_recreate_a_missing_file(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger()
    await resource.close()
    for each in path.parent.iterdir():
        each.unlink()
    with pytest.raises(ResourceUnavailable):
        await resource.open()
    assert not path.exists()


async def test_a_closed_resource_is_unavailable(open_ledger: Open) -> None:
    resource = await open_ledger()
    await resource.close()
    await resource.close()
    for call in (resource.fence(), resource.claim(token(1), "n1"), run(resource, {})):
        with pytest.raises(ResourceUnavailable, match="not open"):
            await call


async def test_a_batch_beyond_the_limit_is_a_bug_of_the_caller(open_ledger: Open) -> None:
    resource = await open_ledger(batch_limit=2)
    with pytest.raises(AssertionError):
        await run(resource, {}, {}, {})
