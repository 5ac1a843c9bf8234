"""Opens the snapshot store of a simulated disk."""

from fencepost.storage.snapshots.store import FileSnapshotStore, admit_all
from fencepost.testing.virtual.files.disk import SimDisk

from .world import open_directory


def open_store(disk: SimDisk) -> FileSnapshotStore:
    directory = open_directory(disk)
    try:
        return FileSnapshotStore.open(directory, admit=admit_all)
    finally:
        directory.close()
