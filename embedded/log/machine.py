"""The ``SqliteMachine`` that has a ``Log``'s tables. It keeps the indexes in step with them, and watches the disk."""

import os
import shutil
from sqlite3 import Connection, OperationalError
from typing import Any, cast

from ...api.proposals.envelope import decode_envelope
from ...api.records import Appended
from ...base.errors import ProposalRejected, StorageError
from ...machines.applying.applier import BatchLost
from ...machines.applying.error_text import named
from ...machines.engine import Room
from ...machines.protocols import ApplyContext
from ...machines.sqlite.database import WAL_BYTES
from ...machines.sqlite.failures import damaged, is_local, storage_errors
from ...machines.sqlite.machine import SqliteMachine
from . import first_version
from .changes import Change, Position, Truncate
from .positions import Positions
from .state import State
from .tables import SCHEMA, VERSION_2, Unreadable, has_version_2

MARGIN_SHARE, MARGIN_BYTES_MIN, MARGIN_BYTES_MAX = 1 / 16, 8 << 20, 256 << 20
"""Appends leave this much of the disk free, beside the room for a whole WAL."""
COPIES = 3
"""A record can be on the disk three times: in the Raft log, in the WAL and in the database."""

_APPEND_TAGS = b"\xa6append", b"\xa5write"


class LogMachine(SqliteMachine[Change, Any]):
    _is_ours = True

    def __init__(self, path: str | os.PathLike[str]) -> None:
        # This apply is deterministic, and a recorded entry would hold each record twice.
        super().__init__(path, schema=SCHEMA, migrations=[VERSION_2], apply=self._apply, apply_on="all")
        self.state: State | None = None
        """None at version 1."""
        self.positions: Positions | None = None
        """None until the file is open."""
        self._has_truncated = self._is_truncating = False
        """Whether a proposal has truncated since the last commit, and since the last step of upkeep."""

    def __str__(self) -> str:
        return f"Log({self._path})"

    def _open_database(self) -> None:
        super()._open_database()
        self._load()
        self._measure()

    def migrate(self, context: ApplyContext) -> None:
        super().migrate(context)
        self._load()

    def _load(self) -> None:
        db = self._database.writer
        db.is_lent = True
        try:
            self.state = State(db, self._read_volume) if has_version_2(db) else None
            self.positions = Positions(db, self.state)
        except (Unreadable, TypeError, ValueError) as error:  # The latter two come from rows that were edited.
            raise damaged(self._path, error) from error
        finally:
            db.take_back()

    def _read_volume(self, row: int, offset: int, length: int) -> bytes:
        """Read a part of a volume of the ids. A query would load all of it first."""
        with storage_errors("reading", self._path):
            try:
                with Connection.blobopen(self._database.writer, "shards", "volume", row, readonly=True) as blob:
                    blob.seek(offset)
                    return blob.read(length)
            except OperationalError as error:
                if is_local(error):
                    raise
                raise Unreadable("a volume of the index of ids is missing") from error

    def _apply(self, db: Connection, context: ApplyContext, change: Change) -> list[Appended] | Position:
        self._has_truncated |= type(change) is Truncate
        positions = cast("Positions", self.positions)
        if self.state is None:
            result = cast("list[Appended] | Position", first_version.apply(db, context.time_ns, change))
            positions.follow(change)
            return result
        try:
            result = self.state.apply(context.time_ns, change)
            positions.follow(change)
        except ProposalRejected, StorageError:
            raise
        except Exception as error:  # The memory may hold a part of the proposal, so the node must open the file again.
            raise BatchLost(named(error)) from error
        return result

    # -- room ---------------------------------------------------------------------------------------

    def _takes_room(self, proposal: bytes) -> bool:
        envelope = decode_envelope(proposal)
        return envelope is not None and envelope.command.startswith(_APPEND_TAGS, 1)

    def commit(self, index: int, bookmark: bytes, keep_from: int) -> None:
        super().commit(index, bookmark, keep_from)
        if self._has_truncated:
            self._has_truncated, self._is_truncating = False, True
            self._measure()

    def _tidy(self, *, erases: bool) -> bool:
        """Shrinking moves the newest records into the free pages. So it waits, in case those are truncated too."""
        is_truncating, self._is_truncating = self._is_truncating, False
        if self._measure():
            self._database.space.shrink_now()
        elif is_truncating and not erases:
            return False
        return super()._tidy(erases=erases)

    def _measure(self) -> bool:
        """Set ``_room``, and return whether the disk needs the file's free pages back."""
        with storage_errors("measuring", self._path):
            disk, (size, used) = shutil.disk_usage(self._path), self._database.space.sizes()
        margin = min(max(int(disk.total * MARGIN_SHARE), MARGIN_BYTES_MIN), MARGIN_BYTES_MAX)
        free = disk.free - WAL_BYTES - margin
        # Some free pages count at once, so that appends can follow a truncation before the file has shrunk.
        self._room = Room((free + min(size - used, margin // 2)) // COPIES)
        return Room(free // COPIES).is_full
