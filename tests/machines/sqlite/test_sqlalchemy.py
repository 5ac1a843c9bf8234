"""SQLAlchemy in commands, migrations and queries."""

import asyncio
import sqlite3
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial

import pytest
from sqlalchemy import (
    JSON,
    Column,
    Engine,
    ForeignKey,
    Index,
    Integer,
    MetaData,
    NullPool,
    Table,
    Uuid,
    create_engine,
    event,
    exc,
    func,
    insert,
    inspect,
    select,
    text,
    update,
)
from sqlalchemy.ext.automap import automap_base
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, scoped_session, sessionmaker
from structlog.testing import capture_logs

from fencepost import (
    ApplyContext,
    ConfigurationError,
    Node,
    NodeSettings,
    ProposalRejected,
    SqliteMachine,
    StorageError,
    enqueue_cancel,
    schema_sql,
    with_session,
)
from fencepost.machines.applying.builds import build_of
from fencepost.machines.machine_codecs import codecs_of
from fencepost.machines.sqlite.alchemy import defaults, sessions
from fencepost.testing import check_state_machine
from fencepost.testing.cluster.local import free_port

from ...processes import run_process
from .support import CONTEXT, batch, column, opened, written

pytestmark = pytest.mark.slow


class Base(DeclarativeBase):
    pass


tagged = Table("tagged", Base.metadata, Column("note", ForeignKey("notes.id")), Column("tag", ForeignKey("tags.id")))


class Tag(Base):
    __tablename__ = "tags"
    id: Mapped[int] = mapped_column(primary_key=True)
    parent_id: Mapped[int | None] = mapped_column(ForeignKey("tags.id"))
    parent: Mapped[Tag] = relationship(remote_side=id)


class Note(Base):
    __tablename__ = "notes"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str] = mapped_column(unique=True)
    made: Mapped[str] = mapped_column(server_default=func.now(), index=True)
    tags: Mapped[list[Tag]] = relationship(secondary=tagged, backref="notes")


SCHEMA = schema_sql(Base.metadata)


@dataclass
class Write:
    text: str


def write(session: Session, context: ApplyContext, command: Write) -> int:
    session.add(note := Note(text=command.text))
    session.flush()
    return note.id


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path / "a.db", SCHEMA) as machine:
        batch(machine, with_session(lambda session: session.add(Note(text="first"))))
        yield machine


def texts(machine):
    batch(machine)
    return column(machine, "SELECT text FROM notes ORDER BY id")


async def test_node_applies_migrates_and_reads_through_sessions(tmp_path):
    @with_session
    def seed(session, context):
        session.connection().execute(insert(Note), [{"text": "a"}, {"text": "b"}])

    machine = SqliteMachine(tmp_path / "a.db", schema=SCHEMA, apply=with_session(write), migrations=[seed])
    peer, client = (f"127.0.0.1:{free_port()}" for _ in range(2))
    settings = NodeSettings(cluster_id="c", node_id="n1", data_dir=tmp_path / "n1", peer=peer, client=client)
    async with Node(settings, machine) as node:
        await node.propose(Write("c"))
        with pytest.raises(ProposalRejected, match=r"^UNIQUE constraint failed: notes\.text"):
            await node.propose(Write("a"))
        notes = await asyncio.gather(*(node.read(with_session(lambda s, k=k: s.get(Note, k))) for k in (1, 2, 3)))
        assert [note.text for note in notes] == ["a", "b", "c"]


@pytest.mark.parametrize(
    "last",
    [
        lambda session: session.add(Note(text="first")),
        lambda session: session.execute(insert(Note).values(text="first")),
        lambda session: session.execute(insert(tagged).values(note=9)),
        lambda session: session.execute(select(func.random())),
        lambda session: session.execute(text("VACUUM")),
        lambda session: session.connection().engine.connect(),
    ],
)
def test_rejection_undoes_the_whole_command_even_after_a_commit(machine, last):
    @with_session
    def command(session):
        session.add(Note(text="second"))
        session.commit()
        last(session)

    with pytest.raises(ProposalRejected):
        machine.apply(CONTEXT, command)
    assert texts(machine) == ["first"]


