"""Making a data directory that does not exist yet."""

import pytest

from fencepost.base.errors import StorageError
from fencepost.storage.directory.identity import make_root
from fencepost.storage.disk import RealDisk


class OvertakenDisk(RealDisk):
    """Another process makes each directory just before this one, as the workers of a web server can."""

    def make_directory(self, path):
        path.mkdir()
        super().make_directory(path)


def test_another_process_may_make_the_directory_at_the_same_time(tmp_path):
    make_root(OvertakenDisk(), tmp_path / "var" / "data")
    assert (tmp_path / "var" / "data").is_dir()


def test_a_link_to_a_missing_directory_is_refused(tmp_path):
    (tmp_path / "data").symlink_to(tmp_path / "unmounted")
    with pytest.raises(StorageError, match="File exists"):
        make_root(RealDisk(), tmp_path / "data")
