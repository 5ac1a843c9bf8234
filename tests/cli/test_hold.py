"""The hold and ``cluster release`` without a source. ``sources/test_hold.py`` has those with one."""

import shutil

import pytest

from fencepost import Command, Wait
from fencepost.base.errors import Busy, StorageFormatUnknown
from fencepost.storage.backup import forced_recovery
from fencepost.storage.directory.formatting import DRILL_FORMAT, IDENTITY, RECOVERING
from fencepost.storage.directory.identity import read_identity
from fencepost.storage.disk import RealDisk
from fencepost.storage.statefiles import read_state, write_state

from ..floor import without_floor
from ..storage.unheld import as_if_never_held
from ..waiting import eventually
from .directories import make_backup, make_directory
from .drills import held_cluster, restored
from .nodes import THREE, Cluster
from .running import run, run_json


def cli(cluster, *words):
    return run(*words, "--endpoints", cluster.endpoints)


def is_held(path):
    return read_identity(RealDisk(), path).is_held


def recover(path, *options):
    return run_json("cluster", "recover", "--unsafe", "--data-dir", str(path), "--yes", *options)[1]


def credit(cluster, name):
    cluster.client.submit(Command(name, "ledger", "credit", "", {"account": "a", "cents": 1}), wait=Wait.COMMITTED)


@pytest.fixture
def backup(tmp_path):
    return str(make_backup(tmp_path / "backup", make_directory(tmp_path / "real")).path)


@pytest.mark.parametrize("options", [[], ["--hold"], ["--yes"]])
def test_every_restore_holds_and_prints_the_way_to_the_release(tmp_path, backup, options):
    restore = "snapshot", "restore", backup, str(tmp_path / "new"), "--node", "n1", *options
    assert (run(*restore, "--hold", "--drill").exit_code, (tmp_path / "new").exists()) == (2, False)
    _, body = run_json(*restore)
    assert (body["hold"], is_held(tmp_path / "new")) == (True, True)
    assert body["next"][-2:] == ["fencepost cluster release --dry-run", "fencepost cluster release"]
    with pytest.raises(StorageFormatUnknown):
        read_state(RealDisk(), tmp_path / "new" / IDENTITY, IDENTITY, DRILL_FORMAT)


def test_recovery_holds_unless_it_keeps_a_drill(tmp_path, backup):
    for options in ([], ["--hold"]):
        assert (recover(tmp_path / "real", *options)["hold"], is_held(tmp_path / "real")) == (True, True)
    run("snapshot", "restore", backup, str(tmp_path / "drill"), "--drill", "--node", "n1", "--nodes", "n1=127.0.0.1:1")
    assert not recover(tmp_path / "drill", "--hold")["hold"]
    assert read_identity(RealDisk(), tmp_path / "drill").origin.startswith("drill")


@pytest.mark.parametrize("step", ["_append", "_finish"])
def test_recovery_that_an_older_release_began_without_a_hold_ends_with_one(tmp_path, monkeypatch, step):
    def interrupt(*_):
        raise KeyboardInterrupt

    make_directory(path := tmp_path / "n1")
    with monkeypatch.context() as patch:
        patch.setattr(forced_recovery, step, interrupt)
        run("cluster", "recover", "--unsafe", "--data-dir", str(path), "--yes")
    plan = read_state(RealDisk(), path / RECOVERING, RECOVERING, 2)
    assert plan.pop("hold")
    write_state(RealDisk(), path / RECOVERING, RECOVERING, plan)
    as_if_never_held(RealDisk(), path)
    assert (recover(path)["resumed"], is_held(path)) == (True, True)


@pytest.mark.slow
def test_directory_that_an_older_release_restored_without_a_hold_goes_on_working(tmp_path):
    cluster = held_cluster(tmp_path)
    as_if_never_held(RealDisk(), cluster.folder / "n1")
    with cluster:
        credit(cluster, "a")
        cluster.wait_for("a", "succeeded")
        assert "is not held" in cli(cluster, "cluster", "release").stderr


@pytest.mark.slow
def test_held_cluster_is_ready_but_not_healthy_and_grants_no_lease(tmp_path):
    with held_cluster(tmp_path) as held:
        assert cli(held, "wait", "--for", "ready").exit_code == 0
        for words in (["status"], ["check", "health"], ["cluster", "losses"]):
            assert "then run:  fencepost cluster release" in cli(held, *words).output
        assert cli(held, "check", "health").exit_code == 8
        lease = {"session": bytes(16), "leases": [(1, "job", 5000, "me", False)]}
        with pytest.raises(Busy, match="is held"):
            held.client.call("lease.grant", lease, leader=True, timeout_s=0.5)
        credit(held, "a")
        assert "cluster release" in cli(held, "command", "show", "a").stdout
        assert cli(held, "cluster", "release").stdout.endswith("\nreleased\n")
        held.wait_for("a", "succeeded")
        held.client.call("lease.grant", lease, leader=True)
        assert cli(held, "cluster", "release").stdout == "the cluster was released before\n"
        assert cli(held, "check", "health", "--strict").exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize(("on_dead", "due"), [("block", ["free"]), ("continue", ["behind", "free"])])