def test_transactions_act_within_the_command_on_rows_hash_and_enqueued_commands(machine, tmp_path):
    context = ApplyContext(1, 1, CONTEXT.time_ns)

    def add(session, name):
        enqueue_cancel(context, name)
        session.add(Note(text=name))
        session.flush()

    @with_session
    def command(session):
        enqueue_cancel(context, "early")
        with suppress(exc.IntegrityError), session.begin():
            add(session, "first")
        with session.begin():
            add(session, "a")
        add(session, "lost")
        session.rollback()
        enqueue_cancel(context, "lost too")
        session.rollback()
        for name in ("b", "a", "c"):
            with suppress(exc.IntegrityError), session.begin_nested():
                add(session, f"{name}2" if name != "a" else "undone")
                add(session, name)

    machine.apply(context, command)
    mark, kept = machine._written(), ["a", "b2", "b", "c2", "c"]
    assert texts(machine) == ["first", *kept]
    assert [each.id for each in context._close()] == ["early", *kept]
    with opened(tmp_path / "b.db", SCHEMA) as other:
        batch(other, "INSERT INTO notes (text) VALUES ('first')")
        assert mark == written(other, "INSERT INTO notes (text) VALUES " + ", ".join(f"('{each}')" for each in kept))


def test_unread_rows_outlast_savepoints(machine):
    @with_session
    def command(session):
        made = session.execute(text("INSERT INTO notes (text) VALUES ('a'), ('b') RETURNING id"))
        seen = []
        for (name,) in session.execute(text("SELECT text FROM notes ORDER BY id")):
            seen.append(name)
            with suppress(exc.IntegrityError), session.begin_nested():
                session.add(Note(text=name))
        return seen, sorted(made.scalars())

    assert machine.apply(CONTEXT, command) == (["first", "a", "b"], [2, 3])


def test_rejection_does_not_read_the_rows_that_are_left(machine):
    @with_session
    def command(session):
        session.execute(text("SELECT abs(column1) FROM (VALUES (1), (2), (3), (-9223372036854775807 - 1))"))
        raise ProposalRejected("enough")

    with pytest.raises(ProposalRejected, match="enough"):
        machine.apply(CONTEXT, command)


def test_session_beside_an_unfinished_write_is_refused(machine):
    def command(db):
        unread = db.execute("INSERT INTO notes (text) VALUES ('a'), ('b') RETURNING id")
        return with_session(lambda session: unread)(db)

    with pytest.raises(ProposalRejected, match="RETURNING"):
        machine.apply(CONTEXT, command)
    assert texts(machine) == ["first"]


@pytest.mark.parametrize("catches", [False, True])
def test_full_disk_stays_a_failure_of_storage(machine, catches):
    @with_session
    def command(session):
        with suppress(Exception if catches else ()), session.begin_nested():
            session.add(Note(text="x" * 100_000))

    machine._database.writer.own("PRAGMA max_page_count = 1").fetchall()
    with pytest.raises(StorageError, match="no space"):
        machine.apply(CONTEXT, command)


def test_nothing_outlives_a_command(machine):
    kept = machine.apply(CONTEXT, with_session(lambda session: (session, session.get(Note, 1))))
    machine.apply(CONTEXT, "UPDATE notes SET text = 'changed'")
    assert machine.apply(CONTEXT, with_session(lambda session: session.get(Note, 1).text)) == "changed"
    with pytest.raises(exc.ResourceClosedError):
        machine.apply(CONTEXT, lambda db: kept[0].get(Note, 1))


def test_garbage_collection_does_not_decide_what_an_object_shows(machine):
    @with_session
    def command(session):
        session.get(Note, 1)
        session.execute(text("UPDATE notes SET text = 'changed'"))
        shown = session.get(Note, 1).text
        session.expunge_all()
        return shown, session.held

    assert machine.apply(CONTEXT, command) == ("first", {})


def test_rows_of_a_many_to_many_relationship_get_the_same_rowids_everywhere(machine):
    @with_session
    def command(session):
        tag = Tag()
        session.add_all(Note(text=str(number), tags=[tag]) for number in range(50))

    batch(machine, command)
    assert column(machine, "SELECT note FROM tagged ORDER BY rowid") == list(range(2, 52))


