"""Which files and which schemas a machine accepts."""

import shutil
import sqlite3
from contextlib import closing
from functools import partial

import pytest

from fencepost import ApplyContext, SqliteMachine
from fencepost.base import errors
from fencepost.machines.hosts.disk.bookmarks import StateDamaged
from fencepost.machines.machine_codecs import codecs_of

from .support import CONTEXT, SCHEMA, add, batch, column, execute, make, opened

MIGRATION = "ALTER TABLE t ADD w DEFAULT 7"


@pytest.fixture
def path(tmp_path):
    with opened(tmp_path / "new" / "db") as machine:
        batch(machine, add(1, 50_000))
    return tmp_path / "new" / "db"


def test_only_committed_batches_and_kept_bookmarks_remain(path):
    with opened(path) as machine:
        for index in (2, 3):
            machine.commit(index, b"%d" % index, 2)
        kept = machine.apply(CONTEXT, lambda db: db.execute(add(2)))
        machine.close()
        assert not path.with_name("db-wal").exists(), f"{kept} keeps the file open"
        assert (machine.open(), column(machine)) == ([b"2", b"3"], [1])


def test_second_machine_on_the_file_is_refused(path):
    path.with_name("link").symlink_to(path)
    with opened(path), pytest.raises(errors.DirectoryLocked):
        make(path.with_name("link")).open()


def outside(path, sql):
    with closing(sqlite3.connect(path)) as db:
        db.executescript(sql)


@pytest.mark.parametrize(
    ("spoil", "error"),
    [
        (lambda path: (path.unlink(), outside(path, SCHEMA)), errors.StateMismatch),
        (lambda path: outside(path, "PRAGMA user_version = 2"), errors.StorageFormatUnknown),
        (lambda path: path.write_text("notes"), errors.StorageCorrupt),
        (lambda path: path.write_bytes(path.read_bytes()[:20480]), errors.StorageCorrupt),
        (lambda path: path.write_bytes(path.read_bytes()[:100].ljust(1 << 17, b"x")), errors.StorageCorrupt),
    ],
)
def test_foreign_or_damaged_file_is_refused_untouched(path, spoil, error):
    spoil(path)
    before = path.read_bytes()
    with pytest.raises(error):
        make(path).open()
    assert path.read_bytes() == before
    path.rename(path.with_name("away"))
    with opened(path) as machine:
        assert column(machine) == []


def test_wal_beside_a_deleted_file_is_dropped(path):
    with opened(path) as machine:
        batch(machine, add(2))
        shutil.copy(f"{path}-wal", path.with_name("other-wal"))
    assert path.with_name("other-wal").stat().st_size
    with closing(make(path.with_name("other"))) as machine:
        assert (machine.open(), column(machine)) == ([], [])


def test_edited_schema_is_refused_and_a_migration_mends_it(path):
    with pytest.raises(errors.ConfigurationError, match=r"schema .* is not the one"):
        make(path, SCHEMA.replace("v)", "v, w DEFAULT 7)")).open()
    migrations = [MIGRATION, lambda db, context: db.execute("UPDATE t SET w = w + ?", (context.version,))]
    with opened(path, "-- A comment.\n" + SCHEMA.lower().replace(" ", "\n"), migrations=migrations) as machine:
        for version in range(2, machine.machine_version + 1):
            machine.migrate(ApplyContext(2, 1, 0, version))
        batch(machine)
        assert column(machine, "SELECT w FROM t") == [10]
    with pytest.raises(errors.ConfigurationError, match="migration to version 2"):
        make(path, migrations=[MIGRATION + "0"]).open()


def test_new_member_with_an_edited_schema_has_another_digest_and_refuses_a_copy(path):
    with opened(path) as old, opened(path.with_name("b"), SCHEMA + MIGRATION) as new:
        assert old.state_digest() != new.state_digest()
        with old.snapshot() as chunks, pytest.raises(errors.ConfigurationError, match="schema"):
            new.restore(chunks, 1, b"")
        digest = old.state_digest()
    with opened(path.with_name("b"), migrations=[MIGRATION], digest=lambda db: b"rows") as new:
        assert new.state_digest() == digest + b"rows"


async def asynchronous(db, context, command): ...


@pytest.mark.parametrize(
    "options",
    [
        {"path": ":memory:"},
        {"apply": asynchronous},
        {"apply": lambda db, command: None},
        {"schema": "CREATE TABEL t (k)"},
        {"schema": SCHEMA + "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT RAISE(ROLLBACK, 'no'); END"},
        {"migrations": MIGRATION},
        {"migrations": [f"BEGIN; {MIGRATION}; COMMIT"]},
        {"migrations": [MIGRATION, "ALTER TABEL t ADD x"]},
    ],
)
def test_unusable_argument_is_refused_before_the_node_runs(tmp_path, options):
    with pytest.raises(errors.ConfigurationError):
        SqliteMachine(**{"path": tmp_path / "db", "schema": SCHEMA, "apply": execute, **options}).open()
    assert not (tmp_path / "db").exists()


class Typed:
    def __call__(self, db, context, command: set[int]) -> None: ...


@pytest.mark.parametrize("apply", [Typed(), Typed().__call__, partial(Typed.__call__, None)])
def test_codec_comes_from_the_annotations_of_any_callable(tmp_path, apply):
    commands, _ = codecs_of(SqliteMachine(tmp_path / "db", schema=SCHEMA, apply=apply))
    assert commands.decode(commands.encode({1})) == {1}


@pytest.mark.parametrize("spoil", [lambda data: data[:99], lambda data: b"X" + data[1:]], ids=["short", "magic"])
@pytest.mark.parametrize("beside", ["", "-sums", "-damaged"])
def test_a_file_without_sqlites_header_is_up_for_repair_only_beside_a_machines_files(path, spoil, beside):
    (other := path.with_name("other")).write_bytes(spoil(path.read_bytes()))
    path.with_name(f"other{beside}").touch()
    with pytest.raises(errors.StorageCorrupt, match="not an SQLite database") as raised:
        make(other).open()
    assert isinstance(raised.value, StateDamaged) == bool(beside)
