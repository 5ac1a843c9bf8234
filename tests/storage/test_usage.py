"""The size of a node's data."""

from fencepost.storage.directory.identity import DataDirectory
from fencepost.storage.directory.usage import MEASURE_EVERY_NS, DataSize


def test_size_counts_data_and_a_machines_files_and_is_measured_at_intervals(tmp_path):
    directory, now = DataDirectory.open(tmp_path / "n1", cluster_id="c", node_id="n1", voters=["n1"]), 0
    try:
        size = DataSize(directory, lambda: {"database": 4000, "wal": 300}, lambda: now)
        empty = size()
        assert 4300 <= empty < 5000, "the reserve is no data"
        directory.snapshots_path.mkdir(exist_ok=True)
        (directory.log_path / "1.log").write_bytes(b"x" * 20)
        (directory.log_path / "spare.tmp").write_bytes(b"x" * 500)
        (directory.snapshots_path / "1.volume").write_bytes(b"x")
        now = MEASURE_EVERY_NS - 1
        assert size() == empty
        now += 1
        assert size() == empty + 21
    finally:
        directory.close()
