"""A cluster that begins with an import, also in careless hands, and what an export gives back."""

import asyncio
import json
import shlex
import shutil

import pytest

from fencepost import ConfigurationError, NoLeader
from fencepost.base.errors import StateMismatch
from fencepost.machines.sqlite import scan

from ...machines.sqlite.support import opened, slices, written
from ...waiting import eventually_async
from .support import (
    NUMBERS,
    SHOP,
    cli,
    cli_beside,
    cluster_of,
    contents,
    database,
    dry_run,
    found,
    import_node,
    rows,
    select,
)

pytestmark = pytest.mark.slow
ITEMS = "SELECT rowid, name FROM items ORDER BY 1"
IMPORTED = [(2, "tea"), (3, "café")]


async def export(cluster, path, *more) -> None:
    await cli_beside("machine", "export", path, "--endpoints", ",".join(cluster.endpoints), *more)


async def conflicts_of(cluster, name: str) -> str:
    async def look():
        words = "status", "--endpoints", cluster.settings_of(name).client, "-o", "json"
        output = await cli_beside(*words, exits=None)
        return ("comes from the import" in output or "incarnation 1" in output) and output

    return await eventually_async(look, what="the conflict")


async def test_the_printed_commands_lead_to_three_nodes_that_migrate_and_take_a_fourth(tmp_path):
    file, migration = database(tmp_path / "a.db"), "ALTER TABLE items ADD COLUMN price DEFAULT 5"
    cluster = cluster_of("", tmp_path, 3, {"bootstrap": False})
    printed = import_node(cluster, "n1", file).replace("DIR-of-", f"{tmp_path}/")
    for line in printed.replace("schema.sql", f"{tmp_path}/schema.sql").splitlines():
        if line.startswith("  fencepost "):
            cli(*shlex.split(line)[1:])
    cluster._machine = cluster_of((tmp_path / "schema.sql").read_text(), tmp_path, migrations=[migration])._machine
    async with cluster:
        await cluster.nodes["n2"].propose("INSERT INTO items (name) VALUES ('milk')")
        assert "join=True and incarnation=2" in printed
        cluster._settings["incarnation"] = 2
        await cluster.nodes["n1"].add_member("n4", await cluster.start_new("n4"))
        await cluster.restart("n3")
        for node in cluster.nodes.values():
            assert await rows(node, ITEMS) == [*IMPORTED, (4, "milk")]
            assert await rows(node, "SELECT price, added > '2024' FROM items WHERE rowid = 4") == [(5, 1)]


@pytest.mark.parametrize(
    "pragma",
    ["page_size = 4096", "page_size = 512", "page_size = 65536", "encoding = 'UTF-16be'", "auto_vacuum = FULL"],
)
async def test_an_export_equals_the_original_after_the_same_changes(tmp_path, pragma):
    file, out = database(tmp_path / "a.db", f"PRAGMA {pragma}; {SHOP}"), tmp_path / "out.db"
    found(database(shutil.copy(file, tmp_path / "analyzed.db"), "ANALYZE"), tmp_path / "n1")
    async with cluster_of(dry_run(file)["schema"], tmp_path) as cluster:
        await export(cluster, out)
        assert contents(out) == contents(file)
        await cluster.nodes["n1"].propose(change := "INSERT INTO items VALUES ('öl', 4)")
        await cluster.restart()
        await export(cluster, out, "--force")
    assert contents(out) == contents(database(file, change))
    assert select(tmp_path / "n1.state", "PRAGMA auto_vacuum") == [(2,)]
    assert b"gone" in file.read_bytes().replace(b"\0", b"")
    assert b"gone" not in (tmp_path / "n1.state").read_bytes().replace(b"\0", b"")
    assert dry_run(out)["findings"] == []
    assert not list(tmp_path.glob("fencepost-*"))


async def test_a_backup_of_an_imported_cluster_is_inspected_exported_and_restored(tmp_path):
    file, saved = database(tmp_path / "a.db"), tmp_path / "saved"
    found(file, tmp_path / "n1")
    async with cluster_of(schema := dry_run(file)["schema"], tmp_path) as cluster:
        await cluster.nodes["n1"].backup(saved)
    assert json.loads(cli("snapshot", "inspect", saved, "-o", "json"))["database"] == {"unchecked": []}
    cli("machine", "export", tmp_path / "out.db", "--backup", "-", input=saved.read_bytes())
    assert contents(tmp_path / "out.db") == contents(file)
    cli("snapshot", "restore", saved, tmp_path / "again" / "n1")
    async with cluster_of(schema, tmp_path / "again") as cluster:
        assert await rows(cluster.nodes["n1"], ITEMS) == IMPORTED


async def test_a_node_with_another_file_stays_out_until_it_is_imported_again(tmp_path):
    file, other = database(tmp_path / "a.db"), database(tmp_path / "b.db", f"{SHOP} DELETE FROM items")
    cluster = cluster_of(dry_run(file)["schema"], tmp_path, 3)
    for name, each in {"n1": file, "n2": file, "n3": other}.items():
        import_node(cluster, name, each)
    async with cluster:
        await cluster.nodes["n1"].propose("DELETE FROM notes")
        assert dry_run(other)["sha256"][:32] in await conflicts_of(cluster, "n1")
        assert cluster.nodes["n3"].status.leader == ""
        await start_over(cluster, file, "n3")


