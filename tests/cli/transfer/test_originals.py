"""What ``machine import`` says about a file, and that it leaves the file alone."""

import pytest

from fencepost.base.errors import DirectoryLocked
from fencepost.machines.sqlite.transfer import importing
from fencepost.machines.sqlite.transfer.original import Original
from fencepost.storage.backup.restore import WORK

from .support import (
    HOOK,
    NUMBERS,
    OWN,
    SHOP,
    backup_of,
    cli,
    cluster_of,
    database,
    dry_run,
    files_in,
    found,
    held_open,
    on_connect,
    patch,
    rows,
    select,
)

LARGEST = 2**63 - 1
UNFIT = f"""
    CREATE TABLE parent (id INTEGER PRIMARY KEY, name);
    CREATE TABLE both (a UNIQUE ON CONFLICT ROLLBACK, b REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
    CREATE INDEX innocent ON both (b);
    CREATE TRIGGER undo BEFORE DELETE ON parent BEGIN SELECT RAISE(ROLLBACK, 'no'); END;
    CREATE TABLE _fencepost_mine (a);
    CREATE TABLE full (a); INSERT INTO full (rowid) VALUES ({LARGEST});
    CREATE TABLE spent (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO spent VALUES ({LARGEST}); DELETE FROM spent;
    CREATE TABLE tokens (a DEFAULT (hex(randomblob(4))), b DEFAULT (datetime(CURRENT_TIMESTAMP, 'localtime')));
    CREATE TRIGGER count AFTER UPDATE OF name ON parent WHEN new.id = 7 BEGIN UPDATE full SET a = changes(); END;
    CREATE TABLE loose (a REFERENCES parent (name));
    CREATE TABLE orphans (a REFERENCES parent); INSERT INTO orphans VALUES (8), (9);
    CREATE VIEW lottery AS SELECT * FROM parent ORDER BY random();
    CREATE TABLE loud (a CHECK (shout(a) != ''), b COLLATE backwards);
    ANALYZE;
    PRAGMA writable_schema = ON;
    INSERT INTO sqlite_master VALUES ('table', 'vectors', 'vectors', 0, 'CREATE VIRTUAL TABLE vectors USING vec0(a)');
"""
LISTED = [
    ("error", "table both", "ON CONFLICT ROLLBACK"),
    ("error", "trigger undo", "RAISE ( ROLLBACK"),
    ("error", "table _fencepost_mine", "a name that starts with"),
    ("error", "table full", "rowid 2**63 - 1"),
    ("error", "table spent", "AUTOINCREMENT"),
    ("error", "table vectors", "no such module: vec0; name the program's on_connect"),
    ("rejects", "table tokens", "randomblob()"),
    ("rejects", "table tokens", "'localtime'"),
    ("rejects", "trigger count", "changes()"),
    ("rejects", "table loose", "foreign key mismatch"),
    ("rejects", "table parent", "foreign key mismatch"),
    ("note", "table orphans", "broken references: 2"),
    ("note", "view lottery", "random()"),
    ("note", "schema", "the function shout"),
    ("note", "schema", "the collation backwards"),
    ("note", "statistics", "ANALYZE"),
    ("note", "pragma foreign_keys", "enforced in both, loose, orphans; if your program never turned them on"),
    ("note", "pragma recursive_triggers", "can affect undo;"),
]
FIT = """
    CREATE TABLE changes (random DATETIME(6), "on conflict rollback" DEFAULT 'random()', c DEFAULT CURRENT_TIMESTAMP);
    CREATE UNIQUE INDEX days ON changes(date(random)) -- The text ends in this comment.
    ;
    CREATE TRIGGER log AFTER DELETE ON changes BEGIN INSERT INTO changes(c) VALUES (strftime('%s', 'now')); END;
    CREATE VIEW v AS WITH a AS (SELECT 1), random(x) AS (SELECT 2) SELECT * FROM random;
    CREATE TABLE words_content (text); CREATE VIRTUAL TABLE words USING fts5(text, content = 'words_content');
    CREATE TABLE texts (text); CREATE VIRTUAL TABLE old USING fts4(content="texts");
    CREATE VIRTUAL TABLE own USING fts5(own_data); INSERT INTO own VALUES ('green tea');
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high); INSERT INTO boxes VALUES (1, 2, 3);
    CREATE TABLE pairs (a, b NOT NULL, c AS (a + 1), PRIMARY KEY (a, b)) WITHOUT ROWID;
"""


