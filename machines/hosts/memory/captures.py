"""Reads the state of a machine in memory outside of the node's snapshots, without keeping a large one in memory."""

import hashlib
import inspect
import os
import re
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from ....raft.node.runner import BlockingRunner, run_on
from ...applying.applier import own_bytes

SMALL_BYTES = 1 << 20
"""A saved state up to this size stays in memory. A generator also runs for this many bytes in one turn of the loop."""
_CHUNKS_IN_A_TURN = 1000
_TOKEN = re.compile(rb"[\w.-]+|.", re.DOTALL)


class Fingerprint(NamedTuple):
    size: int
    digest: bytes


class Capture:
    """Computes the fingerprint of a snapshot."""

    needs_loop = False
    """Whether reading the chunks failed on a thread, and worked only on the node's loop."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self._size = 0

    def _clear(self) -> None:
        self._hash = hashlib.sha256()
        self._size = 0

    def read(self, chunks: Iterable[bytes]) -> Fingerprint:
        """Take in more chunks, and return the fingerprint of all so far."""
        for chunk in chunks:
            self.add(own_bytes(chunk))
        return self.fingerprint

    @property
    def fingerprint(self) -> Fingerprint:
        return Fingerprint(self._size, self._hash.digest())

    def add(self, chunk: bytes) -> None:
        self._hash.update(chunk)
        self._size += len(chunk)

    async def take(self, machine: Any, runner: BlockingRunner) -> Fingerprint | None:
        """Read the snapshot of an idle machine; None if it has none. Its code runs where a node would run it."""
        if inspect.iscoroutinefunction(getattr(machine, "snapshot", None)):
            return None
        try:
            chunks = machine.snapshot()
            if inspect.isgeneratorfunction(machine.snapshot):
                return await self._read_on_loop(chunks, runner)
            with suppress(Exception):  # The chunks may come from a ``sqlite3`` cursor, which refuses other threads.
                return await run_on(runner, lambda: self.read(chunks))
            self._clear()
            fingerprint = await self._read_on_loop(iter(machine.snapshot()), runner)
        except Exception:  # ``snapshot`` is missing or unfinished; the machine still works until a snapshot is due.
            return None
        self.needs_loop = True
        return fingerprint

    async def _read_on_loop(self, chunks: Iterator[bytes], runner: BlockingRunner) -> Fingerprint:
        while part := _next_part(chunks):
            await run_on(runner, lambda: self.read(part))
        return await run_on(runner, lambda: self.read(()))


class SavedState(Capture):
    """Also keeps the chunks. A large state goes to a file without a name, which ends with the process."""

    def __init__(self, near: Path) -> None:
        super().__init__()
        # The system's folder for temporary files is the last choice, because it may be in memory.
        folder = next((str(each) for each in (near, near.parent) if os.access(each, os.W_OK)), None)
        self._file = tempfile.SpooledTemporaryFile(SMALL_BYTES, dir=folder)  # noqa: SIM115 - see close()

    def _clear(self) -> None:
        super()._clear()
        self._file.seek(0)
        self._file.truncate()

    def add(self, chunk: bytes) -> None:
        super().add(chunk)
        if self._size > SMALL_BYTES:
            self._file.rollover()  # Otherwise the chunk would be copied in memory first.
        self._file.write(len(chunk).to_bytes(8))
        self._file.write(chunk)

    def read(self, chunks: Iterable[bytes]) -> Fingerprint:
        fingerprint = super().read(chunks)
        self._file.flush()  # Flush now, or a forked child would write the buffer a second time.
        return fingerprint

    def chunks(self) -> Iterator[bytes]:
        self._file.seek(0)
        while length := self._file.read(8):
            yield self._file.read(int.from_bytes(length))

    def blocks(self) -> Iterator[bytes]:
        """The contents in pieces of a fair size, however small the chunks are."""
        chunks = self.chunks()
        while part := _next_part(chunks):
            yield b"".join(part)

    def differs_in_order(self, other: SavedState) -> bool:
        """Whether both are small and have the same words, as the snapshots of one set in two processes do."""
        if not self._size == other._size <= SMALL_BYTES:
            return False
        first, second = (Counter(_TOKEN.findall(b"".join(each.chunks()))) for each in (self, other))
        return first == second

    def close(self) -> None:
        with suppress(OSError):  # Closing flushes, which fails on a full disk.
            self._file.close()


def _next_part(chunks: Iterator[bytes]) -> list[bytes]:
    part, size = [], 0
    for chunk in map(own_bytes, chunks):
        part.append(chunk)
        size += len(chunk)
        if size >= SMALL_BYTES or len(part) == _CHUNKS_IN_A_TURN:
            break
    return part
