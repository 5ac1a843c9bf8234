"""Leases, queues and checkpoints, with their digest and snapshot format.

A scope has no record of its own. Its tokens are made from log indexes, which always rise, so nothing has to be
remembered about a scope that is not in use.
"""

import struct
from collections import OrderedDict
from collections.abc import Iterable, Iterator

import msgspec
from google_crc32c import value as crc32c

from ...base.errors import StateMiscounted, StorageCorrupt, StorageFormatUnknown
from .codec import encode

FORMAT_VERSION = 1
CHUNK_ROWS = 256
CHECKPOINT_OVERHEAD_BYTES = 400
"""The bytes that each checkpoint counts in addition to its data, for the scope's name and the table entry."""
_DIGEST = struct.Struct(">BQ")


class Lease(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One client's lease on one scope, held or waiting. Immutable, so that a snapshot can share it."""

    key: bytes
    created: int
    """The index of the log entry that created the lease."""
    scope: str
    ttl_ms: int
    holder: str
    token: str = ""
    """Empty while the lease waits in its scope's queue."""
    since_ns: int = 0
    resigned: bool = False
    checkpoint_sequence: int = 0


_CHUNK = msgspec.msgpack.Decoder(tuple[list[Lease], dict[str, bytes]])


class State:
    def __init__(self) -> None:
        self.leases: dict[bytes, Lease] = {}
        """The leases by key, in the order of their creation. Waiting leases get their scope in this order too."""
        self.holders: dict[str, Lease] = {}
        self.queues: dict[str, OrderedDict[bytes, None]] = {}
        self.checkpoints: dict[str, bytes] = {}
        self.checkpoint_bytes = 0
        self._sum = 0

    @property
    def waiters(self) -> int:
        return len(self.leases) - len(self.holders)

    def put(self, lease: Lease) -> None:
        old = self.leases.get(lease.key)
        if old is not None:
            self._unlink(old)
        self.leases[lease.key] = lease
        self._sum += crc32c(encode(lease))
        if lease.token:
            self.holders[lease.scope] = lease
        else:
            self.queues.setdefault(lease.scope, OrderedDict())[lease.key] = None

    def remove(self, lease: Lease) -> None:
        self._unlink(self.leases.pop(lease.key))

    def _unlink(self, lease: Lease) -> None:
        self._sum -= crc32c(encode(lease))
        if lease.token:
            del self.holders[lease.scope]
        else:
            del self.queues[lease.scope][lease.key]
            if not self.queues[lease.scope]:
                del self.queues[lease.scope]

    def set_checkpoint(self, scope: str, data: bytes) -> None:
        if old := self.checkpoints.pop(scope, b""):
            self._sum -= crc32c(encode((scope, old)))
        if data:
            self.checkpoints[scope] = data
            self._sum += crc32c(encode((scope, data)))
        self.checkpoint_bytes += checkpoint_size(data) - checkpoint_size(old)

    def digest(self) -> bytes:
        return _DIGEST.pack(FORMAT_VERSION, self._sum)

    def capture(self) -> Iterator[bytes]:
        """The state as it is now. The chunks may be consumed later, on another thread."""
        return _chunks(self.digest(), list(self.leases.values()), self.checkpoints.copy())

    @classmethod
    def load(cls, chunks: Iterable[bytes]) -> State:
        """Raises :class:`StorageCorrupt` or :class:`StorageFormatUnknown`."""
        state, rest = cls(), iter(chunks)
        digest = next(rest, b"")
        if digest and digest[0] != FORMAT_VERSION:
            raise StorageFormatUnknown(
                f"leases of format {digest[0]}; this version reads {FORMAT_VERSION}",
                next_step="install the version that wrote it",
            )
        for chunk in rest:
            try:
                leases, checkpoints = _CHUNK.decode(chunk)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise StorageCorrupt(f"the leases in the snapshot are damaged: {error}") from error
            for lease in leases:
                state.put(lease)
            for scope, data in checkpoints.items():
                state.set_checkpoint(scope, data)
        if state.digest() != digest:
            raise StateMiscounted("the leases in the snapshot do not match their digest")
        return state


def checkpoint_size(data: bytes) -> int:
    return len(data) + CHECKPOINT_OVERHEAD_BYTES if data else 0


def _chunks(digest: bytes, leases: list[Lease], checkpoints: dict[str, bytes]) -> Iterator[bytes]:
    yield digest
    scopes = list(checkpoints)
    for start in range(0, max(len(leases), len(scopes)), CHUNK_ROWS):
        part = slice(start, start + CHUNK_ROWS)
        yield encode((leases[part], {scope: checkpoints[scope] for scope in scopes[part]}))
