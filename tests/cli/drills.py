"""A drill or a held cluster of one node in the test's process."""

import shutil
from pathlib import Path
from typing import Any

from .nodes import Cluster
from .running import run


def restored(folder: Path, cluster: Cluster, *options: str, **keywords: Any) -> Cluster:
    """Save a running cluster, and return one in ``folder`` that is restored from it and not started yet."""
    new, backup = Cluster(folder, **keywords), str(folder / "backup")
    assert run("snapshot", "save", backup, "--endpoints", cluster.endpoints).exit_code == 0
    data_dir = folder / cluster.nodes["n1"].directory.path.name
    assert run("snapshot", "restore", backup, str(data_dir), *options).exit_code == 0
    return new


def held_cluster(folder: Path) -> Cluster:
    return drill_cluster(folder, options=())


def drill_cluster(folder: Path, options: tuple[str, ...] = ("--drill",)) -> Cluster:
    """Its resource ``ledger`` is a copy of that of a cluster which has stopped."""
    folder.mkdir(exist_ok=True)
    with Cluster(folder / "real") as real:
        drill = restored(folder / "drill", real, *options)
    shutil.copy(folder / "real" / "ledger.db", folder / "drill")
    return drill
