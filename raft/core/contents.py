"""The contents of a snapshot: immutable *volumes*, which successive snapshots share, and a body.

Serialized, the contents are a catalog, the volumes in catalog order, and the body. Without volumes there is only the
body. A store that recognises :class:`Contents` stores each volume once. Other readers see one self-contained stream.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from ...base.errors import StorageCorrupt

_MAGIC = b"fencepsn\x00\x02"
"""The catalog starts with the header of a snapshot body of format 2.

Older releases therefore report an unknown format instead of corruption.
"""
CATALOG_HEAD_BYTES = len(_MAGIC) + 4
_NAME_BYTES = 24

REPAIR_VOLUME = "copy the file of the same name from another node and start this one again, or replace this node"


class VolumeName(NamedTuple):
    """Identifies a volume. Within one cluster, volumes with the same name hold the same bytes."""

    number: int
    size: int
    checksum: int
    """CRC-32C."""


class Volume:
    """Immutable bytes, in memory until a snapshot store moves them to disk by replacing ``read`` and ``location``."""

    def __init__(self, name: VolumeName, data: bytes = b"") -> None:
        self.name = name
        self.location = f"volume {name.number}"
        self.read: Callable[[int, int], bytes] = lambda offset, length: data[offset : offset + length]
        """``read(offset, length)``, from any thread. Raises :class:`StorageError`."""


class Contents(Iterator[bytes]):
    """A snapshot's contents. Either iterate over it for one self-contained stream, or use its volumes and body.

    The contents can be read only once.
    """

    def __init__(self, volumes: Iterable[Volume], body: Iterable[bytes]) -> None:
        self.volumes = volumes
        self.body = body
        self._stream = _stream(volumes, body)

    def __next__(self) -> bytes:
        return next(self._stream)

    @classmethod
    def of(cls, chunks: Iterable[bytes]) -> Contents:
        """Split a serialized snapshot into volumes, which are read into memory, and a body with its original chunks."""
        if isinstance(chunks, Contents):
            return chunks
        source = _Source(iter(chunks))
        names = decode_catalog(source.take(catalog_bytes(source.peek(CATALOG_HEAD_BYTES))))
        return cls([Volume(name, source.take(name.size)) for name in names], source.rest())


def _stream(volumes: Iterable[Volume], body: Iterable[bytes]) -> Iterator[bytes]:
    volumes = list(volumes)
    if volumes:
        yield encode_catalog([volume.name for volume in volumes])
    for volume in volumes:
        yield volume.read(0, volume.name.size)
    yield from body


def encode_catalog(names: Sequence[VolumeName]) -> bytes:
    fields = b"".join([field.to_bytes(8) for name in names for field in name])
    return _MAGIC + len(names).to_bytes(4) + fields if names else b""


def catalog_bytes(start: bytes) -> int:
    """The length of the catalog of a stream that begins with ``start``; 0 if it has none."""
    if len(start) < CATALOG_HEAD_BYTES or not start.startswith(_MAGIC):
        return 0
    return CATALOG_HEAD_BYTES + _NAME_BYTES * int.from_bytes(start[len(_MAGIC) : CATALOG_HEAD_BYTES])


def decode_catalog(data: bytes) -> list[VolumeName]:
    starts = range(CATALOG_HEAD_BYTES, len(data), _NAME_BYTES)
    return [VolumeName(*[int.from_bytes(data[at : at + 8]) for at in (at, at + 8, at + 16)]) for at in starts]


class _Source:
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._held: list[bytes] = []

    def peek(self, length: int) -> bytes:
        """At least ``length`` bytes, unless the stream ends first."""
        size = sum(map(len, self._held))
        while size < length and (chunk := next(self._chunks, None)) is not None:
            self._held.append(chunk)
            size += len(chunk)
        return b"".join(self._held)

    def take(self, length: int) -> bytes:
        data = self.peek(length)
        if len(data) < length:
            raise StorageCorrupt(
                "snapshot is damaged: it ends within its volumes", next_step="take the snapshot of another node"
            )
        if length:
            self._held = [data[length:]] if len(data) > length else []
        return data[:length]

    def rest(self) -> Iterator[bytes]:
        yield from self._held
        yield from self._chunks
