"""``snapshot restore --drill`` and ``cluster allow``. ``end_to_end/test_drill.py`` adds a living cluster."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from fencepost.base.drills import is_drill
from fencepost.raft.core.configuration import Configuration
from fencepost.server.drill import watching
from fencepost.storage.backup.restore import drill_configuration
from fencepost.storage.directory.identity import read_identity
from fencepost.storage.disk import RealDisk

from ..waiting import eventually
from .directories import make_backup, make_directory
from .drills import drill_cluster, restored
from .running import run, run_json

LIVING = Configuration(("n1", "n2"), addresses=(("n1", "a:1"), ("n2", "b:1")))


@pytest.fixture(autouse=True)
def no_watch(monkeypatch):
    monkeypatch.setattr(watching, "WATCH_S", 0)


def cli(cluster, *words):
    return run(*words, "--endpoints", cluster.endpoints)


def waits(cluster):
    return "fencepost cluster allow ledger" in cli(cluster, "status").stdout


def origin_of(path):
    return read_identity(RealDisk(), path).origin


def test_drill_keeps_no_address_of_the_living_nodes():
    assert drill_configuration(Configuration(("n1",), addresses=(("n1", "a:1"),)), None).addresses == ()
    assert drill_configuration(LIVING, {"n1": "c:1", "n2": "c:2"}).addresses == (("n1", "c:1"), ("n2", "c:2"))
    with pytest.raises(Exception, match="b:1 is the address of the living node n2"):
        drill_configuration(LIVING, {"n1": "c:1", "n2": "b:1"})


def test_drill_of_a_cluster_needs_its_own_nodes_and_stays_one_after_a_forced_recovery(tmp_path):
    backup, directory = make_backup(tmp_path / "backup", make_directory(tmp_path / "real")).path, tmp_path / "drill"
    restore = "snapshot", "restore", str(backup), str(directory), "--drill", "--node", "n1"
    assert ("--nodes n1=HOST:PORT" in run(*restore).stderr, directory.exists()) == (True, False)
    _, body = run_json(*restore, "--nodes", "n1=127.0.0.1:1,n2=127.0.0.1:2")
    assert (body["drill"], body["next"][0].endswith(" --drill"), is_drill(origin_of(directory))) == (True, True, True)
    assert run("cluster", "recover", "--unsafe", "--yes", "--data-dir", str(directory)).exit_code == 0
    assert is_drill(origin_of(directory))
    assert "forced recovery" in origin_of(directory)


@pytest.mark.slow
def test_resource_is_claimed_only_in_the_file_that_was_allowed(tmp_path):
    def claimed_by(folder):
        with closing(sqlite3.connect(tmp_path / folder / "ledger.db")) as database:
            return database.execute("SELECT incarnation FROM fencepost_fence").fetchone()[0]

    def reports(error):
        eventually(lambda: error in drill.client.status().resources["ledger"].last_error, within_s=30, what=error)

    with drill_cluster(tmp_path) as drill:
        reports("may not use it yet")
        assert claimed_by("drill") == 1
        assert cli(drill, "cluster", "allow", "ledger").exit_code == 0
        eventually(lambda: claimed_by("drill") == 2, within_s=30, what="the claim")
        file = tmp_path / "drill" / "n1.toml"
        file.write_text(file.read_text().replace("ledger.db", "../real/ledger.db"))
        assert cli(drill, "node", "reload").exit_code == 0
        reports("another place")
        assert (claimed_by("real"), waits(drill)) == (1, True)


@pytest.mark.slow
def test_backup_of_a_drill_has_neither_its_mark_nor_its_permits(tmp_path):
    with drill_cluster(tmp_path) as drill:
        assert waits(drill)
        assert cli(drill, "cluster", "allow", "ledger").exit_code == 0
        eventually(lambda: not waits(drill), within_s=30, what="the claim")
        plain, again = restored(tmp_path / "plain", drill), restored(tmp_path / "again", drill, "--drill")
    shutil.copy(tmp_path / "drill" / "ledger.db", tmp_path / "plain")
    with plain:
        plain.client.release_cluster()
        eventually(lambda: cli(plain, "check", "fences").exit_code == 0, within_s=60, what="the claim")
        assert "drill" not in cli(plain, "status").stdout
    (tmp_path / "again" / "ledger.db").symlink_to(tmp_path / "drill" / "ledger.db")
    with again:
        assert waits(again)
