"""Stores a snapshot that arrives as a stream, skipping the volumes that are here already."""

from __future__ import annotations

from collections import deque

import google_crc32c

from ...raft.core.contents import CATALOG_HEAD_BYTES, VolumeName, catalog_bytes, decode_catalog
from .files import Draft
from .volumes import VolumeFiles


class SnapshotReceiver:
    """Volumes go to their own files and the rest to ``draft``. Raises StorageError."""

    def __init__(self, draft: Draft, volumes: VolumeFiles) -> None:
        self.draft = draft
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
        return self._intact and self.offset == self.draft.size_bytes == self.draft.label.size_bytes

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
        self.draft.append(data)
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
