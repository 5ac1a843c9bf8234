"""The connections, pools, sessions and roles that applications already have."""

import asyncio
import errno
import os
import sqlite3
from contextlib import closing, contextmanager
from functools import partial

import pytest

from fencepost import ConfigurationError, Outbox, ResourceUnavailable
from fencepost.application.database import durability, ledger
from fencepost.application.database.lender import Lender
from fencepost.outbox.resource import AttemptStatus, QueryStatus

from ...servers.postgres import login_role
from .support import Bank, attempt, elsewhere, execute, outcome_of, pay, single, using

SUCCEEDED = AttemptStatus.SUCCEEDED


@using("postgres:psycopg", "postgres:psycopg2", "postgres:async-psycopg")
@pytest.mark.parametrize("wrapped", [False, True])
async def test_a_connection_from_getconn_returns_to_its_pool(bank, wrapped):
    from psycopg2.pool import ThreadedConnectionPool
    from psycopg_pool import AsyncConnectionPool, ConnectionPool

    if bank.driver == "psycopg2":
        pool = ThreadedConnectionPool(1, 1, bank.url)
        bank.stack.callback(pool.closeall)
    elif bank.awaits:
        pool = await bank.stack.enter_async_context(AsyncConnectionPool(bank.url, min_size=1, open=False))
    else:
        pool = bank.stack.enter_context(ConnectionPool(bank.url, min_size=1, open=False))
    wrapper = partial(pool.getconn) if bank.driver == "psycopg2" else lambda: pool.getconn(timeout=5)
    bank.connect = wrapper if wrapped else pool.getconn
    resource = await bank.resource()
    assert [(await outcome_of(resource, attempt(each))).status for each in "ab"] == [SUCCEEDED] * 2


@pytest.mark.slow
async def test_a_stop_lets_the_ledger_finish_opening_its_connection(tmp_path, monkeypatch):
    from sqlalchemy import NullPool
    from sqlalchemy.ext.asyncio import create_async_engine

    monkeypatch.setattr(ledger, "GRACE_S", 60)
    loop, events = asyncio.get_running_loop(), []

    class Watched(sqlite3.Connection):
        def __init__(self, *arguments, **options):
            if not events:
                loop.call_soon_threadsafe(reading.cancel)
            events.append("opened")
            super().__init__(*arguments, **options)

        def close(self):
            super().close()
            events.append("closed")

    url = f"sqlite+aiosqlite:///{tmp_path}/app.db"
    engine = create_async_engine(url, poolclass=NullPool, connect_args={"factory": Watched})
    reading = asyncio.create_task(ledger.DatabaseLedger("shop", Lender("shop", engine.connect, 1), awaits=True).fence())
    await asyncio.wait([reading])
    assert (reading.cancelled(), events) == (True, ["opened", "closed"] * 2)


def flask_application(bank, db):
    import flask

    app = flask.Flask("bank")
    app.config["SQLALCHEMY_DATABASE_URI"] = bank.engine.url
    db.init_app(app)
    with app.app_context():
        bank.stack.callback(db.engine.dispose)
    return app


@using("sqlite:session", "postgres:session")
@pytest.mark.parametrize("way", ["alone", "with a hook", "returned", "lent"])
async def test_the_session_of_flask_sqlalchemy_is_the_handlers_transaction(bank, tmp_path, way):
    from flask_sqlalchemy import SQLAlchemy

    db, outbox = SQLAlchemy(), Outbox()
    app = flask_application(bank, db)

    @contextmanager
    def lend():
        with app.app_context():
            yield db.session

    def script(context, payload, _):
        yield from pay(context, payload, db.session)
        assert context.attempt > 1

    if way == "with a hook":
        outbox.around(lambda context: app.app_context())
    bank.connect = {"lent": lend, "returned": lambda: db.session}.get(way, db.session)
    async with single(tmp_path, bank.outbox(script, outbox=outbox)):
        await (await outbox.submit(bank.effect, 1, id="a")).result()
    assert bank.payments() == ["a"]


@using("sqlite:session")
async def test_none_of_several_flask_applications_is_guessed(bank):
    from flask_sqlalchemy import SQLAlchemy

    db = SQLAlchemy()
    applications, bank.connect = [flask_application(bank, db) for _ in range(2)], db.session
    with pytest.raises(ConfigurationError, match=f"{len(applications)} were found"):
        await bank.resource()