@pytest.mark.parametrize("incarnation", [1, 2])
async def test_empty_founders_never_join_an_imported_node(tmp_path, incarnation):
    file = database(tmp_path / "a.db")
    cluster = cluster_of(dry_run(file)["schema"], tmp_path, 3, {"incarnation": incarnation})
    import_node(cluster, "n1", file)
    try:
        await cluster.start("n2", "n3")
        with pytest.raises(NoLeader):
            await cluster.nodes["n2"].propose("INSERT INTO notes VALUES ('wrong')", timeout_s=1)
        await cluster.start("n1")
        await conflicts_of(cluster, "n1")
        assert [node.status.leader for node in cluster.nodes.values()] == [""] * 3
        await start_over(cluster, file, "n2", "n3")
    finally:
        await cluster.close()


async def test_nodes_that_were_each_imported_alone_report_each_other_until_they_are_imported_together(tmp_path):
    file = database(tmp_path / "a.db")
    cluster = cluster_of(dry_run(file)["schema"], tmp_path, 2)
    printed = [cli("machine", "import", file, tmp_path / n, "--cluster-id", "test", "--node", n) for n in cluster.names]
    async with cluster:
        await cluster.nodes["n2"].propose("DELETE FROM items")
        assert "n2 runs a second cluster" in await conflicts_of(cluster, "n1")
        await cli_beside("check", "health", "--endpoints", cluster.settings_of("n1").client, exits=8)
        await conflicts_of(cluster, "n2")
        assert "left over" not in await cli_beside("status", "--endpoints", ",".join(cluster.endpoints), exits=None)
        await start_over(cluster, file, *cluster.names)
    assert "n1 is the only member" in printed[0]


async def test_a_node_that_joined_without_the_incarnation_of_the_import_starts_over(tmp_path):
    found(file := database(tmp_path / "a.db"), tmp_path / "n1")
    async with cluster_of(dry_run(file)["schema"], tmp_path) as cluster:
        await cluster.nodes["n1"].add_member("n2", await cluster.start_new("n2"), learner=True)
        assert "or an import" in await conflicts_of(cluster, "n1")
        assert "`incarnation` in its settings" in " ".join(cli("explain", "INCARNATION_MISMATCH").split())
        await cluster.stop("n2")
        discard(cluster, "n2")
        cluster._settings["incarnation"] = 2
        await cluster.start("n2")
        await cluster.nodes["n1"].promote_member("n2")
        assert await rows(cluster.nodes["n2"], ITEMS) == IMPORTED


def discard(cluster, name: str) -> None:
    shutil.rmtree(cluster.folder / name)
    for path in cluster.folder.glob(f"{name}.state*"):
        path.unlink()


async def start_over(cluster, file, *names: str) -> None:
    await cluster.stop(*names, hand_over=False)
    for name in names:
        discard(cluster, name)
        import_node(cluster, name, file)
    await cluster.start()
    for node in cluster.nodes.values():
        assert await rows(node, ITEMS) == IMPORTED


async def test_another_schema_or_the_originals_path_is_refused_with_the_remedy(tmp_path):
    found(file := database(tmp_path / "a.db"), tmp_path / "n1")
    with pytest.raises(ConfigurationError) as raised:
        await cluster_of("CREATE TABLE items (name)", tmp_path).__aenter__()
    assert "fencepost machine import" in raised.value.next_step
    async with cluster_of(schema := dry_run(file)["schema"], tmp_path) as cluster:
        assert await rows(cluster.nodes["n1"], ITEMS) == IMPORTED
    shutil.copy(file, tmp_path / "n1.state")
    with pytest.raises(StateMismatch) as mismatch:
        await cluster_of(schema, tmp_path).__aenter__()
    assert "fencepost machine import" in mismatch.value.next_step


def test_a_scan_covers_every_row_of_a_file_in_utf_16(tmp_path, monkeypatch):
    """No file that a machine creates has this encoding."""
    monkeypatch.setattr(scan, "SLICE_ROWS", 7)
    script = f"""PRAGMA encoding = 'UTF-16le'; CREATE TABLE t (k TEXT PRIMARY KEY, v) WITHOUT ROWID;
        {NUMBERS} INSERT INTO t SELECT char(i * 97, 233) || i, 'é' || i FROM n WHERE i <= 30"""
    found(file := database(tmp_path / "a.db", script), tmp_path / "n1")
    schema = dry_run(file)["schema"]

    async def start():
        async with cluster_of(schema, tmp_path) as cluster:
            await cluster.nodes["n1"].propose("DELETE FROM t WHERE 0")

    asyncio.run(start())
    with opened(tmp_path / "n1.state", schema) as machine:
        seen = {tuple(slices(machine))}
        for number in range(1, 31):
            assert written(machine, f"UPDATE t SET v = 'è{number}' WHERE v = 'é{number}'")
            seen.add(tuple(slices(machine)))
    assert len(seen) == 31
