"""The checksums of pages find any damage, and raise no false alarm."""

import random
import sqlite3
import sys
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path

import google_crc32c
import pytest

from fencepost import ConfigurationError
from fencepost.base.errors import StorageCorrupt
from fencepost.machines.hosts.disk.bookmarks import CopyDamaged, StateDamaged
from fencepost.machines.sqlite import database, files, inspector, space

from ...embedded.damage import PAGE, contents, flip, overwrite, zero
from .support import CONTEXT, SCHEMA, add, column, make, numbers, opened, slices

pytestmark = pytest.mark.slow

FILL = f"{numbers(60)} INSERT INTO t SELECT i, printf('row-%d-%.*c', i, 300, 'x') FROM n"
INDEXES = count(1)


def commit(machine, *commands):
    """Each batch has its own bookmark, as on a node."""
    for command in commands:
        machine.apply(CONTEXT, command)
    machine.commit(index := next(INDEXES), b"%d" % index, index)


def copy_of(machine):
    with machine.snapshot() as chunks:
        return b"".join(chunks)


@pytest.fixture
def path(tmp_path):
    with opened(tmp_path / "db", f"{SCHEMA} CREATE INDEX by_v ON t (v)") as machine:
        commit(machine, FILL)
    return tmp_path / "db"


def reopened(path, **options):
    return opened(path, f"{SCHEMA} CREATE INDEX by_v ON t (v)", **options)


@pytest.mark.parametrize("read", [copy_of, slices])
def test_a_copy_or_a_scan_finds_a_flipped_bit_in_any_page(path, read):
    with reopened(path) as machine:
        for offset in range(200, path.stat().st_size, PAGE + 1):
            flip(path, offset)
            with pytest.raises(StateDamaged, match=f"page {offset // PAGE + 1} "):
                read(machine)
            flip(path, offset)
        read(machine)