@using("sqlite:session")
async def test_the_ledger_needs_no_scope_that_only_a_hook_opens(bank):
    import flask
    from sqlalchemy.orm import scoped_session

    outbox = Outbox()
    outbox.around(lambda context: flask.Flask("bank").app_context())
    bank.connect = scoped_session(bank.connect, lambda: flask.g._get_current_object())
    resource = await bank.resource(lambda context, *_: pay(context, 1, bank.connect), outbox=outbox)
    assert ((await outcome_of(resource, attempt("a"))).status, bank.payments()) == (SUCCEEDED, ["a"])


# -- a session with a second engine --------------------------------------------------------------------

with_sessions = using("sqlite:session", "postgres:session", "postgres:session+asyncpg")
# SQLAlchemy warns when it rolls back a session of which one connection has committed.
partly_commits = pytest.mark.filterwarnings("ignore:transaction already deassociated")
REFUSED_AT_COMMIT = "UPDATE payments SET account = 'nobody'"


@pytest.fixture
async def books(bank, tmp_path):
    return await Bank(tmp_path / "books.db", stack=bank.stack).connected("session" + "+aiosqlite" * bank.awaits)


@with_sessions
@partly_commits
@pytest.mark.parametrize(
    ("trouble", "status", "found", "rows"),
    [
        ("none", SUCCEEDED, QueryStatus.APPLIED, (1, 1)),
        ("the second refuses", AttemptStatus.DOUBT, QueryStatus.UNKNOWN, (1, 0)),
        ("the first refuses", AttemptStatus.RETRY, QueryStatus.NOT_APPLIED, (0, 0)),
        ("the handler commits", AttemptStatus.RETRY, QueryStatus.NOT_APPLIED, (0, 0)),
    ],
)
async def test_a_second_engine_gives_no_false_success_and_no_repeat(bank, books, trouble, status, found, rows):
    def script(context, payload, session):
        yield from pay(context, payload, session)
        yield elsewhere(books.engine, session, f"INSERT INTO payments (id) VALUES ('{context.operation_id}')")
        if trouble == "the second refuses":
            yield elsewhere(books.engine, session, REFUSED_AT_COMMIT)
        if trouble == "the first refuses":
            yield execute(session, REFUSED_AT_COMMIT)
        if trouble == "the handler commits":
            yield session.commit()

    resource = await bank.resource(script)
    for name in "abcdefgh":  # SQLAlchemy's order of commits varies.
        assert [(await outcome_of(resource, attempt(name, number=each))).status for each in (1, 2)] == [status] * 2
        assert (await resource.query(attempt(name))).found is found
        assert (bank.payments().count(name), books.payments().count(name)) == rows


@using("postgres:session")
async def test_a_deferred_constraint_of_a_second_postgres_leaves_no_doubt(bank):
    bank.connect_with(bank.driver)  # This makes a second engine.
    refused = "INSERT INTO payments VALUES ('a', 'nobody')"
    resource = await bank.resource(lambda _, __, session: (yield elsewhere(bank.engine, session, refused)))
    outcome = await outcome_of(resource, attempt("a"))
    assert (outcome.status, "foreign key" in outcome.error) == (AttemptStatus.RETRY, True)


@using("sqlite:session", "postgres:session")
async def test_reading_from_a_second_engine_takes_no_second_transaction(bank):
    bank.connect_with(bank.driver)
    sessions, connect = [], bank.connect
    bank.connect = lambda: sessions.append(connect()) or sessions[-1]
    resource = await bank.resource(lambda _, __, session: (yield elsewhere(bank.engine, session, "SELECT 1")))
    sessions.clear()
    assert ((await outcome_of(resource, attempt("a"))).status, len(sessions)) == (SUCCEEDED, 1)


@using("sqlite:session")
@partly_commits
async def test_a_second_engine_counts_if_the_session_used_it_before_it_was_lent(bank, books):
    def connect(sessions=bank.connect):
        elsewhere(books.engine, session := sessions(), "SELECT 1")
        return session

    bank.connect, refused = connect, "INSERT INTO payments VALUES ('a', 'nobody')"
    resource = await bank.resource(lambda _, __, session: (yield elsewhere(books.engine, session, refused)))
    assert (await outcome_of(resource, attempt("a"))).status is AttemptStatus.DOUBT


