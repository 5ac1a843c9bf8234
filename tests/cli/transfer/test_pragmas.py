"""A database whose program has run with other pragmas than a machine has by default."""

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.storage.directory.formatting import decode_identity

from .support import cli, cluster_of, contents, database, dry_run, found, rows

SHOP = """
    CREATE TABLE customers (id INTEGER PRIMARY KEY, name CHECK (name NOT LIKE 'x%'));
    CREATE TABLE orders (customer REFERENCES customers ON DELETE CASCADE);
    CREATE TRIGGER touch AFTER UPDATE ON orders BEGIN UPDATE "Orders" SET customer = customer WHERE 0; END;
    CREATE TRIGGER harmless AFTER INSERT ON orders BEGIN UPDATE customers SET id = id WHERE 0; END;
    INSERT INTO customers VALUES (1, 'Ada'); INSERT INTO orders VALUES (1), (9);
"""


def notes(file, *more):
    return {each["where"]: each["what"] for each in dry_run(file, *more)["findings"]}


def test_import_says_which_matter_and_what_to_pass(tmp_path):
    listed = notes(file := database(tmp_path / "a.db", SHOP))
    assert "deletes or changes rows of orders;" in listed["pragma foreign_keys"]
    assert "can affect touch;" in listed["pragma recursive_triggers"]
    assert "in customers;" in listed["pragma case_sensitive_like"]
    assert "broken references: 1" in listed["table orders"]
    stated = notes(file, "--pragma", "Foreign_Keys = OFF", "--pragma", "recursive_triggers=0,case_sensitive_like=true")
    assert stated == {}
    assert notes(database(tmp_path / "b.db")) == {}


def parent_and(tmp_path, child):
    return database(tmp_path / "a.db", f"CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child ({child})")


@pytest.mark.parametrize(
    "action", ["ON DELETE CASCADE", "on update /* ! */ cascade", "ON DELETE SET NULL", "ON UPDATE SET DEFAULT"]
)
def test_a_key_with_an_action_needs_the_pragma(tmp_path, action):
    file, schema = parent_and(tmp_path, f"a REFERENCES parent, b REFERENCES parent {action}"), tmp_path / "schema.sql"
    for more in (), ("--force",), ("--dry-run",), ("--pragma", "recursive_triggers=on"):
        said = found(file, tmp_path / "n1", "--schema", schema, *more, exits=8)
        assert "error: pragma foreign_keys: with foreign keys on, a DELETE" in said
        assert 'add --pragma foreign_keys=off, and give SqliteMachine pragmas={"foreign_keys": False}' in said
        assert "add --pragma foreign_keys=on" in said
        assert not (tmp_path / "n1").exists()
        assert not schema.exists()


@pytest.mark.parametrize("child", ["a REFERENCES parent", "cascade REFERENCES parent ON DELETE RESTRICT"])
def test_a_key_that_can_only_reject_a_write_gets_a_note(tmp_path, child):
    assert (
        "note: pragma foreign_keys: foreign keys are enforced in child; if your program never turned them on, import "
        'with --pragma foreign_keys=off, and pass pragmas={"foreign_keys": False}'
    ) in found(parent_and(tmp_path, child), tmp_path / "n1")


@pytest.mark.parametrize("words", ["foreign_keys", "foreign_keys=of", "cache_size=1", "foreign_keys=1,FOREIGN_KEYS=0"])
def test_mistake_in_the_option_writes_nothing(tmp_path, words):
    assert "--pragma: " in found(database(tmp_path / "a.db", SHOP), tmp_path / "n1", "--pragma", words, exits=2)
    assert not (tmp_path / "n1").exists()


def test_index_that_sqlite_would_refuse_rules_the_pragma_out(tmp_path):
    file = database(tmp_path / "a.db", f"{SHOP} CREATE INDEX early ON customers (id) WHERE name LIKE 'a%'")
    assert "pragma case_sensitive_like" not in notes(file)
    assert "error: index early" in found(file, tmp_path / "n1", "--pragma", "case_sensitive_like=on", exits=8)


def test_imports_with_other_pragmas_are_told_apart(tmp_path):
    def origin(name, *more):
        said = found(file, tmp_path / name, "--nodes", "n1=127.0.0.1:1,n2=127.0.0.1:2", *more)
        assert all(" ".join(more) in line for line in said.splitlines() if line.startswith("  fencepost"))
        return decode_identity(path := tmp_path / name / "identity", path.read_bytes()).origin

    file = database(tmp_path / "a.db", SHOP.replace("ON DELETE CASCADE", ""))
    assert origin("a") == origin("b", "--pragma", "foreign_keys=on") != origin("c", "--pragma", "foreign_keys=off")


@pytest.mark.slow
async def test_a_program_that_had_keys_on_passes_nothing_and_keeps_its_cascade(tmp_path):
    file, schema = database(tmp_path / "a.db", SHOP), tmp_path / "schema.sql"
    assert "Give it pragmas" not in found(file, tmp_path / "n1", "--pragma", "foreign_keys=on", "--schema", schema)
    async with cluster_of(schema.read_text(), tmp_path) as cluster:
        await (node := cluster.nodes["n1"]).propose("DELETE FROM customers")
        assert await rows(node, "SELECT * FROM orders") == [(9,)]


@pytest.mark.slow
async def test_replace_keeps_the_orders_as_on_the_plain_file(tmp_path):
    file, change = database(tmp_path / "a.db", SHOP), "REPLACE INTO customers VALUES (1, 'Ada L.')"
    said = found(file, tmp_path / "n1", "--pragma", "foreign_keys=off", "--schema", schema := tmp_path / "schema.sql")
    assert 'Give it pragmas={"foreign_keys": False} too.' in said
    with pytest.raises(ConfigurationError, match=r'made with pragmas=\{"foreign_keys": False\}'):
        await cluster_of(schema.read_text(), tmp_path).__aenter__()
    async with cluster_of(schema.read_text(), tmp_path, pragmas={"foreign_keys": False}) as cluster:
        await (node := cluster.nodes["n1"]).propose(change)
        assert await rows(node, "SELECT * FROM orders") == [(1,), (9,)]
        await node.backup(tmp_path / "saved")
    cli("machine", "export", tmp_path / "out.db", "--backup", tmp_path / "saved")
    assert contents(tmp_path / "out.db") == contents(database(file, change))
