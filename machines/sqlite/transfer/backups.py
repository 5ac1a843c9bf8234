"""The database inside a backup: checking it, and making a plain file of it."""

import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from itertools import chain, islice
from pathlib import Path

from ....api.proposals.envelope import SNAPSHOT_MAGIC
from ....base.errors import NotFound, SnapshotExists, StorageError
from ....base.fsync import fsync
from ....base.private_files import FILE_MODE
from ....raft.core.entry import EntryKind
from ....raft.node.apply.cluster import ClusterMachine
from ....raft.node.snapshot_format import decode_snapshot, skip
from ....storage.backup.files import BackupFile, damaged, verified_backup
from ....storage.backup.restore import write_behind
from ....storage.disk import Disk, RealDisk
from ...applying.snapshot_head import decode_head
from ..files import APPLICATION_ID
from ..preparing import OnConnect
from ..statements import OWN_PREFIX
from .importing import HEADER_FIELDS, IMPORTED
from .integrity import HEADER_BYTES, Integrity, check_integrity
from .original import SIDE_FILES, header_of, is_locked
from .plain import PlainDatabase
from .room import usual_folders, work_folder, working

IN_MEMORY_BYTES_MAX = 32 << 20
"""A backup up to this size is checked in memory. A larger one needs room for a copy of its database."""
_PAGE_BYTES = 4096


def _read_database[T](disk: Disk, file: BackupFile, use: Callable[[bytes, Iterator[bytes], str], T]) -> T | None:
    """Call ``use`` with the database's header, its chunks and the cluster's SQLite. None without a SqliteMachine."""
    cluster = ClusterMachine()

    def read(chunks: Iterator[bytes]) -> T | None:
        first, result = next(chunks, b""), None
        if first.startswith(SNAPSHOT_MAGIC) and (head := decode_head(first)).disk is not None:
            start, admitted = next(islice(chunks, head.id_chunks, None), b""), cluster.machine.admitted
            if (library := admitted.library if admitted else "") or _looks_ours(start):
                result = use(start[:HEADER_BYTES], chain((start,), chunks), library)
        skip(chunks)
        return result

    readers: dict[int, Callable[[Iterator[bytes]], T | None]] = dict.fromkeys(EntryKind, skip)
    readers |= {EntryKind.CLUSTER: cluster.restore, EntryKind.EMBEDDED: read}
    return decode_snapshot(verified_backup(disk, file).body, readers, optional=readers).get(EntryKind.EMBEDDED)


def _looks_ours(start: bytes) -> bool:
    """Whether this is a SqliteMachine's file, even a damaged one. Below feature level 7, a backup does not say."""
    if start[68:72] == APPLICATION_ID.to_bytes(4) or f"CREATE TABLE {OWN_PREFIX}_bookmarks".encode() in start:
        return True
    # It also counts as ours if the first page is all zeros, and the second belongs to a table.
    return not any(start[:_PAGE_BYTES]) and start[_PAGE_BYTES : _PAGE_BYTES + 1] in (b"\x05", b"\x0d")


def _write(path: Path, chunks: Iterable[bytes]) -> Path:
    with path.open("wb") as file:
        write_behind(file.write, chunks)
    return path


def _undamaged(file: BackupFile, found: Integrity) -> Integrity:
    if found.damage:
        error = damaged(file.path, "its database fails SQLite's integrity check")
        error.tried = tuple(found.damage)
        raise error
    return found