def test_everything_that_cannot_be_replicated_is_listed_at_once(tmp_path):
    file = database(tmp_path / "a.db", UNFIT)
    listed = [(each["severity"], each["where"], each["what"]) for each in dry_run(file)["findings"]]
    matched = [
        (*each[:2], part) for each in listed for *start, part in LISTED if start == [*each[:2]] and part in each[2]
    ]
    assert (sorted(matched), len(listed)) == (sorted(LISTED), len(LISTED)), listed
    assert "error: table both: " in found(file, tmp_path / "n1", "--force", exits=8)
    assert not (tmp_path / "n1").exists()


@pytest.mark.slow
async def test_a_schema_that_only_looks_unfit_serves_with_and_without_its_rows(tmp_path):
    report = dry_run(file := database(tmp_path / "a.db", FIT))
    assert [each["where"] for each in report["findings"]] == ["pragma recursive_triggers"]
    found(file, tmp_path / "imported" / "n1")
    names = "SELECT name FROM sqlite_master WHERE name != '_fencepost_imported' ORDER BY 1"
    async with (
        cluster_of(report["schema"], tmp_path / "imported") as one,
        cluster_of(report["schema"], tmp_path) as new,
    ):
        node = one.nodes["n1"]
        await node.propose("INSERT INTO own VALUES ('black tea')")
        assert await rows(node, "SELECT rowid FROM own('tea') UNION ALL SELECT high FROM boxes") == [(1,), (2,), (3,)]
        assert await rows(node, names) == await rows(new.nodes["n1"], names)


def test_what_only_rejects_commands_can_be_forced(tmp_path):
    file = database(tmp_path / "a.db", "CREATE TABLE t (a DEFAULT (random()))")
    assert "add --force" in found(file, tmp_path / "n1", exits=8)
    assert "rejects: table t: random()" in found(file, tmp_path / "n1", "--force")


@pytest.mark.slow
async def test_an_index_in_the_programs_order_needs_its_hook(tmp_path):
    script = (
        "CREATE TABLE t (a UNIQUE COLLATE backwards); CREATE INDEX i ON t (shout(a)); INSERT INTO t VALUES ('a'), ('b')"
    )
    file = database(tmp_path / "a.db", script)
    assert "--on-connect" in found(file, tmp_path / "n1", exits=2)
    assert "cannot be imported" in found(file, tmp_path / "n1", "--on-connect", "no.such:hook", exits=2)
    assert "note" not in found(file, tmp_path / "n1", "--on-connect", HOOK)
    async with cluster_of(dry_run(file)["schema"], tmp_path, on_connect=on_connect) as cluster:
        await cluster.nodes["n1"].propose("INSERT INTO t VALUES ('c')")
        assert await rows(cluster.nodes["n1"], "SELECT a FROM t ORDER BY a") == [("c",), ("b",), ("a",)]


SPILL = f"""
    {NUMBERS} INSERT INTO notes SELECT zeroblob(999) FROM n;
    PRAGMA cache_size = 2; BEGIN; UPDATE notes SET text = iif(text = 'kept', 'lost', printf('%999s', 'uncommitted'));
"""
"""The update outgrows the cache, so SQLite writes its pages to the file before any commit."""
NOTES = "SELECT DISTINCT trim(text) FROM notes WHERE typeof(text) = 'text' ORDER BY 1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "sides", "without_sides", "expected"),
    [
        ("PRAGMA journal_mode = WAL; INSERT INTO notes VALUES ('late')", {"-wal", "-shm"}, ["kept"], ["kept", "late"]),
        (SPILL, {"-journal"}, ["lost", "uncommitted"], ["kept"]),
    ],
    ids=["wal", "hot journal"],
)
async def test_a_file_is_refused_while_in_use_and_recovered_after_a_crash(
    tmp_path, script, sides, without_sides, expected
):
    (folder := tmp_path / "old").mkdir()
    (link := tmp_path / "link.db").symlink_to(file := database(folder / "a.db"))
    with held_open(file, script):
        assert "is in use" in found(link, tmp_path / "n1", exits=2)
    before = files_in(folder)
    assert {name.removeprefix("a.db") for name in before} == {"", *sides}
    assert select(file, NOTES) == [(text,) for text in without_sides]
    found(link, tmp_path / "n1")
    async with cluster_of(dry_run(link)["schema"], tmp_path) as cluster:
        assert await rows(cluster.nodes["n1"], NOTES) == [(text,) for text in expected]
    assert files_in(folder) == before