def test_a_scan_goes_through_a_large_file_once_in_each_pass(path, monkeypatch):
    monkeypatch.setattr(inspector, "SCRUB_BYTES", 4 * PAGE)
    monkeypatch.setattr("fencepost.machines.sqlite.sums.CHUNK_BYTES", PAGE)
    flip(path, path.stat().st_size - 1)
    with reopened(path) as machine, pytest.raises(StateDamaged, match="checksum"):
        [machine._scan("none", b"\0") for _ in range(path.stat().st_size // PAGE // 4)]


def test_damage_is_remembered_until_the_whole_file_passes(path, monkeypatch):
    monkeypatch.setattr(inspector, "SCRUB_BYTES", 0)
    flip(path, offset := contents(path).rindex(b"row-30-"))
    with reopened(path) as machine:
        machine._mark_damaged()
    for _ in range(2):
        with pytest.raises(StateDamaged, match="checksum"), reopened(path):
            pass
    flip(path, offset)
    with reopened(path):
        assert not files.mark_of(path).exists()


@pytest.mark.parametrize("page", [0, 3, 7])
def test_a_copy_replaces_a_file_that_cannot_be_opened(path, page):
    with reopened(path) as machine:
        copy = copy_of(machine)
    zero(path, page * PAGE)
    with closing(make(path, f"{SCHEMA} CREATE INDEX by_v ON t (v)")) as machine:
        with pytest.raises(StateDamaged):
            machine.open()
        machine._mark_damaged()
        machine.restore([copy], 1, b"copied")
        assert (len(column(machine)), files.mark_of(path).exists()) == (60, False)


def test_what_was_never_a_machine_is_not_up_for_repair(tmp_path):
    (path := tmp_path / "notes.txt").write_text("precious " * 100)
    with pytest.raises(StorageCorrupt) as raised, opened(path):
        pass
    assert not isinstance(raised.value, StateDamaged)


def test_a_file_without_checksums_is_checked_as_a_whole(path):
    files.sums_of(path).unlink()
    zero(path, contents(path).index(b"row-30-"))
    for _ in range(2):
        with pytest.raises(StateDamaged), reopened(path):
            pass


def test_a_damaged_copy_replaces_nothing(path):
    with reopened(path) as machine:
        copy = copy_of(machine)
        commit(machine, add(100))
        at = copy.index(b"row-30-") // PAGE * PAGE
        with pytest.raises(CopyDamaged):
            machine.restore([copy[:at] + bytes(PAGE) + copy[at + PAGE :]], 1, b"")
        assert len(column(machine)) == 61


def test_a_view_fails_even_if_its_query_catches_the_damage(path):
    with reopened(path) as machine:
        zero(path, contents(path).index(b"row-30-"))
        with pytest.raises(StateDamaged), machine.view() as db, pytest.raises(StorageCorrupt):
            db.execute("SELECT count(*) FROM t NOT INDEXED UNION ALL SELECT count(v) FROM t WHERE v > ''").fetchall()


def crashed(path):
    """The files that a kill would leave now."""
    for suffix in ("", "-wal", "-sums", "-damaged"):
        if Path(f"{path}{suffix}").exists():
            Path(f"{path}.crash{suffix}").write_bytes(contents(f"{path}{suffix}"))
    return Path(f"{path}.crash")


def from_outside(path, sql):
    with closing(sqlite3.connect(path, timeout=0)) as db:
        db.execute(sql).fetchall()


def test_damage_is_remembered_although_an_operator_has_looked_at_the_file(path):
    with reopened(path) as machine:
        commit(machine, add(1000))
        flip(path, contents(path).index(b"row-30-") + 10)
        machine._mark_damaged()
        left = crashed(path)
    from_outside(left, "PRAGMA quick_check")
    with pytest.raises(StateDamaged, match="found earlier"), reopened(left):
        pass


def test_damage_is_remembered_if_its_repair_is_cut_short(path, monkeypatch):
    def interrupt(*names):
        raise KeyboardInterrupt

    with reopened(path) as machine:
        copy = copy_of(machine)
        flip(path, contents(path).index(b"row-30-") + 10)
        machine._mark_damaged()
        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", interrupt)
            with pytest.raises(KeyboardInterrupt):
                machine.restore([copy], 1, b"")
    with pytest.raises(StateDamaged), reopened(path):
        pass


@pytest.mark.parametrize("ends_by", ["copy", "close"])
def test_a_write_to_a_damaged_page_does_not_give_it_a_checksum(tmp_path, ends_by):
    with opened(path := tmp_path / "db") as machine:
        commit(machine, FILL)
    with opened(path) as machine:
        flip(path, contents(path).index(b"row-30-") + 10)
        commit(machine, "UPDATE t SET v = replace(v, 'x', 'z') WHERE k = 31")
        if ends_by == "copy":
            with pytest.raises(StateDamaged):
                copy_of(machine)
    with pytest.raises(StateDamaged), opened(path):
        pass


def test_shrinking_does_not_give_a_damaged_page_a_checksum(tmp_path, monkeypatch):
    monkeypatch.setattr(space, "FREE_BYTES_MIN", 0)
    with opened(path := tmp_path / "db") as machine:
        commit(machine, FILL, "DELETE FROM t WHERE k < 40")
    with opened(path) as machine:
        flip(path, contents(path).index(b"row-60-") + 10)
        with pytest.raises(StateDamaged):
            [machine._tidy(erases=True) for _ in range(3)]


def test_damage_to_the_header_reaches_no_copy_and_stops_no_receiver(path):
    with reopened(path) as machine:
        copy = copy_of(machine)
        with pytest.raises(CopyDamaged):
            machine.restore([copy[:71] + b"?" + copy[72:]], 1, b"")
        flip(path, 71)
        with pytest.raises(StateDamaged):
            copy_of(machine)


def test_a_copy_replaces_a_file_whose_damage_only_the_install_meets(path):
    with reopened(path) as machine:
        copy = copy_of(machine)
        commit(machine, "UPDATE t SET v = 'changed'")
        flip(path, contents(path).index(b"row-30-") + 10)
        machine.restore([copy], 1, b"")
        assert column(machine, "SELECT count(*) FROM t WHERE v LIKE 'row-%'") == [60]


def test_a_sender_finds_damage_from_its_wal_if_it_is_asked_again_and_again(path):
    with reopened(path) as machine:
        commit(machine, "UPDATE t SET v = replace(v, 'x', 'z')")
        wal = Path(f"{path}-wal")
        frame = (contents(wal).index(b"row-30-") - 32) // (PAGE + 24)
        flip(wal, 32 + frame * (PAGE + 24) + 24, 6)
        with pytest.raises(StateDamaged):
            [copy_of(machine) for _ in range(database.CHECKED_COPIES)]


def test_no_false_alarm_after_a_partial_checkpoint_of_another_program(tmp_path):
    with opened(path := tmp_path / "db") as machine:
        commit(machine, FILL)
    with opened(path) as machine:
        commit(machine, "UPDATE t SET v = replace(v, 'x', 'z') WHERE k = 30")
        with machine.view():
            commit(machine, add(1000))
            from_outside(path, "PRAGMA wal_checkpoint")
        assert b"row-30-z" in contents(path)
        slices(machine)


def test_a_flipped_bit_that_a_query_meets_is_confirmed_between_batches(path):
    with reopened(path) as machine:
        flip(path, contents(path).index(b"row-30-") + 10)
        assert not machine._tidy(erases=False)
        machine._database.inspector.suspect()
        with pytest.raises(StateDamaged):
            machine._tidy(erases=False)


def test_the_remedy_for_an_edited_file_works(path):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE t SET v = replace(v, 'x', 'y') WHERE k = 1")
    with pytest.raises(StateDamaged) as raised, reopened(path):
        pass
    files.mark_of(path).touch()
    (path.parent / raised.value.next_step.rpartition(" ")[2]).unlink()
    with reopened(path) as machine:
        assert column(machine, "SELECT k FROM t WHERE v LIKE '%y'") == [1]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.endure) for seed in range(1, 40))])
