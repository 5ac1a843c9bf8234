"""The application's own transactions and pragmas act within its proposal, in both modes."""

import random
import sqlite3
from contextlib import closing, suppress

import pytest

from fencepost import ApplyContext, ProposalRejected, enqueue, enqueue_cancel
from fencepost.machines.sqlite.recording import decode_script

from .support import CONTEXT, add, batch, column, execute, migrate, opened, script, under, written

SCHEMA = """CREATE TABLE t (k INTEGER PRIMARY KEY, v); CREATE TABLE gone (k);
    CREATE TRIGGER noted AFTER DELETE ON t BEGIN INSERT INTO gone VALUES (old.k); END"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with opened(tmp_path_factory.mktemp("sqlite") / "db", SCHEMA) as machine:
        yield machine


@pytest.fixture
def machine(shared):
    batch(shared, "DELETE FROM t", "DELETE FROM gone")
    return shared


def on_leader(machine, command, rules=4):
    """Run a trial, replay it and commit. Returns the result and the recorded SQL."""
    with machine._recording(1 << 20) as take:
        result, data = machine.apply(under(rules), command), take()
    machine._replay(under(rules), data)
    batch(machine)
    return result, [sql for sql, *_ in decode_script(data).statements]


def steps(text, context=None):
    """A number adds that key, and enqueues a command. Brackets are ``with db:``, which ``!`` leaves by an error."""

    def run(db):
        for step in map(str.strip, text.split(";")):
            if step.isdigit():
                db.execute(add(step))
                if context is not None:
                    enqueue_cancel(context, f"command-{step}")
            elif step == "[":
                db.__enter__()
            elif step in "]!":
                assert not db.__exit__(KeyError if step == "!" else None, None, None)
            elif step.endswith("()"):
                getattr(db, step[:-2])()
            else:
                assert db.execute(step).fetchall() == []

    return run


KEPT = {
    "1; BEGIN; 2; ROLLBACK; 3": [1, 3],
    "1; rollback(); 2": [2],
    "1; commit(); 2; rollback(); 3; COMMIT; 4; ROLLBACK; 5; ROLLBACK": [1, 3],
    "begin immediate transaction; 1; END; rollback()": [1],
    "BEGIN; 1; BEGIN; 2; ROLLBACK; 3; COMMIT": [1, 3],
    "BEGIN; 1; BEGIN; 2; COMMIT; ROLLBACK; 3": [3],
    "BEGIN; 1; SAVEPOINT a; 2": [1, 2],
    "1; [; 2; !; 3": [1, 3],
    "BEGIN; 1; [; 2; !; 3": [3],
    "BEGIN; [; 1; ]; 2; rollback()": [1],
    "[; BEGIN; 1; commit(); 2; !": [1],
    "[; 1; ]; 2; rollback()": [1],
    "[; 1; [; 2; ]; !; 3": [3],
    "[; 1; commit(); 2; !": [1],
    "[; 1; commit(); 2; !; rollback(); 3": [1, 3],
    "1; [; commit(); [; 2; commit(); !; 3; commit(); 4; !; 5; rollback()": [1, 2, 3],
    "BEGIN; [; 1; commit(); !; ROLLBACK; 2": [1, 2],
    "[; 1; rollback(); 2; ]": [2],
    "[; BEGIN IMMEDIATE; 1; !; 2; close(); 3": [2, 3],
    "SAVEPOINT a; 1; [; 2; ]; ROLLBACK TO a; 3": [3],
    "SAVEPOINT a; 1; COMMIT; 2; ROLLBACK": [1],
    "SAVEPOINT a; 1; RELEASE a; ROLLBACK; 2": [2],
    "1; SAVEPOINT command; 2; ROLLBACK TO command; 3; RELEASE command": [1, 3],
    """SAVEPOINT "A b"; 1; /**/ ROLLBACK TRANSACTION TO SAVEPOINT [a B]; 2; RELEASE SAVEPOINT 'a b' -- end""": [2],
    "SAVEPOINT savepoint; 1; ROLLBACK TO savepoint; 2; RELEASE savepoint": [2],
}


@pytest.mark.parametrize(("text", "kept"), KEPT.items())
def test_a_rollback_undoes_the_rows_their_hash_and_the_commands(machine, text, kept):
    context = ApplyContext(1, 1, 1)
    machine.apply(CONTEXT, add(100))
    machine.apply(context, steps(text, context))
    row_hash = machine._written()
    assert column(machine) == []
    batch(machine)
    assert column(machine) == [*kept, 100]
    plain = ApplyContext(1, 1, 1)
    machine.apply(plain, steps(";".join(map(str, kept)), plain))
    assert (row_hash, context._close()) == (machine._written(), plain._close())


@pytest.mark.parametrize(("text", "kept"), KEPT.items())
def test_a_script_has_only_the_writes_that_were_kept_so_earlier_rules_can_replay_it(machine, text, kept):
    assert on_leader(machine, steps(text), rules=3)[1] == list(map(add, kept))
    assert column(machine) == kept


@pytest.mark.parametrize("text", KEPT)
def test_a_proposal_that_fails_keeps_nothing_that_it_has_committed(machine, text):
    machine.apply(CONTEXT, add(100))
    with pytest.raises(KeyError):
        machine.apply(CONTEXT, lambda db: (steps(text)(db), {}[0]))
    batch(machine, steps("7; ROLLBACK"))
    assert column(machine) == [100]


def test_savepoints_do_what_they_do_in_sqlite(machine):
    chance = random.Random(1)
    verbs = ("SAVEPOINT", "SAVEPOINT", "RELEASE", "ROLLBACK TO")

    def run(db):
        seen = []
        for sql in ["DELETE FROM t", "BEGIN", *statements, chosen_end]:
            try:
                db.execute(sql)
            except sqlite3.OperationalError as error:
                seen.append(str(error))
            seen.append(db.execute("SELECT k FROM t").fetchall())
        return seen

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(SCHEMA)
        for _ in range(20):
            statements = [
                each for k in range(12) for each in (add(k), f"{chance.choice(verbs)} {chance.choice('aAb')}")
            ]
            chosen_end = chance.choice(["COMMIT", "ROLLBACK"])
            assert on_leader(machine, run)[0] == run(plain)
            assert column(machine) == [k for (k,) in plain.execute("SELECT k FROM t")]


@pytest.mark.parametrize(
    "sql",
    ["RELEASE command", "ROLLBACK TO level_0", "BEGIN NOW", "SAVEPOINT", f"COMMIT; {add(1)}", "SAVEPOINT 'a' 'b'"],
)
def test_a_wrong_statement_fails_as_in_sqlite(machine, sql):
    with pytest.raises(sqlite3.OperationalError, match=r"no such savepoint|syntax"):
        machine.apply(CONTEXT, lambda db: (db.execute("SAVEPOINT mine"), db.execute(sql)))


def test_a_block_that_cannot_be_committed_is_undone(machine):
    def command(db):
        with pytest.raises(sqlite3.NotSupportedError, match="RETURNING"), db:
            unread = db.execute("INSERT INTO t (k) VALUES (1), (2) RETURNING k")
        unread.close()
        db.execute(add(3))

    on_leader(machine, command)
    assert column(machine) == [3]


def test_a_savepoint_that_sqlite_opens_while_a_statement_writes_stops_no_node(machine):
    def command(db):
        db.executescript("CREATE VIRTUAL TABLE texts USING fts4(body); INSERT INTO texts VALUES ('a')")
        return db.execute("INSERT INTO t (k) VALUES (1), (2) RETURNING k"), db.execute(
            "SELECT optimize(texts) FROM texts"
        )

    with pytest.raises(ProposalRejected, match="RETURNING"):
        machine.apply(CONTEXT, command)
    batch(machine, add(3))
    assert column(machine) == [3]


def test_a_rollback_spares_the_commands_of_an_earlier_migration_in_the_entry(machine):
    context = ApplyContext(1, 1, 1)
    enqueue_cancel(context, "earlier")
    machine.apply(context, steps("1; ROLLBACK", context))
    assert len(context._close()) == 1


@pytest.mark.parametrize(
    ("before", "undone", "expected"),
    [("pay", "cancel pay", "a"), ("", "pay cancel pay", "a"), ("pay cancel", "pay cancel pay", "a~again-1")],
)
def test_a_cancellation_that_is_rolled_back_gives_no_command_a_new_id(machine, before, undone, expected):
    context = ApplyContext(1, 1, 1)
    calls = {"pay": lambda: enqueue(context, "bank", "pay", {}, id="a"), "cancel": lambda: enqueue_cancel(context, "a")}

    def command(db):
        for name in before.split():
            calls[name]()
        with suppress(KeyError), db:
            for name in undone.split():
                calls[name]()
            raise KeyError
        return calls["pay"]()

    assert machine.apply(context, command) == expected


@pytest.mark.parametrize("before", ["SELECT 1", "CREATE TABLE IF NOT EXISTS other (k)"])
def test_cursors_go_on_after_a_rollback_whatever_the_batch_has_done(machine, before):
    def command(db):
        seen, cursor = [], db.execute("SELECT k FROM t")
        failing = db.execute("SELECT json(iif(k = 4, '{', k)) FROM t")
        for (key,) in cursor:
            with suppress(KeyError), db:
                db.execute("DELETE FROM t WHERE k = ?", (key,))
                raise KeyError
            seen.append((key, cursor.fetchmany(1), cursor.fetchone()))
        assert failing.fetchone() == ("1",)
        with pytest.raises(sqlite3.DataError, match="JSON"):
            failing.fetchall()
        return seen, cursor.execute("SELECT count(*) FROM t").fetchall()

    found = batch(machine, before, steps("1; 2; 3; 4"), command, "DROP TABLE IF EXISTS other")[2]
    assert found == ([(1, [(2,)], (3,)), (4, [], None)], [(4,)])


@pytest.mark.parametrize("text", KEPT)
def test_a_query_keeps_its_view_through_its_transactions(machine, text):
    with machine.view() as db:
        batch(machine, add(1))
        steps(";".join(step for step in text.split(";") if not step.strip().isdigit()))(db)
        for pragma in ("foreign_keys = ON", "recursive_triggers = on", "journal_mode = WAL", "table_list"):
            db.execute(f"PRAGMA {pragma}")
        assert db.execute("PRAGMA foreign_keys").fetchall() == [(1,)]
        assert db.execute("SELECT k FROM t").fetchall() == []


@pytest.mark.parametrize(
    "text",
    [
        *("BEGIN", "COMMIT", "SAVEPOINT a", "[", "commit()", "rollback()", "close()"),
        *("PRAGMA table_info(t)", "PRAGMA foreign_keys = ON", "PRAGMA recursive_triggers = ON"),
    ],
)
def test_under_earlier_rules_every_node_still_rejects_it(machine, text):
    with pytest.raises(ProposalRejected, match="cluster upgrade"):
        machine.apply(under(3), steps(text))


def test_under_earlier_rules_a_rollback_still_closes_cursors(machine):
    def command(db):
        cursor = db.execute("VALUES (1), (2)")
        db.roll_back(db.savepoint("a"))
        return cursor.fetchall()

    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        machine.apply(under(3), command)


ANSWERS = {
    'PRAGMA "main".table_info("gone");': [(0, "k", "", 0, None, 0)],
    "PRAGMA foreign_key_list(_fencepost_bookmarks)": [],
    "PRAGMA foreign_key_check": [],
    "PRAGMA foreign_keys": [(1,)],
    "pragma FOREIGN_KEYS = 'on'": [],
    "PRAGMA recursive_triggers(0)": [],
    "PRAGMA case_sensitive_like = false": [],
    "PRAGMA journal_mode = DELETE": [("wal",)],
    "PRAGMA cache_size = -64000": [],
    "PRAGMA defer_foreign_keys = ON": [],
}


@pytest.mark.parametrize(("sql", "rows"), ANSWERS.items())
def test_a_pragma_that_changes_nothing_is_answered_and_not_recorded(machine, sql, rows):
    assert batch(machine, sql) == [rows]
    assert on_leader(machine, sql, rules=3) == (rows, [])
    own = machine._database.writer.own
    assert own("SELECT * FROM pragma_cache_size, pragma_defer_foreign_keys").fetchall() == [(-16384, 0)]


@pytest.mark.parametrize(
    ("sql", "why"),
    [
        ("PRAGMA foreign_keys = OFF", "state it in the pragmas"),
        ("PRAGMA case_sensitive_like = ON", "state it in the pragmas"),
        ("PRAGMA recursive_triggers = perhaps", "state it in the pragmas"),
        ("PRAGMA user_version", "use migrations"),
        ("PRAGMA page_size = 512", "configures"),
        ("PRAGMA writable_schema = ON", "configures"),
        ("PRAGMA wal_checkpoint", "configures"),
        ("EXPLAIN PRAGMA foreign_keys = OFF", "configures"),
        ("INSERT INTO gone SELECT rootpage FROM sqlite_master", "differs"),
        ("INSERT INTO gone SELECT * FROM pragma_page_count", "differs"),
        ("SELECT * FROM _fencepost_bookmarks", "own"),
    ],
)
def test_what_would_outlast_the_proposal_or_differ_is_refused(machine, sql, why):
    with pytest.raises(ProposalRejected, match=why):
        machine.apply(CONTEXT, sql)
    batch(machine)
    with pytest.raises(ProposalRejected, match=why):
        on_leader(machine, sql)


@pytest.mark.parametrize(
    "sql",
    ["SELECT * FROM sqlite_schema", "SELECT * FROM sqlite_temp_master", "PRAGMA table_list", "PRAGMA page_count"],
)
def test_only_the_leader_may_read_what_differs_between_nodes(machine, sql):
    assert on_leader(machine, sql)[0]
    with pytest.raises(ProposalRejected, match="differs between nodes"):
        machine.apply(CONTEXT, sql)


def test_every_node_may_tell_virtual_tables_by_their_root_page_but_not_read_it(machine):
    sql = "SELECT name FROM sqlite_master m WHERE m.rootpage = 0 AND (type = 'trigger' OR rootpage != 0)"
    assert batch(machine, sql, "SELECT count(*) > 0 FROM sqlite_master WHERE rootpage > 0") == [[("noted",)], [(1,)]]
    assert on_leader(machine, sql) == ([("noted",)], [])
    others = [sql.replace("name", each) for each in ("*", "rootpage", '"rootpage"')] + [sql.replace("= 0", "= 0 + 2")]
    for context, refused in [(under(3), sql), *((CONTEXT, each) for each in others)]:
        with pytest.raises(ProposalRejected, match="differs between nodes"):
            machine.apply(context, refused)


def test_a_switch_outlasts_a_rollback_but_not_its_proposal(machine):
    switched = steps("1; BEGIN; PRAGMA recursive_triggers = ON; ROLLBACK; 1; PRAGMA recursive_triggers = 1")
    batch(machine, switched, steps("2; 2"))
    with pytest.raises(KeyError):
        machine.apply(CONTEXT, lambda db: (switched(db), {}[0]))
    batch(machine, steps("3; 3"), "DELETE FROM t WHERE 0")
    assert column(machine, "SELECT k FROM gone") == [1]
    assert on_leader(machine, switched)[1] == [add(1), "PRAGMA recursive_triggers = ON", 0]
    assert column(machine, "SELECT k FROM gone") == [1, 1]
    assert machine._database.writer.own("PRAGMA recursive_triggers").fetchall() == [(0,)]
    with pytest.raises(ProposalRejected, match="cluster upgrade"):  # The previous release could not replay it.
        on_leader(machine, switched, rules=3)


@pytest.mark.parametrize("pragma", ["table_info(t)", "legacy_alter_table = ON", "defer_foreign_keys = ON"])
def test_a_pragma_still_makes_a_migration_run_with_keys_off(tmp_path, pragma):
    schema = "CREATE TABLE t (k PRIMARY KEY); CREATE TABLE c (k REFERENCES t ON DELETE CASCADE)"
    renew = f"PRAGMA {pragma}; DELETE FROM t; INSERT INTO t VALUES (1)"
    with opened(tmp_path / "db", schema, migrations=[renew]) as machine:
        batch(machine, script("INSERT INTO t VALUES (1); INSERT INTO c VALUES (1)"))
        migrate(machine)
        assert column(machine, "SELECT k FROM c") == [1]


def test_nodes_agree_on_a_scratch_table_with_a_random_name(machine):
    def scratch(name, value=1):
        return script(f"CREATE TABLE {name} (k); INSERT INTO {name} VALUES ({value}); DROP TABLE {name}")

    def earlier(command):
        machine.apply(under(3), command)
        return machine._written()

    assert written(machine, scratch("a")) == written(machine, scratch("b")) != written(machine, scratch("b", 2))
    assert earlier(scratch("a")) != earlier(scratch("b"))
    batch(machine)
    on_leader(machine, scratch("a"))


def test_an_error_that_a_library_has_wrapped_still_rejects_the_proposal(machine):
    def wrapping(name):
        def command(db):
            try:
                execute(db, CONTEXT, "INSERT INTO t (k) VALUES (1), (1)")
            except sqlite3.Error as error:
                raise type(name, (KeyError,), {})(error)  # noqa: B904 - peewee names no cause either

        return command

    with pytest.raises(ProposalRejected, match="UNIQUE"):
        machine.apply(CONTEXT, wrapping("IntegrityError"))
    for context, name in ((under(3), "IntegrityError"), (CONTEXT, "OutOfStock")):
        with pytest.raises(KeyError):
            machine.apply(context, wrapping(name))