def test_files_that_differ_only_in_their_wal_have_different_digests(tmp_path):
    file = database(tmp_path / "a.db", f"PRAGMA journal_mode = WAL; {SHOP}")
    contents, digest = file.read_bytes(), Original(file).digest()
    with held_open(file, "DELETE FROM notes"):
        pass
    assert file.read_bytes() == contents
    assert Original(file).digest() != digest


def test_a_journal_that_was_committed_and_kept_needs_no_copy_of_the_file(tmp_path):
    file = database(tmp_path / "a.db", f"PRAGMA journal_mode = PERSIST; {SHOP}")
    assert (tmp_path / "a.db-journal").stat().st_size
    assert Original(file).committed(lambda size: tmp_path) == file


def test_a_file_that_changes_while_it_is_copied_for_its_recovery_is_not_recovered(tmp_path):
    def write_meanwhile(size):
        with held_open(file, "DELETE FROM items"):
            return tmp_path

    with held_open(file := database(tmp_path / "a.db"), "PRAGMA journal_mode = WAL; DELETE FROM notes"):
        pass
    with pytest.raises(DirectoryLocked, match="has changed"):
        Original(file).committed(write_meanwhile)


def test_a_closed_file_in_wal_mode_gets_no_side_files(tmp_path):
    (folder := tmp_path / "old?#%").mkdir()
    file, before = database(folder / "a.db", f"PRAGMA journal_mode = WAL; {SHOP}"), files_in(folder)
    found(file, tmp_path / "new?#%")
    assert files_in(folder) == before


def test_a_write_during_the_import_ends_it(tmp_path, monkeypatch):
    file, compact = database(tmp_path / "a.db"), importing.PlainDatabase.compact_into

    def compact_then_write(*arguments):
        compact(*arguments)
        database(file, "DELETE FROM notes")

    monkeypatch.setattr(importing.PlainDatabase, "compact_into", compact_then_write)
    assert "has changed while it was read" in found(file, tmp_path / "n1", exits=2)
    assert [path.name for path in (tmp_path / "n1").iterdir()] == ["lock"]


@pytest.mark.parametrize(
    ("spoil", "exits", "message"),
    [
        (lambda file: file.unlink(), 7, "there is no file"),
        (lambda file: file.write_bytes(b""), 2, "not an SQLite database"),
        (lambda file: file.unlink() or file.mkdir(), 2, "not an SQLite database"),
        (lambda file: backup_of(file).replace(file), 2, "snapshot restore"),
        (lambda file: database(file, OWN), 2, "machine export"),
        (lambda file: file.write_bytes(file.read_bytes()[:5000]), 8, "is damaged"),
        (lambda file: patch(file, b"tea", b"sea"), 8, "missing from index"),
    ],
)
def test_a_wrong_file_is_named_for_what_it_is(tmp_path, spoil, exits, message):
    spoil(file := database(tmp_path / "a.db"))
    assert message in found(file, tmp_path / "n1", exits=exits)
    assert not (tmp_path / "n1").exists()


def test_an_interrupted_import_is_repeated_and_a_finished_one_is_not(tmp_path):
    file = database(tmp_path / "a.db")
    (tmp_path / "n1" / WORK).mkdir(parents=True)
    (tmp_path / "n1" / WORK / "recovered-wal").write_bytes(b"half")
    found(file, tmp_path / "n1")
    assert not (tmp_path / "n1" / WORK).exists()
    assert "holds a data directory" in found(file, tmp_path / "n1", exits=2)


def test_the_schema_is_written_once_and_replaces_nothing(tmp_path):
    file, schema = database(tmp_path / "a.db"), tmp_path / "schema.sql"
    cli("machine", "import", file, "--dry-run", "--schema", schema)
    assert schema.read_text() == dry_run(file)["schema"]
    assert "holds something else" in found(file, tmp_path / "n1", "--schema", file, exits=6)
    found(file, tmp_path / "n1", "--schema", schema)


def test_missing_or_wrong_options_are_named(tmp_path):
    file = database(tmp_path / "a.db")
    assert "needs DIR, --cluster-id, --node" in cli("machine", "import", file, exits=2)
    assert "--nodes lacks n1" in found(file, tmp_path / "n1", "--nodes", "n2=127.0.0.1:7002", exits=2)
    assert "--cluster-id or --node" in found(file, tmp_path / "n1", "--node", "n 1", exits=2)