def check_database(disk: Disk, file: BackupFile, on_connect: OnConnect | None) -> Integrity | None:
    """None if the backup has no SqliteMachine. Raises :class:`SnapshotDamaged`."""
    size_bytes = file.label.snapshot.size_bytes

    def check(header: bytes, chunks: Iterator[bytes], library: str) -> Integrity:
        try:
            with working("checking the database", usual_folders()[0]), ExitStack() as stack:
                if size_bytes <= IN_MEMORY_BYTES_MAX and hasattr(sqlite3.Connection, "deserialize"):
                    db = stack.enter_context(closing(PlainDatabase(None, on_connect)))
                    image = bytearray().join(chunks)
                    image[18:20] = image[18:20].replace(b"\2", b"\1")  # A database in memory cannot be in WAL mode.
                    db.deserialize(image)
                else:
                    folder = stack.enter_context(work_folder([*usual_folders(), file.path.parent], size_bytes))
                    db = stack.enter_context(closing(PlainDatabase(_write(folder / "copy", chunks), on_connect)))
                return check_integrity(db, header, library=library)
        except StorageError as error:
            why = "; ".join((error.message, *error.tried, error.next_step))
            return Integrity(unchecked=[f"the database was not checked: {why}"], is_conclusive=False)

    found = _read_database(disk, file, check)
    return found and _undamaged(file, found)


# -- exporting --------------------------------------------------------------------------------------


def check_target(target: Path, *, overwrite: bool) -> None:
    """Raises :class:`SnapshotExists` unless a new database may take this name."""
    why, remedy = "", "name another file"
    with working(f"reading {target}", target.parent):
        if target.exists() and not target.is_file():
            why = "is not a regular file"
        elif header_of(target)[68:72] == APPLICATION_ID.to_bytes(4):
            why = "is the file of a SqliteMachine"
        elif target.exists() and is_locked(target):
            why = "is in use"
        elif target.exists() and not overwrite:
            why, remedy = "exists", "name another file, or add --force"
        elif side := next((suffix for suffix in SIDE_FILES if any(header_of(Path(f"{target}{suffix}")))), ""):
            why = f"has a {side} file, which SQLite would apply to the new database"
    if why:
        raise SnapshotExists(f"{target} {why}; nothing was written", next_step=remedy)


def extract(disk: Disk, file: BackupFile, folder: Path) -> Path:
    """Copy the machine's file into a folder. Raises :class:`NotFound` if the backup has none."""
    with working("copying the database", folder.parent):
        copy = _read_database(disk, file, lambda header, chunks, library: _write(folder / "copy", chunks))
    if copy is None:
        raise NotFound(
            "this state holds no database: its cluster has no SqliteMachine, or that has not had a proposal yet",
            next_step="check which cluster it comes from",
        )
    return copy


def export(copy: Path, file: BackupFile, target: Path, on_connect: OnConnect | None, *, overwrite: bool) -> list[str]:
    """Make ``target`` from what :func:`extract` has copied. Returns what could not be checked."""
    draft, disk = copy.with_name("plain"), RealDisk()
    with working(f"writing {target}", target.parent):
        with closing(PlainDatabase(copy, on_connect)) as db:
            found = check_integrity(db, header_of(copy))
        notes = _undamaged(file, found).unchecked
        with closing(PlainDatabase(copy, on_connect, writable=True)) as db:
            _strip(db)
            notes += db.merge_full_text()
            _undamaged(file, Integrity(db.rebuild(found.stale)))
            db.compact_into(draft, "NONE")
        with draft.open("rb+") as made:
            os.fchmod(made.fileno(), target.stat().st_mode & 0o777 if target.exists() else FILE_MODE)
            disk.set_owner(made.fileno(), target)
            fsync(made.fileno())
        check_target(target, overwrite=overwrite)  # Check again, since it may have appeared meanwhile.
        draft.replace(target)
        disk.sync_directory(target.parent)
    return notes


def _strip(db: PlainDatabase) -> None:
    db.write_without_syncs()
    is_imported = db.value("SELECT count(*) FROM sqlite_master WHERE name = ?", IMPORTED)
    for name in HEADER_FIELDS:
        db.execute(f"PRAGMA {name} = {db.value(f'SELECT {name} FROM {IMPORTED}') if is_imported else 0}")
    db.drop_tables(f"{OWN_PREFIX}*")
