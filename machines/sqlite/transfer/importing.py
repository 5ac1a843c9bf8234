"""Turns an existing database into the first snapshot of a new cluster."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import chain
from pathlib import Path

from ....outbox.state.machine import OutboxMachine
from ....raft.core.configuration import Configuration
from ....raft.core.entry import Entry, EntryKind, Snapshot
from ....raft.core.level import SUPPORTED_LEVEL
from ....raft.node.apply.cluster import level_entry
from ....raft.node.apply.machines import Applier
from ....raft.node.apply.plain_log import PlainLog
from ...applying.dedupe import Ids
from ...applying.snapshot_head import DiskHead, Position, write_head
from ...shared_log import state_machines
from ..machine import OWN_TABLES, REWORDED_VERSION
from ..pragmas import Pragmas, fingerprint_with, store, unusual
from ..preparing import OnConnect
from ..statements import OWN_PREFIX
from ..sums import CHUNK_BYTES
from .integrity import check_integrity
from .original import Original, header_of
from .plain import PlainDatabase
from .room import working
from .survey import Finding, survey

IMPORTED = f"{OWN_PREFIX}_imported"
"""The table that keeps the original's values of ``HEADER_FIELDS``, because the machine's file has its own."""
HEADER_FIELDS = ("application_id", "user_version")

_FIRST = Entry(1, 1, EntryKind.NO_OP, 0, level_entry(SUPPORTED_LEVEL))
"""The entry that the snapshot stands for. It has no time, so that every node makes the same one."""


class Import:
    """Examines the database, and changes nothing. ``folder_for(bytes)`` gives room for working copies."""

    def __init__(
        self, original: Original, on_connect: OnConnect | None, folder_for: Callable[[int], Path], pragmas: Pragmas
    ) -> None:
        self._original, self._on_connect, self._folder_for = original, on_connect, folder_for
        with working(f"reading {original.name}", original.name.absolute().parent):
            self.digest = original.digest()
            self._source = original.committed(folder_for)
            self.size_bytes = self._source.stat().st_size
            with closing(PlainDatabase(self._source, on_connect)) as db:
                checked = check_integrity(db, header_of(self._source))
                original.check_unchanged()  # Check this first, because a concurrent write would look like damage.
                if checked.damage:
                    raise original.damaged(checked.damage)
                found = survey(db, on_connect, pragmas)
        original.check_unchanged()
        self._stale, self.reworded, self.schema = checked.stale, found.reworded, found.schema
        self.pragmas = unusual(pragmas)
        self.origin = self.digest
        """Identifies the imported state. With pragmas or deferred keys, it differs from what release 0.7.0 computed."""
        if self.pragmas or self.reworded != self.schema:
            self.origin = hashlib.sha256(self.digest.encode() + fingerprint_with(self.schema, pragmas)).hexdigest()
        self.findings = [*found.findings, *(Finding("note", "integrity", line) for line in checked.unchecked)]

    def write_file(self) -> tuple[Path, list[str]]:
        """Make the machine's file, in the folder for working copies. Also returns warnings."""
        path = self._folder_for(self.size_bytes) / "database"
        with working(f"copying {self._original.name}", path.parent.parent):
            with closing(PlainDatabase(self._source, self._on_connect)) as db:
                db.execute("PRAGMA synchronous = OFF")  # The copy inherits this. Only the snapshot must be durable.
                db.compact_into(path, "INCREMENTAL")
            self._original.check_unchanged()
            if self._source.parent == path.parent:
                self._source.unlink()
            with closing(PlainDatabase(path, self._on_connect, writable=True)) as db:
                self._convert(db)
                warnings = db.merge_full_text()
                db.executescript("PRAGMA incremental_vacuum")
        return path, warnings

    def _convert(self, db: PlainDatabase) -> None:
        db.write_without_syncs()
        db.execute("PRAGMA auto_vacuum = INCREMENTAL")  # The original's may have been FULL.
        db.drop_tables("sqlite_stat*")
        if failures := db.rebuild(self._stale):
            raise self._original.damaged(failures)
        fields = [db.value(f"PRAGMA {name}") for name in HEADER_FIELDS]
        for statement in (*OWN_TABLES, f"CREATE TABLE {IMPORTED} ({', '.join(HEADER_FIELDS)})"):
            db.execute(statement)
        db.execute(f"INSERT INTO {IMPORTED} VALUES (?, ?)", fields)
        store(db.execute, 1, self.pragmas)
        add_version = f"INSERT INTO {OWN_PREFIX}_versions VALUES (?, ?)"
        db.execute(add_version, (1, fingerprint_with(self.schema, self.pragmas)))
        if self.reworded != self.schema:
            db.execute(add_version, (REWORDED_VERSION, fingerprint_with(self.reworded, self.pragmas)))
        # A machine checks its schema only against a file with a bookmark, so add one, which it will replace.
        db.execute(f"INSERT INTO {OWN_PREFIX}_bookmarks VALUES (0, x'')")


def first_label(configuration: Configuration) -> Snapshot:
    return Snapshot(_FIRST.index, _FIRST.term, _FIRST.time_ns, configuration, 0)


def first_contents(path: Path) -> Iterator[bytes]:
    """The state of a cluster at the newest feature level, whose machine has this file and has applied no command."""
    applier = Applier(state_machines(OutboxMachine(), PlainLog()))
    applier.apply([_FIRST])
    disk = DiskHead(Position(_FIRST.index, _FIRST.term, _FIRST.time_ns), True, 0, [])
    with working(f"reading {path}", path.parent), path.open("rb") as file:
        yield from applier.capture(chain(write_head(0, Ids(), 1, disk), iter(partial(file.read, CHUNK_BYTES), b"")))
