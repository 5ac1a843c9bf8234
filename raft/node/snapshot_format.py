"""The format of a node's snapshot: the chunks of each state machine in turn.

::

    head     magic, version, machine count, their entry kinds
    chunk    "M", entry kind, length, data        repeated, in the head's order
    tail     "T", chunk count, digest of everything before it

Each machine versions its own chunks. Readers accept the bytes split at any boundary.
"""

import hashlib
import struct
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from ...base.errors import StorageCorrupt, StorageFormatUnknown
from ..core.contents import CATALOG_HEAD_BYTES, catalog_bytes
from ..core.entry import EntryKind

FORMAT_VERSION = 1

_MAGIC = b"fencepsn"
_HEAD = struct.Struct(">8sHH")
_KIND = struct.Struct(">I")
_CHUNK = struct.Struct(">cII")
_TAIL = struct.Struct(">cQ16s")
_CHUNK_TYPE = b"M"
_TAIL_TYPE = b"T"
_DIGEST_BYTES = 16


def encode_snapshot(machines: Sequence[tuple[int, Iterable[bytes]]]) -> Iterator[bytes]:
    """Lazily encode the chunks of each (entry kind, chunks) pair."""
    hasher = hashlib.blake2b(digest_size=_DIGEST_BYTES)
    head = _HEAD.pack(_MAGIC, FORMAT_VERSION, len(machines)) + b"".join(_KIND.pack(kind) for kind, _ in machines)
    hasher.update(head)
    yield head
    count = 0
    for kind, chunks in machines:
        for chunk in chunks:
            piece = _CHUNK.pack(_CHUNK_TYPE, kind, len(chunk)) + chunk
            hasher.update(piece)
            count += 1
            yield piece
    yield _TAIL.pack(_TAIL_TYPE, count, hasher.digest())


def decode_snapshot[T](
    contents: Iterable[bytes], readers: Mapping[int, Callable[[Iterator[bytes]], T]], optional: Collection[int] = ()
) -> dict[int, T]:
    """Decode and verify a snapshot. Returns each reader's result by entry kind. ``optional`` kinds may be absent.

    Raises :class:`StorageCorrupt`, or :class:`StorageFormatUnknown` for a newer version or different machines.
    """
    source = _Source(contents)
    kinds = _read_head(source)
    if not set(readers) - set(optional) <= set(kinds) <= set(readers):
        if kinds[:1] == [EntryKind.CLUSTER] and kinds[0] in readers:
            # Decode the cluster's state first. If its feature level is too new, that raises a better error, which names
            # the version needed.
            readers[kinds[0]](_Chunks(source).of(kinds[0]))
        raise StorageFormatUnknown(
            f"snapshot of the machines for entry kinds {kinds}; this version has those for {sorted(readers)}",
            next_step="install the version that wrote it",
        )
    chunks = _Chunks(source)
    made: dict[int, T] = {}
    for kind in kinds:
        section = chunks.of(kind)
        made[kind] = readers[kind](section)
        if next(section, None) is not None:
            raise _corrupt(f"more chunks for entry kind {kind} than its machine reads")
    chunks.check_tail()
    return made


def skip(chunks: Iterator[bytes]) -> None:
    """The reader for chunks that are only verified."""
    for _ in chunks:
        pass


