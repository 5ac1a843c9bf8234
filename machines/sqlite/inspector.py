"""Decides when an open database is verified, and how far (docs/contributing/machines.md)."""

import math
import os
import sqlite3
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ...storage.shortage import patiently
from ..applying.builds import build_of_function
from ..hosts.disk.bookmarks import StateDamaged
from . import files
from .checks import check_structure, rebuild_computed_indexes
from .connection import Connection
from .failures import damaged, storage_errors
from .preparing import OnConnect
from .sums import PageSums

SCRUB_BYTES = 8 << 20
"""How much of the file is verified when it is opened, and with each slice of a scan."""
CONFIRM_EVERY_S = 60.0
"""The least time between two checks of the whole file that a program's statements cause."""


@dataclass(slots=True)
class Suspicions:
    """The state of suspected damage. It outlives the open database, which a suspicious statement can make us reopen."""

    checked_at: float = -math.inf
    unverified_bytes: int = 0


class Inspector:
    """The methods raise :class:`StateDamaged`. Any thread may call ``suspect`` and ``check_structure``."""

    def __init__(self, path: Path, sums: PageSums, on_connect: OnConnect | None, suspicions: Suspicions) -> None:
        self._path, self._sums, self._on_connect, self._suspicions = path, sums, on_connect, suspicions
        self._scrub_at = 0
        self._is_opening = True

    def open(self, writer: Connection, checkpoint: Callable[[str], object]) -> None:
        """A file without checksums is checked as a whole, and so is one in which damage was found."""
        sums, mark = self._sums, files.mark_of(self._path)
        if sums.are_foreign:
            self._require_unmarked()
        is_trusted = sums.indexed_by is not None and not mark.exists()
        checkpoint("PASSIVE")
        self._is_opening = False
        if not is_trusted:
            self.check_structure()
        self._scrub_at = sums.scrub(0, SCRUB_BYTES if is_trusted else sys.maxsize)
        mark.unlink(missing_ok=True)
        hook = "" if self._on_connect is None else f" {build_of_function(self._on_connect)}"
        if sums.indexed_by != (indexed_by := sqlite3.sqlite_version + hook):
            sums.delete()  # A crash during the rebuild must make the next start do all of this again.
            rebuild_computed_indexes(writer)
            checkpoint("TRUNCATE")
            sums.store(indexed_by)

    def before_checkpoint(self) -> None:
        self._fit()
        if not self._is_opening:  # Not at the start, when a power loss may have torn the pages that are now rewritten.
            self._sums.verify_outgoing()

    def scrub(self, *, begins: bool) -> None:
        """Verify the next part of the file. Once all are verified, nothing is done until another pass ``begins``."""
        if begins or self._scrub_at:
            self._fit()
            try:
                self._scrub_at = self._sums.scrub(self._scrub_at, SCRUB_BYTES)
            except StateDamaged:
                self._sums.verify_outgoing()  # Accept another program's checkpoint, and try again.
                self._scrub_at = self._sums.scrub(self._scrub_at, SCRUB_BYTES)

    def verify(self, ends: Callable[[], bool]) -> None:
        """Verify the checksums of the whole file, but stop early once ``ends()`` is true."""
        for _ in range(os.path.getsize(self._path) // SCRUB_BYTES + 2):
            if not ends():
                self.scrub(begins=True)

    def suspect(self) -> None:
        """SQLite has called the file malformed in a program's statement. That is no proof.

        A stale full-text index does the same, and on every node. So the structure is checked now, and the checksums by
        the next calls of ``follow_suspicion``.
        """
        suspicions = self._suspicions
        if (now := time.monotonic()) >= suspicions.checked_at + CONFIRM_EVERY_S:
            suspicions.checked_at, suspicions.unverified_bytes = now, os.path.getsize(self._path) + SCRUB_BYTES
            self.check_structure()

    def follow_suspicion(self) -> bool:
        """Verify the next part of a suspected file. Returns whether there was anything to verify."""
        if self._suspicions.unverified_bytes <= 0:
            return False
        self._suspicions.unverified_bytes -= SCRUB_BYTES
        self.scrub(begins=True)
        return True

    def _fit(self) -> None:
        if not self._sums.fit():  # Another program has made a checkpoint, or the file is damaged.
            self._require_unmarked()
            self.check_structure()

    def _require_unmarked(self) -> None:
        if files.mark_of(self._path).exists():
            raise damaged(self._path, "that was found earlier, and it has changed since")

    def check_structure(self) -> None:
        patiently(self._check_structure)

    def _check_structure(self) -> None:
        with storage_errors("checking", self._path):
            db = Connection(self._path, "ro", on_connect=self._on_connect)  # A new one has no cached pages.
            try:
                check_structure(db)
            finally:
                db.dispose()