@pytest.mark.parametrize("unlink", [Session.delete, lambda session, note: note.tags.clear()])
def test_rows_of_a_many_to_many_relationship_are_deleted_in_one_order(machine, unlink):
    @with_session
    def command(session):
        session.add_all(notes := [Note(text=str(number), tags=[Tag()]) for number in range(50)])
        session.flush()
        with session.no_autoflush:
            for note in notes:
                unlink(session, note)

    trigger = "CREATE TRIGGER audit AFTER DELETE ON tagged BEGIN INSERT INTO gone VALUES (old.note); END"
    batch(machine, "CREATE TABLE gone (note)", trigger, command)
    assert column(machine, "SELECT note FROM gone ORDER BY rowid") == list(range(2, 52))


def test_rows_of_a_many_to_many_relationship_follow_new_keys_in_one_order(tmp_path):
    class Other(DeclarativeBase):
        pass

    link = Table("link", Other.metadata, Column("a", ForeignKey("a.id")), Column("b", ForeignKey("b.id")))

    class B(Other):
        __table__ = Table("b", Other.metadata, Column("id", Integer, primary_key=True))

    class A(Other):
        __table__ = Table("a", Other.metadata, Column("id", Integer, primary_key=True))
        others = relationship(B, secondary=link, passive_updates=False)

    @with_session
    def command(session):
        session.add_all(rows := [A(others=[B()]) for _ in range(50)])
        session.flush()
        for row in rows:
            row.id += 100

    schema = """CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE b (id INTEGER PRIMARY KEY);
        CREATE TABLE link (a, b); CREATE TABLE moved (a);
        CREATE TRIGGER audit AFTER UPDATE ON link BEGIN INSERT INTO moved VALUES (old.a); END"""
    with opened(tmp_path / "a.db", schema) as machine:
        batch(machine, command)
        assert column(machine, "SELECT a FROM moved ORDER BY rowid") == list(range(1, 51))


def test_first_session_of_a_process_leaves_the_commands_cursors_open(machine, monkeypatch):
    unused = create_engine(sessions.URL, creator=sessions._connect, poolclass=NullPool, pool_reset_on_return=None)
    monkeypatch.setattr(sessions, "_ENGINE", unused)

    def command(db):
        for (name,) in db.execute("VALUES ('a'), ('b'), ('c')"):
            with_session(write)(db, CONTEXT, Write(name))

    batch(machine, command)
    assert texts(machine) == ["first", "a", "b", "c"]


def test_flush_of_a_table_that_refers_to_itself_has_one_order(machine):
    flushes = []  # They stay, so that the steps of the next one get other addresses.

    @with_session
    def command(session):
        statements = []
        event.listen(session, "after_flush", lambda session, work: flushes.append(work))
        event.listen(session.connection(), "before_cursor_execute", lambda *given: statements.append(given[2]))
        tags = [Tag(parent=Tag() if number % 2 else None) for number in range(6)]
        session.add_all([*tags, *(Note(text=str(number), tags=tags[number:]) for number in range(6))])
        session.flush()
        rows = tuple(session.execute(text("SELECT * FROM tagged ORDER BY rowid")))
        session.rollback()
        return *statements, *rows

    assert len({machine.apply(CONTEXT, command) for _ in range(30)}) == 1


def test_indexes_are_created_in_one_order(machine):
    names = [f"i{number:02}" for number in range(20)]
    table = Table("wide", MetaData(), Column("a", Integer), *(Index(name, "a") for name in names))
    batch(machine, with_session(lambda session: table.metadata.create_all(session.connection())))
    assert column(machine, "SELECT name FROM sqlite_master WHERE tbl_name = 'wide' ORDER BY rowid") == ["wide", *names]


def test_database_can_be_reflected_in_a_command_and_in_a_query(machine):
    @with_session
    def reflect(session):
        (base := automap_base()).prepare(autoload_with=session.connection())
        notes, found = base.classes.notes, inspect(session.connection())
        assert [index["name"] for index in found.get_indexes("notes")] == ["ix_notes_made"]
        assert [each["column_names"] for each in found.get_unique_constraints("notes")] == [["text"]]
        return sorted(base.metadata.tables), session.get(notes, 1).made, session.get(notes, 1).tags_collection

    with machine.view() as db:
        assert reflect(db) == batch(machine, reflect)[0] == (["notes", "tagged", "tags"], "2001-09-09 01:46:40", [])