def test_no_false_alarm_after_views_crashes_old_files_and_other_programs(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(database, "WAL_BYTES", 100_000)
    monkeypatch.setattr(database, "READER_WAIT_S", 0)
    draw, path, crash = random.Random(seed), tmp_path / "db", tmp_path / "crash"
    for _ in range(3):
        with opened(path) as machine, ExitStack() as others:
            for _ in range(25):
                commit(machine, *(add(draw.randrange(12), draw.randrange(1, 40_000)) for _ in range(2)))
                match draw.randrange(9):
                    case 0:
                        commit(machine, f"DELETE FROM t WHERE k > {draw.randrange(6)}")
                    case 1:
                        others.enter_context(draw.choice([machine.view, machine.snapshot])())
                    case 2 | 3:
                        others.close()
                    case 4:
                        with closing(sqlite3.connect(path, timeout=0)) as db:
                            db.execute(f"PRAGMA wal_checkpoint({draw.choice(['PASSIVE', 'TRUNCATE'])})")
                    case 5:
                        draw.choice([copy_of, slices])(machine)
                    case 6:  # The checksums may be older than the database, as after a power loss.
                        Path(f"{crash}-shm").unlink(missing_ok=True)
                        for suffix in ("", "-wal", *["-sums"] * draw.randrange(2)):
                            Path(f"{crash}{suffix}").write_bytes(contents(f"{path}{suffix}"))
                        with opened(crash) as started:
                            assert column(started) == column(machine)
                            copy_of(started)


# -- computed indexes ----------------------------------------------------------------------------------

COMPUTED = """CREATE TABLE t (k INTEGER PRIMARY KEY, v AS (key(k)));
CREATE INDEX by_expression ON t (key(k)); CREATE INDEX by_column ON t (v);
CREATE INDEX some ON t (k) WHERE key(k) > 2"""


def keyed(function):
    return {"on_connect": lambda db: db.create_function("key", 1, function, deterministic=True)}


@pytest.mark.parametrize("arrives_by", ["start", "copy"])
def test_indexes_are_rebuilt_for_another_sqlite(tmp_path, monkeypatch, arrives_by):
    results = {1: 1, 2: 2, 3: 3}
    monkeypatch.setattr(inspector, "build_of_function", lambda function: "same")
    with opened(path := tmp_path / "db", COMPUTED, **keyed(results.get)) as machine:
        commit(machine, "INSERT INTO t VALUES (1), (2), (3)")
        copy = copy_of(machine)
    results |= {1: 10, 3: 0}
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.99.0")
    with opened(path if arrives_by == "start" else tmp_path / "other", COMPUTED, **keyed(results.get)) as machine:
        if arrives_by == "copy":
            machine.restore([copy], 1, b"")
        assert column(machine, "SELECT * FROM pragma_integrity_check") == ["ok"]
        commit(machine, "DELETE FROM t WHERE k < 9")


def test_no_false_alarm_after_a_kill_while_indexes_are_rebuilt(tmp_path, monkeypatch):
    with opened(path := tmp_path / "db", COMPUTED, **keyed(abs)) as machine:
        commit(machine, "INSERT INTO t VALUES (1), (2), (3)")
    rebuild, hook = inspector.rebuild_computed_indexes, keyed(lambda key: key + 1)
    with monkeypatch.context() as patch:
        patch.setattr(inspector, "rebuild_computed_indexes", lambda db: (rebuild(db), crashed(path)))
        with opened(path, COMPUTED, **hook):
            pass
    from_outside(left := Path(f"{path}.crash"), "SELECT * FROM sqlite_master")
    with opened(left, COMPUTED, **hook) as machine:
        assert column(machine, "SELECT * FROM pragma_integrity_check") == ["ok"]


def test_an_index_that_another_hook_cannot_rebuild_is_named(tmp_path):
    schema = "CREATE TABLE t (k); CREATE UNIQUE INDEX by_key ON t (key(k))"
    with opened(path := tmp_path / "db", schema, **keyed(abs)) as machine:
        commit(machine, "INSERT INTO t VALUES (1), (2)")
    with pytest.raises(ConfigurationError, match="index by_key"), opened(path, schema, **keyed(lambda key: 1)):
        pass
    with opened(path, schema, **keyed(abs)) as machine:
        assert column(machine, "SELECT k FROM t WHERE key(k) = 2") == [2]


def test_a_function_that_is_not_deterministic_costs_one_command(tmp_path):
    """It fails on every node, so it must not count as damage."""
    schema, chance = "CREATE TABLE t (k); CREATE INDEX by_key ON t (key(k))", count()
    with opened(tmp_path / "db", schema, **keyed(lambda key: next(chance))) as machine:
        commit(machine, "INSERT INTO t VALUES (1)")
        machine.apply(CONTEXT, "INSERT INTO t VALUES (2)")
        with suppress(sqlite3.DatabaseError):  # From 3.53 on, SQLite finds the entry in another way.
            machine.apply(CONTEXT, "DELETE FROM t WHERE k = 1")
        commit(machine, "INSERT INTO t VALUES (3)")
        assert column(machine)[-2:] == [2, 3]


def test_the_work_of_the_node_itself_does_not_count_as_an_edit(path):
    with reopened(path) as machine:
        for work in (
            lambda: commit(machine, "DELETE FROM t"),
            lambda: copy_of(machine),
            lambda: machine._tidy(erases=True),
            lambda: machine._database.empty_wal(),
            lambda: machine._rewrite(next(INDEXES), lambda: False, ExitStack),
            lambda: machine.restore([copy_of(machine)], next(INDEXES), b"copy"),
        ):
            work()
            assert not machine._notice_edit()
        with closing(sqlite3.connect(path)) as db:
            db.execute("SELECT * FROM t").fetchall()
        commit(machine, FILL)
        assert not machine._notice_edit()


def test_a_write_of_another_program_counts_as_an_edit_once(path):
    with reopened(path) as machine:
        with closing(sqlite3.connect(path)) as db, db:
            db.execute("DELETE FROM t")
        machine.apply(CONTEXT, FILL)
        assert [machine._notice_edit(), machine._notice_edit()] == [True, False]


@pytest.mark.parametrize("are_deleted", [False, True])
def test_deleted_or_outdated_checksums_count_as_an_edit(path, are_deleted):
    outdated = files.sums_of(path).read_bytes()
    with reopened(path) as machine:
        commit(machine, "DELETE FROM t")
    files.sums_of(path).write_bytes(outdated)
    if are_deleted:
        files.sums_of(path).unlink()
    with reopened(path) as machine:
        assert [machine._notice_edit(), machine._notice_edit()] == [True, False]


def test_damage_to_the_checksums_is_not_blamed_on_the_database(path):
    stored = contents(sums := files.sums_of(path))
    for offset in range(0, len(stored), 3):
        sums.write_bytes(stored)
        flip(sums, offset)
        with reopened(path) as machine:
            assert machine._notice_edit(), offset
            slices(machine)


@pytest.mark.parametrize(
    ("old", "new", "are_used"),
    [
        (b"fpps", b"fpps", True),
        (b"fpps\1", b"fpps\2", False),
        (sys.byteorder.encode(), sys.byteorder.upper().encode(), False),
    ],
    ids=["unchanged", "format", "byte order"],
)
def test_intact_checksums_of_another_format_or_byte_order_are_not_used(path, old, new, are_used):
    data = contents(files.sums_of(path))[:-4].replace(old, new, 1)
    files.sums_of(path).write_bytes(data + google_crc32c.value(data).to_bytes(4))
    with reopened(path) as machine:
        assert machine._notice_edit() != are_used


def test_no_false_alarm_after_another_program_has_made_the_file_larger(path):
    size = path.stat().st_size
    with closing(sqlite3.connect(path)) as db, db:
        db.execute(add(30, 50_000))
    assert path.stat().st_size > size
    with reopened(path) as machine:
        slices(machine)


def test_a_lost_write_is_found_although_an_earlier_use_of_the_wal_has_left_that_page_behind(path):
    def write(letter):
        commit(machine, f"UPDATE t SET v = printf('row-30-%.*c', 300, '{letter}') WHERE k = 30")

    with reopened(path) as machine:
        commit(machine, add(1000, 100_000))
        write("a")
        machine._database._checkpoint("RESTART")
        at = contents(path).index(b"row-30-a") // PAGE * PAGE
        outdated = contents(path)[at : at + PAGE]
        write("b")
        machine._database._checkpoint("RESTART")
        write("c")
        assert outdated in contents(f"{path}-wal")
        overwrite(path, at, outdated)
        with pytest.raises(StateDamaged, match=f"page {at // PAGE + 1} "):
            machine._database.empty_wal()


def test_a_batch_that_outgrows_the_cache_reaches_no_copy_and_no_restart_before_its_commit(path):
    with reopened(path) as machine:
        machine._database.writer.own("PRAGMA cache_size = 2").fetchall()
        machine.apply(CONTEXT, "UPDATE t SET v = printf('uncommitted-%.*c', 3000, 'x')")
        assert b"uncommitted" in contents(f"{path}-wal")
        assert b"uncommitted" not in copy_of(machine)
        left = crashed(path)
    with reopened(left) as machine:
        assert column(machine, "SELECT DISTINCT substr(v, 1, 3) FROM t") == ["row"]
        slices(machine)
