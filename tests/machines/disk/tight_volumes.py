"""A fourth node joins under writes, with the state on volumes that it fills to 70 %. Prints what happened as JSON.

    unshare --mount python tests/machines/disk/tight_volumes.py FOLDER [--megabytes 2000] [--apart]

The volumes are in memory, and exist only in that mount namespace.
"""

import argparse
import asyncio
import json
import random
import shutil
import subprocess
import time
from pathlib import Path

from fencepost import SqliteMachine
from fencepost.testing import Cluster

SCHEMA = "CREATE TABLE files (id INTEGER PRIMARY KEY, edits, body)"
ROW_BYTES, ROWS_AT_ONCE = 20_000, 250
BESIDE_STATE_BYTES = 10 << 20
"""The least that the log, the reserve and the WAL take."""
WRITERS = 8


def apply(db, context, row: int | None) -> None:
    if row is None:
        # The log records parameters. Bodies in them would leave the volume far fuller than 70 % before the join.
        db.executemany("INSERT INTO files VALUES (NULL, 0, zeroblob(?))", [(ROW_BYTES,)] * ROWS_AT_ONCE)
    else:
        body = context.index.to_bytes(8) * (ROW_BYTES // 8)
        db.execute("UPDATE files SET edits = edits + 1, body = ? WHERE id = ?", (body, row))


def totals(db):
    return db.execute("SELECT count(*), sum(edits) FROM files").fetchone()


def mount(path, size):
    path.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={int(size)}", "tmpfs", path], check=True)


def used_share(path):
    usage = shutil.disk_usage(path)
    return round(usage.used / usage.total, 3)


class Volumes(Cluster):
    """Each node has a volume. With ``apart``, its data directory has a second one, which is too small for the state."""

    def __init__(self, folder, size, apart):
        for name in ("n1", "n2", "n3", "n4"):
            mount(folder / "volumes" / name, (size + BESIDE_STATE_BYTES) / 0.7)
            if apart:
                mount(folder / "volumes" / name / "raft", 64 << 20)
            else:
                (folder / "volumes" / name / "raft").mkdir()
            (folder / name).symlink_to(folder / "volumes" / name / "raft")

        def machine(path):
            return SqliteMachine(folder / "volumes" / path.stem / "state.db", schema=SCHEMA, apply=apply)

        timing = {"election_timeout_s": 2, "heartbeat_s": 0.1}
        super().__init__(3, machine=machine, folder=folder, snapshot_entries=500, retained_entries=10, **timing)


async def run(folder, size, apart):
    async def write(seed):
        draw = random.Random(seed)
        while not ended.is_set():
            began = time.monotonic()
            await first.propose(draw.randrange(rows) + 1, id=f"{seed}-{len(waits)}", timeout_s=60)
            waits.append(time.monotonic() - began)
            for name in fullest:
                fullest[name] = max(fullest[name], used_share(folder / "volumes" / name))

    async with Volumes(folder, size, apart) as cluster:
        first, rows = cluster.nodes[await cluster.leader()], size // ROW_BYTES // ROWS_AT_ONCE * ROWS_AT_ONCE
        for number in range(rows // ROWS_AT_ONCE):
            await first.propose(None, id=f"fill-{number}", timeout_s=60)
        for node in cluster.nodes.values():
            await node.read(totals, timeout_s=120)
            await node.snapshot()
        before = used_share(folder / "volumes" / "n1")
        waits, fullest, ended = [], dict.fromkeys(("n1", "n2", "n3", "n4"), 0), asyncio.Event()
        async with asyncio.TaskGroup() as writers:
            for seed in range(WRITERS):
                writers.create_task(write(seed))
            began = time.monotonic()
            await first.add_member("n4", await cluster.start_new("n4"), learner=True, timeout_s=60)
            await cluster.nodes["n4"].read(lambda db: None, timeout_s=60 + size / 4e6)
            await first.promote_member("n4", timeout_s=60)
            took_s = time.monotonic() - began
            ended.set()
        found = [await node.read(totals, timeout_s=120) for node in cluster.nodes.values()]
        assert found == [(rows, len(waits))] * 4, found
        facts = {"state_bytes": (folder / "volumes/n4/state.db").stat().st_size, "used_before": before}
        return facts | {"fullest": fullest, "join_s": took_s, "writes": len(waits), "longest_write_s": max(waits)}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--megabytes", type=int, default=150)
    parser.add_argument("--apart", action="store_true")
    options = parser.parse_args()
    print(json.dumps(asyncio.run(run(options.folder.absolute(), options.megabytes * 10**6, options.apart))))
