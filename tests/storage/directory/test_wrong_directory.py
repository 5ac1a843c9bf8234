"""Each kind of wrong data directory is refused with a specific error code and left unchanged."""

from collections.abc import Callable

import pytest

from fencepost.base.errors import StorageError
from fencepost.raft.core.entry import HardState
from fencepost.storage.directory.formatting import RECOVERING, RESTORING
from fencepost.storage.directory.identity import DataDirectory, read_identity
from fencepost.testing.virtual.files.disk import SimDisk

from ..crashes import contents
from ..saved import FILE, restore, save, with_folder
from ..world import ROOT, entries, open_directory, opened


def used() -> SimDisk:
    disk = with_folder(SimDisk())
    with opened(disk) as log:
        log.wait(log.write(entries(1, 2), hard_state=HardState(1, "")))
    save(disk)
    return disk


def as_another_node(disk: SimDisk) -> None:
    open_directory(disk, node_id="n2")


def as_another_cluster(disk: SimDisk) -> None:
    open_directory(disk, cluster_id="c2")


def twice(disk: SimDisk) -> None:
    directory = open_directory(disk)
    try:
        open_directory(disk)
    finally:
        directory.close()


def without_its_identity(disk: SimDisk) -> None:
    disk.unlink(ROOT / "identity")
    open_directory(disk)


def over_foreign_files(disk: SimDisk) -> None:
    disk.open(FILE.parent / "thesis.tex", create=True).close()
    DataDirectory.open(FILE.parent, cluster_id="c1", node_id="n1", voters=("n1",), disk=disk)


def restored_over_data(disk: SimDisk) -> None:
    restore(disk)


def in_the_middle_of_a_restore(disk: SimDisk) -> None:
    disk.rename(ROOT / "identity", ROOT / RESTORING)
    open_directory(disk)


def in_the_middle_of_a_recovery(disk: SimDisk) -> None:
    disk.open(ROOT / RECOVERING, create=True).close()
    open_directory(disk)


def read_where_there_is_none(disk: SimDisk) -> None:
    read_identity(disk, ROOT / "log")


@pytest.mark.parametrize(
    ("act", "code", "exit_code"),
    [
        (as_another_node, "DIRECTORY_OTHER_NODE", 2),
        (as_another_cluster, "DIRECTORY_OTHER_CLUSTER", 2),
        (twice, "DIRECTORY_LOCKED", 2),
        (without_its_identity, "IDENTITY_MISSING", 8),
        (over_foreign_files, "DIRECTORY_OCCUPIED", 2),
        (restored_over_data, "DIRECTORY_OCCUPIED", 2),
        (in_the_middle_of_a_restore, "DIRECTORY_UNFINISHED", 2),
        (in_the_middle_of_a_recovery, "DIRECTORY_UNFINISHED", 2),
        (read_where_there_is_none, "DIRECTORY_MISMATCH", 2),
    ],
)
def test_error_code_names_the_problem(act: Callable[[SimDisk], None], code: str, exit_code: int) -> None:
    disk = used()
    with pytest.raises(StorageError) as caught:
        act(disk)
    assert (caught.value.code, caught.value.exit_code) == (code, exit_code)
    assert caught.value.next_step


@pytest.mark.parametrize("act", [as_another_node, as_another_cluster, restored_over_data])
def test_refused_directory_is_unchanged(act: Callable[[SimDisk], None]) -> None:
    disk = used()
    before = contents(disk.node(ROOT))
    with pytest.raises(StorageError):
        act(disk)
    assert contents(disk.node(ROOT)) == before


@pytest.mark.parametrize("folders", [["log"], ["log", "snapshots"]])
def test_a_directory_with_only_empty_folders_is_new(tmp_path, folders):
    for name in folders:
        (tmp_path / name).mkdir()
    directory = DataDirectory.open(tmp_path, cluster_id="c1", node_id="n1", voters=("n1",))
    directory.close()
    assert directory.created