def test_queries_run_side_by_side_and_cannot_write(machine):
    together = threading.Barrier(4, timeout=30)

    @with_session
    def query(session):
        found = session.scalars(select(Note.text).where(Note.text.regexp_match("^f.r")))
        together.wait()
        return found.all()

    def read(query):
        with machine.view() as db:
            return query(db)

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(read, [query] * 4)) == [["first"]] * 4
    with pytest.raises(exc.NotSupportedError, match="writing in a query"):
        read(with_session(lambda session: session.add(Tag())))


@pytest.mark.parametrize("apply", [write, partial(write)])
def test_codecs_and_build_come_from_the_function(tmp_path, monkeypatch, apply):
    def build(apply):
        machine = SqliteMachine(tmp_path / "a.db", schema=SCHEMA, apply=with_session(apply))
        return build_of(machine, codecs_of(machine)[1])

    commands, _ = codecs_of(SqliteMachine(tmp_path / "a.db", schema=SCHEMA, apply=with_session(apply)))
    assert commands.decode(commands.encode(Write("a"))) == Write("a")

    def other(session, context, command) -> int: ...

    before = build(apply)
    assert build(apply) == before != build(other)
    monkeypatch.setattr(sessions, "LIBRARY", "another")
    assert build(apply) != before


@pytest.fixture
def keys(machine, monkeypatch):
    """A table with each kind of default. It is a new object, so none of its statements has been compiled."""
    monkeypatch.setattr(defaults, "_warned", set())
    table = Table(
        "keys",
        MetaData(),
        Column("id", Integer, primary_key=True),
        Column("key", Uuid, default=uuid.uuid4),
        Column("changed", Uuid, onupdate=uuid.uuid4),
        Column("constant", Integer, default=7, onupdate=8),
        Column("empty", JSON, default=dict),
        Column("in_sql", Integer, default=func.abs(-1), onupdate=func.abs(-2)),
    )
    batch(machine, with_session(lambda session: table.create(session.connection())))
    return table


def warnings_of(machine, *statements):
    with capture_logs() as logs:
        for statement in statements:
            machine.apply(CONTEXT, with_session(lambda session, each=statement: session.execute(each).close()))
    assert all(each["log_level"] == "warning" and 'apply_on="leader"' in each["next_step"] for each in logs)
    return [(each["column"], each["option"]) for each in logs]


@pytest.mark.parametrize("rows", [{}, [{"id": 1}, {"id": 2}]])
def test_default_that_python_computes_is_warned_of_once(machine, keys, rows):
    assert warnings_of(machine, insert(keys).values(key=uuid.UUID(int=1), id=0), select(keys)) == []
    assert warnings_of(machine, insert(keys).values(rows), insert(keys), insert(keys)) == [("keys.key", "default")]
    assert warnings_of(machine, *[update(keys).values(empty=[])] * 2) == [("keys.changed", "onupdate")]


def test_default_of_a_model_is_warned_of_in_a_flush(machine, keys):
    (base := automap_base(metadata=keys.metadata)).prepare()
    with capture_logs() as logs:
        batch(machine, with_session(lambda session: session.add_all([base.classes["keys"]() for _ in range(3)])))
    assert [(each["event"], each["column"]) for each in logs] == [("default_computed_in_python", "keys.key")]


def test_default_is_not_warned_of_in_a_query_or_on_the_leader_alone(machine, keys):
    with capture_logs() as logs, machine.view() as db, pytest.raises(exc.NotSupportedError):
        with_session(lambda session: session.execute(insert(keys)))(db)
    with machine._recording(1 << 20):
        assert logs == warnings_of(machine, insert(keys)) == []
    assert warnings_of(machine, insert(keys)) == [("keys.key", "default")]


