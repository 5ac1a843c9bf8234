"""``--hold`` and ``cluster release`` without a source. ``runtime/sources/test_hold.py`` has those with one."""

import os
import pty
import shlex
import shutil
import subprocess
import sys
from contextlib import suppress

import pytest

from fencepost import Command, Wait
from fencepost.base.errors import Busy, StorageFormatUnknown
from fencepost.storage.backup import forced_recovery
from fencepost.storage.directory.formatting import DRILL_FORMAT, IDENTITY
from fencepost.storage.directory.identity import read_identity
from fencepost.storage.disk import RealDisk
from fencepost.storage.statefiles import read_state

from ..waiting import eventually
from .directories import make_backup, make_directory
from .drills import held_cluster, restored
from .nodes import THREE, Cluster
from .running import PROGRAM, environment, run, run_json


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


def test_restore_prints_the_way_to_the_release_and_is_no_drill(tmp_path, backup):
    restore = "snapshot", "restore", backup, str(tmp_path / "new"), "--node", "n1", "--hold"
    assert (run(*restore, "--drill").exit_code, (tmp_path / "new").exists()) == (2, False)
    _, body = run_json(*restore)
    assert (body["hold"], body["next"][0].endswith(" --hold"), is_held(tmp_path / "new")) == (True, True, True)
    assert body["next"][-2:] == ["fencepost cluster release --dry-run", "fencepost cluster release"]
    with pytest.raises(StorageFormatUnknown):
        read_state(RealDisk(), tmp_path / "new" / IDENTITY, IDENTITY, DRILL_FORMAT)


TYPED = "set -m; LINE; exit $?"  # Job control is what makes a shell interactive for its commands.
SCRIPT = "set -m; (LINE; exit $?); exit $?"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shell", "file", "options", "answer", "is_restored"),
    [(TYPED, file, "", answer, answer == "y") for file in ("FILE", "-") for answer in "ny"]
    + [(TYPED, "FILE", each, "", True) for each in ("--yes", "--hold")]
    + [(SCRIPT, "FILE", "", "", True), (SCRIPT, "-", "", "", True), ("exec LINE", "FILE", "", "", True)],
)
def test_restore_without_a_hold_asks_only_if_it_was_typed(tmp_path, backup, shell, file, options, answer, is_restored):
    line = f"{shlex.join(PROGRAM)} snapshot restore {file.replace('FILE', backup)} new --node n1 {options}"
    line = shell.replace("LINE", f"cat {backup} | {line}" if file == "-" else line)
    session = [
        sys.executable,
        "-c",
        "import os, sys; os.login_tty(0); os.execvp('sh', ['sh', '-c', sys.argv[1]])",
        line,
    ]
    terminal, inner = pty.openpty()
    with subprocess.Popen(session, stdin=inner, cwd=tmp_path, env=environment()) as process:
        os.close(inner)
        os.write(terminal, f"{answer}\n".encode())
        shown = b""
        with suppress(OSError):  # Linux ends a terminal's output with an error.
            while chunk := os.read(terminal, 4096):
                shown += chunk
    os.close(terminal)
    assert (b"Restore anyway?" in shown, process.returncode == 0) == (bool(answer), is_restored), shown
    assert ((tmp_path / "new").exists(), b"without --hold" in shown) == (is_restored, options != "--hold")


def test_recovery_keeps_a_hold_and_a_drill(tmp_path, backup):
    assert (recover(tmp_path / "real")["hold"], is_held(tmp_path / "real")) == (False, False)
    assert (recover(tmp_path / "real", "--hold")["hold"], is_held(tmp_path / "real")) == (True, True)
    assert (recover(tmp_path / "real")["hold"], is_held(tmp_path / "real")) == (True, True)
    run("snapshot", "restore", backup, str(tmp_path / "drill"), "--drill", "--node", "n1", "--nodes", "n1=127.0.0.1:1")
    assert not recover(tmp_path / "drill", "--hold")["hold"]
    assert read_identity(RealDisk(), tmp_path / "drill").origin.startswith("drill")


@pytest.mark.parametrize(("step", "first"), [("_append", True), ("_append", False), ("_finish", False)])
def test_interrupted_recovery_is_held_if_either_run_asks_for_that(tmp_path, monkeypatch, step, first):
    def interrupt(*_):
        raise KeyboardInterrupt

    make_directory(tmp_path / "n1")
    with monkeypatch.context() as patch:
        patch.setattr(forced_recovery, step, interrupt)
        run("cluster", "recover", "--unsafe", "--data-dir", str(tmp_path / "n1"), "--yes", *["--hold"] * first)
    assert (recover(tmp_path / "n1", *["--hold"] * (not first))["resumed"], is_held(tmp_path / "n1")) == (True, True)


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
def test_release_lasts_but_a_later_restore_or_recovery_starts_afresh(tmp_path):
    with held_cluster(tmp_path) as held:
        path = held.nodes["n1"].directory.path
        assert cli(held, "cluster", "release").exit_code == 0
        again, plain = restored(tmp_path / "again", held, "--hold"), restored(tmp_path / "plain", held)
        drill = restored(tmp_path / "rehearsal", held, "--drill")
    assert read_state(RealDisk(), path / IDENTITY, IDENTITY, 2)["released"]
    with again, plain, drill:
        assert "is held" in cli(again, "status").stdout
        assert "not restored or recovered with --hold" in cli(plain, "cluster", "release").stderr
        assert "cluster allow" in cli(drill, "cluster", "release").stderr
    assert not recover(path)["hold"]
    recover(path, "--hold")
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
        words = str(tmp_path / "backup"), str(held.folder / name), "--hold", "--node", name, "--nodes", nodes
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
@pytest.mark.parametrize("level", [1, 2, 4, 5, 7])
def test_printed_commands_release_a_backup_of_any_feature_level(tmp_path, level):
    real = Cluster(tmp_path / "real")
    file = tmp_path / "real" / "n1.toml"
    file.write_text(file.read_text().replace("[cluster]\n", f"[cluster]\ninitial_level = {level}\n"))
    with real:
        held = restored(tmp_path / "held", real, "--hold")
    shutil.copy(tmp_path / "real" / "ledger.db", tmp_path / "held")
    with held:
        credit(held, "a")
        steps = [each.partition(":  fencepost ")[2] for each in held.client.status().findings[0].remedy.split(";")]
        assert (steps[0] == "cluster upgrade") == (level < 5)
        assert [cli(held, *each.split()).exit_code for each in steps] == [0] * len(steps)
        held.wait_for("a", "succeeded")
