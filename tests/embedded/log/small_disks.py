"""Fake disks that count a log's real file."""

import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from fencepost.embedded.log import machine

MIB = 1 << 20


@pytest.fixture(name="disks")
def small_disks(monkeypatch):
    """The size of each node's disk."""
    sizes = {}

    def disk_usage(path):
        total = sizes.get(path.stem, 1000 * MIB)
        return SimpleNamespace(total=total, free=total - pages_of(path))

    monkeypatch.setattr(machine, "shutil", SimpleNamespace(disk_usage=disk_usage))
    return sizes


def pages_of(path):
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as db:
        return db.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size").fetchone()[0]
