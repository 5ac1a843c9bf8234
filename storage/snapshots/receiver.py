"""Stores a snapshot that arrives as a stream, skipping the volumes that are here already."""

from collections import deque
from typing import Protocol

import google_crc32c

from ...raft.core.contents import CATALOG_HEAD_BYTES, VolumeName, catalog_bytes, decode_catalog
from .files import Draft
from .volumes import VolumeFiles


class Diversion(Protocol):
    """Stores a part of an arriving snapshot elsewhere. Raises StorageError."""

    def pass_on(self, data: bytes, left: int) -> bytes:
        """Take the next bytes of the catalog or the body, and return what the snapshot's file gets for them.

        ``left`` more bytes are to come after these.
        """

    def finish(self) -> bool:
        """Everything has arrived. Make the diverted part durable, and return whether it is sound."""

    def discard(self) -> None:
        """Delete the diverted part, if possible."""


class SnapshotReceiver:
    """Volumes go to their own files and the rest to ``draft``. Raises StorageError."""

    def __init__(self, draft: Draft, volumes: VolumeFiles, diversion: Diversion | None = None) -> None:
        self.draft = draft
        self._diversion = diversion
        self._checksum = 0
        self.offset = 0
        """The offset of the next byte needed. It jumps ahead over volumes that are already stored."""
        self._volumes = volumes
        self._intact = True
        self._in_catalog = True
        self._awaited: deque[VolumeName] = deque()
        self._part = bytearray()
        """What has arrived of the catalog or the current volume."""

    @property
    def complete(self) -> bool:
        return self._intact and not self._awaited and self.offset == self.draft.label.size_bytes

    def finish(self) -> bool:
        """Whether all of the snapshot has arrived unharmed, so that the draft may be published."""
        if not self.complete or self._checksum != self.draft.label.checksum:
            return False
        return self._diversion is None or self._diversion.finish()

    def discard(self) -> None:
        self.draft.discard()
        if self._diversion is not None:
            self._diversion.discard()

    def append(self, data: bytes) -> None:
        start = self.offset
        while rest := data[self.offset - start :]:
            if self._in_catalog:
                self._catalog(rest)
            elif self._awaited:
                self._volume(rest)
            else:
                self._own(rest)
            while self._awaited and not self._part and self._volumes.has(self._awaited[0]):
                self.offset += self._awaited.popleft().size

    def _own(self, data: bytes) -> None:
        left = self.draft.label.size_bytes - self.offset - len(data)
        self.draft.append(data if self._diversion is None else self._diversion.pass_on(data, left))
        self._checksum = google_crc32c.extend(self._checksum, data)
        self.offset += len(data)

    def _catalog(self, data: bytes) -> None:
        self._part += data
        size = catalog_bytes(bytes(self._part[:CATALOG_HEAD_BYTES]))
        self._own(data[: size - self.offset] if size else data)
        if self.offset >= max(size, CATALOG_HEAD_BYTES):
            names = decode_catalog(bytes(self._part[:size]))
            self._in_catalog, self._part = False, bytearray()
            if size + sum(name.size for name in names) >= self.draft.label.size_bytes:
                self._intact = False
            else:
                self.draft.refer_to(names)
                self._awaited.extend(names)

    def _volume(self, data: bytes) -> None:
        name = self._awaited[0]
        data = data[: name.size - len(self._part)]
        self._part += data
        self.offset += len(data)
        if len(self._part) == name.size:
            whole, self._part = bytes(self._part), bytearray()
            self._awaited.popleft()
            if google_crc32c.value(whole) == name.checksum:
                self._volumes.write(name, whole)
            else:
                self._intact = False