@pytest.mark.parametrize(("apply_on", "count"), [("all", 1), ("leader", 0)])
def test_check_of_the_machine_warns_at_most_once(monkeypatch, apply_on, count):
    monkeypatch.setattr(defaults, "_warned", set())
    table = Table("sevens", MetaData(), Column("value", Integer, default=lambda: 7))

    @with_session
    def add(session, context, unused: int) -> None:
        session.execute(insert(table))

    def make(path):
        return SqliteMachine(path, schema=schema_sql(table.metadata), apply=add, apply_on=apply_on)

    with capture_logs() as logs:
        check_state_machine(make, [1, 2], other_processes=False)
    assert [each["event"] for each in logs if each["log_level"] == "warning"] == ["default_computed_in_python"] * count


def test_mistakes_are_named(tmp_path):
    async def later(session): ...

    with pytest.raises(ConfigurationError, match="async"):
        with_session(later)
    with pytest.raises(ConfigurationError, match="does not fit"):
        SqliteMachine(tmp_path / "a.db", schema=SCHEMA, apply=with_session(lambda session: None))
    with closing(sqlite3.connect(":memory:")) as plain, pytest.raises(TypeError, match="or a Session"):
        with_session(lambda session: None)(plain)
    assert with_session(lambda session: session)(session := Session()) is session


def test_sqlalchemy_is_needed_only_for_a_call():
    program = """import sys
sys.modules["sqlalchemy"] = None
from fencepost import SqliteMachine, with_session
with_session(print)"""
    done = run_process([sys.executable, "-c", program], exits=None)
    assert "ConfigurationError: SQLAlchemy is not installed" in done.stderr


def test_the_programs_own_sessionmaker_keeps_its_class_options_and_listeners_but_not_its_engine(machine, tmp_path):
    other = create_engine(f"sqlite:///{tmp_path}/other.db")

    class Routing(Session):
        def get_bind(self, *arguments, **options):
            return other

        def texts(self):
            return self.scalars(select(Note.text).order_by(Note.id)).all()

    maker = sessionmaker(other, class_=Routing, binds={Note: other}, autoflush=False, info={"by": "Ada"})

    @with_session(maker)
    def command(session):
        session.add(Note(text="undone"))
        session.flush()
        session.rollback()
        session.add(Note(text="second"))
        return session.texts()

    @event.listens_for(maker, "before_flush")
    def sign(session, *unused):
        for note in session.new:
            note.text += f" by {session.info['by']}"

    assert batch(machine, command) == [["first"]]
    with machine.view() as db:
        assert with_session(Routing)(Routing.texts)(db) == ["first", "second by Ada"]
    assert not (tmp_path / "other.db").exists()
    with pytest.raises(ConfigurationError, match="cannot use"):
        with_session(scoped_session(maker))


def test_listeners_on_all_engines_may_set_the_usual_pragmas_and_begin_by_themselves(machine):
    def connect(connection, record):
        before, connection.autocommit, connection.isolation_level = connection.autocommit, True, None
        with closing(connection.cursor()) as cursor:
            for pragma in ("foreign_keys=ON", "journal_mode=WAL", "synchronous=NORMAL"):
                cursor.execute(f"PRAGMA {pragma}")
        connection.execute("PRAGMA busy_timeout = 30000")
        connection.autocommit = before

    def command(session):
        session.add(Note(text="kept"))
        session.commit()
        with session.begin_nested():
            session.add(Note(text="undone"))
        session.rollback()
        session.add(Note(text="last"))

    listeners = {"connect": connect, "begin": lambda connection: connection.exec_driver_sql("BEGIN")}
    for name, listener in listeners.items():
        event.listen(Engine, name, listener)
    try:
        batch(machine, with_session(command))
        with machine.view() as db:
            assert with_session(lambda session: session.scalar(select(func.count(Note.id))))(db) == 3
    finally:
        for name, listener in listeners.items():
            event.remove(Engine, name, listener)
    assert texts(machine) == ["first", "kept", "last"]


def test_a_session_that_has_failed_leaves_the_proposals_own_transaction_as_it_was(machine):
    def command(db):
        db.execute("BEGIN")
        db.execute("DELETE FROM notes")
        with suppress(KeyError):
            with_session(lambda session: {}[0])(db)
        db.execute("ROLLBACK")

    batch(machine, command)
    assert texts(machine) == ["first"]
