"""What the commands that write files do with pipes, links, and the files of other users."""

import errno
import json
import os
import threading
from contextlib import redirect_stdout
from pathlib import Path

import pytest

from fencepost.cli.root import fencepost
from fencepost.server.config.cluster_files import replace_files
from fencepost.storage.backup import paths

from .directories import COMMITTED, make_directory
from .running import error_of, run, run_json

OTHER_USER = 4321
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


@pytest.fixture(autouse=True)
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    make_directory(tmp_path / "n1")


def save(file: str, *more: str):
    return run("snapshot", "save", file, "--data-dir", "n1", "-o", "json", *more)


def owners(folder: str) -> set[tuple[int, int]]:
    return {(path.stat().st_uid, path.stat().st_gid) for path in [Path(folder), *Path(folder).rglob("*")]}


def save_redirected(file: str) -> int:
    with open(file, "w", encoding="utf-8") as output, redirect_stdout(output):
        return fencepost.main(["snapshot", "save", "-", "--data-dir", "n1"], standalone_mode=False)


def test_standard_output_is_synced_only_if_it_is_a_regular_file(monkeypatch: pytest.MonkeyPatch) -> None:
    synced_sizes = []
    monkeypatch.setattr(paths, "fsync", lambda descriptor: synced_sizes.append(os.fstat(descriptor).st_size))
    assert save_redirected(os.devnull) == save_redirected("backup") == 0
    assert synced_sizes == [Path("backup").stat().st_size]


def test_saving_fails_if_standard_output_cannot_be_synced(monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    def broken_disk(descriptor: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(paths, "fsync", broken_disk)
    assert save_redirected("backup") != 0
    assert "syncing /dev/stdout" in capsys.readouterr().err


def test_a_backup_passes_through_standard_streams() -> None:
    saved = save("-")
    assert '"kind": "SnapshotSave"' in saved.stderr
    code, body = run_json("snapshot", "inspect", "-", input=saved.stdout_bytes)
    assert (code, body["file"], body["commands"]) == (0, "-", {"ledger": {"succeeded": 1}})
    assert body["checksum"] == json.loads(save("file").stdout)["checksum"]
    code, body = run_json("snapshot", "restore", "-", "new", "--node", "n1", input=saved.stdout_bytes)
    assert (code, body["index"]) == (0, COMMITTED)
    assert run("log", "verify", "new").exit_code == 0
    assert not Path("-").exists()


@pytest.mark.parametrize(
    "change", [lambda data: data[:-1], lambda data: data[:-20], lambda data: data[:512], lambda data: data * 2]
)
def test_a_stream_of_the_wrong_length_is_refused(change) -> None:
    result = run("snapshot", "inspect", "-", "-o", "json", input=change(save("-").stdout_bytes))
    assert error_of(result)["code"] == "SNAPSHOT_DAMAGED"


def test_a_named_pipe_is_written_and_read_in_place() -> None:
    os.mkfifo(pipe := Path("pipe"))
    received: list[bytes] = []
    reader = threading.Thread(target=lambda: received.append(pipe.read_bytes()), daemon=True)
    reader.start()
    assert save("pipe").exit_code == 0
    assert pipe.is_fifo()
    reader.join()
    threading.Thread(target=pipe.write_bytes, args=received, daemon=True).start()
    assert run_json("snapshot", "inspect", "pipe")[1]["index"] == COMMITTED


def test_saving_to_a_symbolic_link_keeps_the_link_and_its_targets_permissions() -> None:
    Path("store").mkdir()
    Path("store/old").touch(0o600)
    Path("latest").symlink_to("store/old")
    assert error_of(save("latest"))["code"] == "SNAPSHOT_EXISTS"
    assert save("latest", "--force").exit_code == 0
    assert Path("latest").is_symlink()
    assert Path("store/old").stat().st_mode & 0o777 == 0o600
    assert run("snapshot", "inspect", "store/old").exit_code == 0
    replace_files({Path("latest"): "a certificate"})
    assert Path("store/old").read_text() == "a certificate"


@pytest.mark.parametrize("deleted", [False, True])
def test_a_link_to_a_descriptor_is_written_in_place(deleted: bool) -> None:
    with open("held", "w+b") as held:
        Path("link").symlink_to(f"/dev/fd/{held.fileno()}")
        if deleted:
            os.unlink("held")
        assert save("link").exit_code == 0
        assert error_of(save("link"))["code"] == "SNAPSHOT_EXISTS"
        assert run_json("snapshot", "inspect", "-", input=held.read())[1]["index"] == COMMITTED
    assert {each.name for each in Path().iterdir()} - {"held"} == {"link", "n1"}
    assert Path("link").is_symlink()


def test_saving_to_closed_standard_output_fails(capsys) -> None:
    with redirect_stdout(None):
        assert fencepost.main(["snapshot", "save", "-", "--data-dir", "n1"], standalone_mode=False) == 2
    assert "standard output is closed" in capsys.readouterr().err


def test_a_directory_is_not_replaced() -> None:
    assert "not a regular file" in error_of(save("n1", "--force"))["message"]


@as_root
def test_a_replaced_backup_keeps_its_owner() -> None:
    Path("old").touch()
    os.chown("old", OTHER_USER, OTHER_USER)
    assert save("old", "--force").exit_code == 0
    assert owners("old") == {(OTHER_USER, OTHER_USER)}


@as_root
def test_files_that_root_recovers_or_restores_belong_to_the_directorys_owner() -> None:
    save("file")
    Path("service").mkdir(0o750)
    for path in [Path("service"), Path("n1"), *Path("n1").rglob("*")]:
        os.chown(path, OTHER_USER, OTHER_USER)
    assert run("cluster", "recover", "--unsafe", "--yes", "--data-dir", "n1").exit_code == 0
    assert run("snapshot", "restore", "file", "service/n1", "--node", "n1").exit_code == 0
    assert owners("n1") == owners("service") == {(OTHER_USER, OTHER_USER)}


def test_a_user_who_does_not_own_the_directory_may_not_recover_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: OTHER_USER)
    result = run("cluster", "recover", "--unsafe", "--yes", "--data-dir", "n1")
    assert (result.exit_code, "belongs to user" in result.stderr) == (2, True)
