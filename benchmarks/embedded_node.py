"""One process of :mod:`benchmarks.embedded`: a node, and the callers that it is told to run.

Each line of stdin is a JSON list: ``["role"]``, ``["count"]``, or ``["write" or "read", callers, seconds]``, which is
answered with the number of operations and the seconds that they took.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sys
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from fencepost import Node, NodeSettings
from fencepost.runtime.config.cluster_files import client_address

VALUE = b"v" * 200


class Register:
    def __init__(self) -> None:
        self.count, self.value = 0, b""

    def apply(self, index: int, term: int, command: bytes) -> int:
        self.count, self.value = self.count + 1, command
        return self.count

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d" % self.count, self.value]

    def restore(self, chunks: Iterable[bytes]) -> None:
        count, self.value = chunks
        self.count = int(count)


async def serve_fencepost(name: str, own: str, others: dict[str, str], folder: Path) -> None:
    async def caller(operation: str, end: float) -> int:
        count = 0
        while not count or time.perf_counter() < end:
            if operation == "write":
                await node.propose(VALUE)
            elif await node.read(lambda: register.value) != VALUE:
                raise RuntimeError("a read missed the acknowledged writes")
            count += 1
        return count

    register = Register()
    settings = NodeSettings(
        cluster_id="bench", node_id=name, data_dir=folder / name, peer=own, client=client_address(own), peers=others
    )
    async with Node(settings, register) as node:
        while line := await asyncio.to_thread(sys.stdin.readline):
            answer: object
            match json.loads(line):
                case ["role"]:
                    answer = node.status.role if node.status.leader else "none"
                case ["count"]:
                    answer = register.count
                case [operation, callers, seconds]:
                    began = time.perf_counter()
                    counts = await asyncio.gather(*(caller(operation, began + seconds) for _ in range(callers)))
                    answer = sum(counts), time.perf_counter() - began
            print(json.dumps(answer), flush=True)


def serve_pysyncobj(name: str, own: str, others: dict[str, str], folder: Path, *, batched: bool) -> None:
    from pysyncobj import SyncObj, SyncObjConf, replicated

    class Replicated(SyncObj):
        count, value = 0, b""

        @replicated
        def put(self, value: bytes) -> int:
            self.count, self.value = self.count + 1, value
            return self.count

    # With these short timers the leader often resends entries, and its followers log a warning each time.
    logging.getLogger("pysyncobj").addHandler(logging.NullHandler())
    options = SyncObjConf(
        journalFile=str(folder / f"{name}.journal"),
        fullDumpFile=str(folder / f"{name}.dump"),
        appendEntriesUseBatch=batched,
        appendEntriesPeriod=0.002,
        autoTickPeriod=0.001,
        raftMinTimeout=1.0,
        raftMaxTimeout=2.0,
        connectionRetryTime=0.1,
    )
    node = Replicated(own, list(others.values()), options)
    for line in sys.stdin:
        answer: object
        match json.loads(line):
            case ["role"]:
                leader = node.getStatus()["leader"]
                answer = "none" if leader is None else "leader" if str(leader) == own else "follower"
            case ["count"]:
                answer = node.count
            case [_, callers, seconds]:
                answer = _write_with_callbacks(node, callers, seconds)
        print(json.dumps(answer), flush=True)


def _write_with_callbacks(node: Any, callers: int, seconds: float) -> tuple[int, float]:
    """Each caller is a chain of callbacks on PySyncObj's own thread, which is cheaper than a blocked thread each."""
    began, errors, ended = time.perf_counter(), [], threading.Semaphore(0)

    def done(_result: object, error: int) -> None:
        errors.append(error)
        if not error and time.perf_counter() < began + seconds:
            node.put(VALUE, callback=done)
        else:
            ended.release()

    for _ in range(callers):
        node.put(VALUE, callback=done)
    if not all(ended.acquire(timeout=seconds + 60) for _ in range(callers)) or any(errors):
        raise RuntimeError(f"PySyncObj failed a write; error codes {sorted(set(errors))}")
    return len(errors), time.perf_counter() - began


def main() -> None:
    system, name, peers, folder = sys.argv[1:]
    others = json.loads(peers)
    own = others.pop(name)
    if system == "fencepost":
        asyncio.run(serve_fencepost(name, own, others, Path(folder)))
    else:
        serve_pysyncobj(name, own, others, Path(folder), batched=system.endswith("batched"))


if __name__ == "__main__":
    main()