class Rewriter:
    """Changes one machine's chunks in a snapshot that arrives in pieces of any length, without its volumes.

    ``rewrite`` returns what takes the place of a chunk, or None to leave it out. A format that this version does not
    know passes unchanged, so that :func:`decode_snapshot` can report it.
    """

    def __init__(self, kind: int, rewrite: Callable[[bytes], bytes | None]) -> None:
        self.is_intact = False
        """Whether the snapshot has ended, and its tail matches what has arrived."""
        self._buffer = bytearray()
        self._output: list[bytes] = []
        self._parser = self._parse(kind, rewrite)
        self._needed = next(self._parser)

    def feed(self, data: bytes) -> bytes:
        """Return as much of the changed snapshot as follows from the bytes so far."""
        self._buffer += data
        while len(self._buffer) >= self._needed:
            self._needed = next(self._parser)
        output, self._output = self._output, []
        return b"".join(output)

    def _take(self, length: int) -> bytes:
        taken = bytes(memoryview(self._buffer)[:length])
        del self._buffer[:length]
        return taken

    def _parse(self, wanted: int, rewrite: Callable[[bytes], bytes | None]) -> Iterator[int]:
        """Yields how many bytes the buffer must hold for the next step."""
        buffer = self._buffer
        yield CATALOG_HEAD_BYTES
        size = catalog_bytes(bytes(buffer[:CATALOG_HEAD_BYTES]))
        yield size + _HEAD.size
        self._output.append(self._take(size))
        magic, version, machines = _HEAD.unpack_from(buffer)
        if is_unknown := (magic, version) != (_MAGIC, FORMAT_VERSION):
            self.is_intact = True
        else:
            yield (size := _HEAD.size + machines * _KIND.size)
            yield from self._parse_chunks(self._take(size), wanted, rewrite)
        while True:
            yield 1
            self.is_intact = is_unknown
            self._output.append(self._take(len(buffer)))

    def _parse_chunks(self, head: bytes, wanted: int, rewrite: Callable[[bytes], bytes | None]) -> Iterator[int]:
        arrived, kept = (hashlib.blake2b(head, digest_size=_DIGEST_BYTES) for _ in range(2))
        arrived_count = kept_count = 0
        self._output.append(head)
        yield _CHUNK.size
        while self._buffer[:1] == _CHUNK_TYPE:
            arrived.update(frame := self._take(_CHUNK.size))
            _, kind, length = _CHUNK.unpack(frame)
            yield length
            arrived.update(data := self._take(length))
            arrived_count += 1
            if (chunk := rewrite(data) if kind == wanted else data) is not None:
                kept.update(piece := _CHUNK.pack(_CHUNK_TYPE, kind, len(chunk)) + chunk)
                kept_count += 1
                self._output.append(piece)
            yield _CHUNK.size
        yield _TAIL.size
        self.is_intact = self._take(_TAIL.size) == _TAIL.pack(_TAIL_TYPE, arrived_count, arrived.digest())
        self._output.append(_TAIL.pack(_TAIL_TYPE, kept_count, kept.digest()))


def _read_head(source: _Source) -> list[int]:
    head = source.take(_HEAD.size)
    magic, version, count = _HEAD.unpack(head)
    if magic != _MAGIC:
        raise _corrupt("it does not start with a head")
    if version != FORMAT_VERSION:
        raise StorageFormatUnknown(
            f"node snapshot of format {version}; this version reads {FORMAT_VERSION}",
            next_step="install the version that wrote it",
        )
    kinds = [int(kind) for (kind,) in _KIND.iter_unpack(source.take(count * _KIND.size))]
    if len(set(kinds)) != count:
        raise _corrupt(f"its head names a machine twice: {kinds}")
    return kinds


class _Chunks:
    """Iterates over chunks with one chunk of lookahead."""

    def __init__(self, source: _Source) -> None:
        self._source = source
        self._count = 0
        self._next: tuple[int, bytes] | None = self._read()

    def of(self, kind: int) -> Iterator[bytes]:
        while self._next is not None and self._next[0] == kind:
            chunk = self._next[1]
            self._next = self._read()
            yield chunk

    def _read(self) -> tuple[int, bytes] | None:
        """The next chunk, or None on reaching the snapshot's trailer. The trailer is left unread."""
        if self._source.peek() == _TAIL_TYPE:
            return None
        kind_of_piece, kind, length = _CHUNK.unpack(self._source.take(_CHUNK.size))
        if kind_of_piece != _CHUNK_TYPE:
            raise _corrupt(f"a piece of type {kind_of_piece!r}")
        self._count += 1
        return int(kind), self._source.take(length)

    def check_tail(self) -> None:
        if self._next is not None:
            raise _corrupt(f"a chunk for entry kind {self._next[0]} out of its place")
        digest = self._source.digest()
        _, count, expected = _TAIL.unpack(self._source.take(_TAIL.size))
        if digest != expected:
            raise _corrupt("its digest does not match")
        if count != self._count:
            raise _corrupt(f"{self._count} chunks, and its tail says {count}")
        if self._source.peek():
            raise _corrupt("bytes after its tail")


class _Source:
    """Reads bytes from an iterable of pieces of any length, and hashes the bytes that have been read."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._rest = memoryview(b"")
        self._hasher = hashlib.blake2b(digest_size=_DIGEST_BYTES)

    def peek(self) -> bytes:
        """The next byte; empty at the end."""
        self._rest = self._rest or memoryview(next(filter(None, self._pieces), b""))
        return bytes(self._rest[:1])

    def take(self, length: int) -> bytes:
        parts = []
        while length:
            if not self.peek():
                raise _corrupt("it ends before its tail")
            parts.append(part := self._rest[:length])
            self._rest, length = self._rest[length:], length - len(part)
        self._hasher.update(taken := b"".join(parts))
        return taken

    def digest(self) -> bytes:
        """The digest of all bytes taken so far."""
        return self._hasher.digest()


def _corrupt(what: str) -> StorageCorrupt:
    return StorageCorrupt(f"node snapshot is damaged: {what}", next_step="take the snapshot of another node")
