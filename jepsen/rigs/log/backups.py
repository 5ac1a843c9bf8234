"""Backs up and restores a log's cluster, in the simulation and in real processes."""

import os
from collections.abc import Callable
from concurrent.futures import Executor, Future
from pathlib import Path
from typing import Any
from unittest.mock import patch

from ....client import backup
from ....embedded.node import Node
from ....storage.backup.files import read_backup
from ....storage.backup.restore import restore_directory, restored_configuration
from ....storage.disk import Disk, RealDisk
from ....testing.embedded.simulator import Simulator
from ....testing.virtual.files.disk import SimDisk


class _WithoutThread(Executor):
    def submit[T](self, work: Callable[..., T], /, *args: Any, **options: Any) -> Future[T]:
        done = Future[T]()
        done.set_result(work(*args, **options))
        return done


async def save_in_simulation(node: Node[Any, Any], path: Path) -> None:
    """A backup is written by a thread, for which virtual time would not wait."""
    with patch.object(backup, "ThreadPoolExecutor", lambda *_: _WithoutThread()):
        await node.backup(path)


def restore(path: Path, data_dir: Path, node: str, simulator: Simulator | None = None) -> None:
    """Make a node's data directory from a backup, as ``fencepost snapshot restore`` does. A simulated disk is wiped."""
    disk: Disk = RealDisk()
    entropy: Callable[[int], bytes] = os.urandom
    if simulator is not None:
        disk = simulator._disks[data_dir] = simulated = SimDisk()
        content, path, entropy = path.read_bytes(), Path("/backup"), simulator.platform(data_dir).entropy
        simulated.open(path, create=True).write_at(0, [content])
    file = read_backup(disk, path)
    restore_directory(
        data_dir,
        file,
        node_id=node,
        configuration=restored_configuration(file.label.snapshot.configuration, None),
        incarnation=file.label.incarnation + 1,
        read_state=list,
        disk=disk,
        entropy=entropy,
    )
