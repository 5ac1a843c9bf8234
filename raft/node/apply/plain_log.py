"""The default state machine for plain proposals. An embedding application supplies its own."""

import struct
from collections.abc import Iterable

from ....base.errors import StorageCorrupt, StorageFormatUnknown
from ...core.entry import Entry

FORMAT_VERSION = 1
_STATE = struct.Struct(">BQ")
"""The layout of a snapshot: the format version, then the number of entries."""


class PlainLog:
    """Counts the entries it is given (``ports.Machine``)."""

    def __init__(self) -> None:
        self.entries = 0

    def apply(self, entry: Entry) -> bytes:
        self.entries += 1
        return b""

    def state_digest(self) -> bytes:
        return _STATE.pack(FORMAT_VERSION, self.entries)

    def snapshot(self) -> Iterable[bytes]:
        return [self.state_digest()]

    @staticmethod
    def prepare(chunks: Iterable[bytes]) -> int:
        """The count in a snapshot. Raises :class:`StorageCorrupt`, :class:`StorageFormatUnknown`."""
        state = b"".join(chunks)
        if state[:1] and state[0] != FORMAT_VERSION:
            raise StorageFormatUnknown(
                f"plain log of format {state[0]}; this version reads {FORMAT_VERSION}",
                next_step="install the version that wrote it",
            )
        if len(state) != _STATE.size:
            raise StorageCorrupt(f"plain log snapshot has {len(state)} bytes, expected {_STATE.size}")
        return int(_STATE.unpack(state)[1])

    def adopt(self, prepared: int) -> None:
        self.entries = prepared

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))