# -- SQLite's syncs ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("mode", "level", "file"),
    [
        ("WAL", "NORMAL", "bank.db-wal"),
        ("WAL", "FULL", None),
        ("WAL", "OFF", None),
        ("TRUNCATE", "NORMAL", "bank.db-journal"),
        ("DELETE", "FULL", "."),
        ("DELETE", "EXTRA", None),
    ],
)
@using("sqlite:sqlite3", "sqlite:session+aiosqlite")
async def test_a_commit_is_synced_or_the_connection_is_refused(bank, monkeypatch, mode, level, file):
    def set_up(connection, *_):
        for pragma in (f"journal_mode = {mode}", f"synchronous = {level}", "user_version"):
            connection.cursor().execute(f"PRAGMA {pragma}")
        return connection

    bank.stack.enter_context(closing(set_up(sqlite3.connect(bank.path))))  # The last to close would delete the log.
    if bank.awaits:
        pytest.importorskip("sqlalchemy").event.listen(bank.engine.sync_engine, "connect", set_up)
    else:
        bank.connect = lambda: set_up(sqlite3.connect(bank.path))
    if level == "OFF":
        with pytest.raises(ResourceUnavailable, match="synchronous=OFF"):
            await bank.resource()
        level, file = "NORMAL", "bank.db-wal"
        if bank.awaits:
            await bank.engine.dispose()
    resource, synced = await bank.resource(), []
    monkeypatch.setattr(durability, "fsync", lambda opened: synced.append((os.fstat(opened).st_ino, bank.payments())))
    assert (await outcome_of(resource, attempt("a"))).status is SUCCEEDED
    assert synced == ([((bank.path.parent / file).stat().st_ino, ["a"])] if file else [])


@pytest.mark.parametrize(("code", "status"), [(errno.EIO, AttemptStatus.UNKNOWN), (errno.EINVAL, SUCCEEDED)])
async def test_a_failed_sync_is_no_success_unless_the_file_system_has_none(bank, monkeypatch, code, status):
    def fsync(_):
        raise OSError(code, os.strerror(code))

    resource = await bank.resource()
    monkeypatch.setattr(durability, "fsync", fsync)
    assert (await outcome_of(resource, attempt("a"))).status is status


# -- roles ---------------------------------------------------------------------------------------------


@using("postgres:psycopg")
async def test_every_login_of_the_group_that_may_create_the_ledger_can_use_it(bank):
    async def as_login(url, name):
        bank.url = url
        bank.connect = bank.connect_with(bank.driver)
        return (await outcome_of(await bank.resource(), attempt(name, lane=name))).status

    roles = {"web": "", "staff": "", "blue": "IN ROLE web, staff", "green": "IN ROLE web"}
    urls = {name: bank.stack.enter_context(login_role(bank.server, name, each)) for name, each in roles.items()}
    [(database,)] = bank.query("SELECT current_database()")
    bank.query(f"GRANT CREATE ON DATABASE {database} TO web; GRANT ALL ON payments TO web, staff")
    assert [await as_login(urls[name], name) for name in ("blue", "green")] == [SUCCEEDED] * 2
    with pytest.raises(ResourceUnavailable, match="permission denied") as raised:
        await as_login(urls["staff"], "staff")
    bank.query(raised.value.next_step.partition("run: ")[2].replace("your_role", "staff"))
    assert await as_login(urls["staff"], "staff") is SUCCEEDED


@using("postgres:session+psycopg", "postgres:session+asyncpg")
async def test_the_applications_listeners_hear_only_the_handler_and_ours_are_removed(bank):
    event, heard, lent = pytest.importorskip("sqlalchemy").event, [], []

    def script(context, payload, session):
        plain = getattr(session, "sync_session", session)
        lent.extend((plain.dispatch.after_begin, plain.connection().dispatch.commit))
        event.listen(plain.connection(), "commit", lambda _: heard.append("commit"))
        yield from pay(context, payload, session)

    resource = await bank.resource(script)
    engine = getattr(bank.engine, "sync_engine", bank.engine)
    event.listen(engine, "before_cursor_execute", lambda _, __, sql, *___: heard.append(sql.split()[0]))
    assert (await outcome_of(resource, attempt("a"))).status is AttemptStatus.SUCCEEDED
    assert (heard, list(map(len, lent))) == (["INSERT", "commit"], [0, 1])