def test_preview_leaves_out_the_commands_that_a_dead_letter_blocks(tmp_path, on_dead, due):
    with Cluster(tmp_path / "real", handlers=True, on_dead=on_dead) as real:
        assert real.client.submit(Command("letter", "bank", "decline", "a")).state == "dead"
        assert real.client.submit(Command("expired", "bank", "pay", "b", deadline_ns=1)).state == "dead"
        held = restored(tmp_path / "held", real, handlers=True, on_dead=on_dead)
    with held:
        for name, lane in (("behind", "a"), ("free", "b")):
            held.client.submit(Command(name, "bank", "pay", lane), wait=Wait.COMMITTED)
        body = run_json("cluster", "release", "--dry-run", "--endpoints", held.endpoints)[1]
    assert (body["due"], [each["id"] for each in body["commands"]]) == (len(due), due)


@pytest.mark.slow
@pytest.mark.parametrize("target", [("ledger", "credit"), ("bank", "pay")])
def test_cancelling_during_a_hold_reads_as_the_success_that_it_is(tmp_path, target):
    with Cluster(tmp_path / "real", handlers=True) as real:
        real.add("in-doubt", "doubtful")
        real.call("resource.pause", name=target[0])
        for name in ("a", "b1", "b2"):
            real.client.submit(Command(name, *target), wait=Wait.COMMITTED)
        held = restored(tmp_path / "held", real, handlers=True)
    with held:
        held.call("resource.resume", name=target[0])
        for words in (["--prefix", "b", "--yes"], ["a"], ["doubtful"]):
            result = cli(held, "command", "cancel", *words)
            assert (result.exit_code, "error" in result.stdout.lower(), "warning:" in result.stderr) == (
                0,
                False,
                False,
            )
            assert "the cancellation is recorded" in result.stdout
            assert "only after the release" in result.stdout
        assert "would start at once: 0" in cli(held, "cluster", "release", "--dry-run").stdout


@pytest.mark.slow
def test_release_lasts_but_a_later_restore_or_recovery_starts_afresh(tmp_path):
    with held_cluster(tmp_path) as held:
        path = held.nodes["n1"].directory.path
        assert cli(held, "cluster", "release").exit_code == 0
        again = restored(tmp_path / "again", held)
        drill = restored(tmp_path / "rehearsal", held, "--drill")
    assert read_state(RealDisk(), path / IDENTITY, IDENTITY, 2)["released"]
    with again, drill:
        assert "is held" in cli(again, "status").stdout
        assert "cluster allow" in cli(drill, "cluster", "release").stderr
    recover(path)
    with Cluster(tmp_path / "drill") as recovered:
        assert "is held" in cli(recovered, "status").stdout


@pytest.mark.slow
def test_hold_and_release_reach_new_leaders_and_members(tmp_path):
    with Cluster(tmp_path / "real") as real:
        assert cli(real, "snapshot", "save", str(tmp_path / "backup")).exit_code == 0
    held = Cluster(tmp_path / "held", THREE, spare=("n4", "n5"), leader="n1", election_timeout="3s")
    shutil.copy(tmp_path / "real" / "ledger.db", tmp_path / "held")
    nodes = ",".join(f"{name}={held.peers[name]}" for name in THREE)
    for name in THREE:
        words = str(tmp_path / "backup"), str(held.folder / name), "--node", name, "--nodes", nodes
        assert run("snapshot", "restore", *words).exit_code == 0

    def join_and_lead(name):
        file = held.folder / f"{name}.toml"
        file.write_text(file.read_text().replace("[cluster]\n", "[cluster]\nincarnation = 2\n"))
        held.start(name)
        added = cli(held, "member", "add", name, held.peers[name])
        assert added.exit_code == 0, added.output
        assert cli(held, "cluster", "transfer-leader", name).exit_code == 0
        eventually(lambda: held.nodes[name].effects.acting, within_s=30, what="the new leader")

    with held:
        credit(held, "a")
        join_and_lead("n4")
        assert (is_held(held.folder / "n4"), held.get("a")["attempt"]) == (True, 0)
        assert cli(held, "cluster", "release").exit_code == 0
        held.wait_for("a", "succeeded")
        join_and_lead("n5")
        credit(held, "b")
        held.wait_for("b", "succeeded")
        assert not any(is_held(held.folder / name) for name in held.nodes)


@pytest.mark.slow
@pytest.mark.parametrize("level", [1, 4, 7])
def test_printed_commands_release_a_backup_of_any_feature_level(tmp_path, level):
    real = Cluster(tmp_path / "real")
    file = tmp_path / "real" / "n1.toml"
    file.write_text(file.read_text().replace("[cluster]\n", f"[cluster]\ninitial_level = {level}\n"))
    with without_floor(), real:
        assert real.client.status().feature_level == level
        held = restored(tmp_path / "held", real)
    shutil.copy(tmp_path / "real" / "ledger.db", tmp_path / "held")
    with held:
        credit(held, "a")
        steps = [each.partition(":  fencepost ")[2] for each in held.client.status().findings[0].remedy.split(";")]
        assert [cli(held, *each.split()).exit_code for each in steps] == [0] * len(steps)
        held.wait_for("a", "succeeded")
