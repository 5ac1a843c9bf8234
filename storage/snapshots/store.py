"""The file-based ``SnapshotStore``. Snapshots are written to a temporary file, synced and renamed.

A snapshot replaces the log before it, so it must be as durable as the log. An incomplete snapshot never has its final
name. If the newest one is invalid, it is therefore corrupt, and the node refuses to start. Falling back to an older one
would be unsafe: the entries between the two may be gone, and the node would forget entries that it has acknowledged.

Older snapshots are kept only for transfers in progress and for operators.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import google_crc32c

from ...base.errors import NotFound, StorageError, StorageFull
from ...base.logs import get_logger
from ...raft.core.contents import Contents, Volume, VolumeName, encode_catalog
from ...raft.core.entry import Snapshot
from ..directory.formatting import is_directory, names_in
from ..directory.identity import DataDirectory
from ..directory.reserve import delete_superseded
from ..disk import Disk
from ..failures import corrupt_file, disk_errors
from ..log.recovery import Recovered
from ..log.segments import clear_temporaries
from ..statefiles import TEMPORARY
from .files import Draft, Owner, SnapshotFile, parse_snapshot_name, read_header, read_part
from .receiver import Diversion, SnapshotReceiver
from .volumes import VolumeFiles

_log = get_logger("fencepost.storage")

KEPT = 2
"""The default and minimum number of snapshots to keep: the newest, and the one that peers may still be receiving
(see ``ports.SnapshotStore.write``)."""

READ_BYTES = 1 << 20
"""The size of one read from a snapshot file."""

WRITING = "writing" + TEMPORARY
RECEIVING = "receiving" + TEMPORARY


Admit = Callable[[int], Diversion | None]
"""Is called before a snapshot is received, with the bytes that it will add. It may raise StorageFull."""


def admit_all(size: int) -> None:
    """Store all of each received snapshot here, without a look at the free space."""


def _admit_none(size: int) -> None:
    raise AssertionError("a store that receives snapshots must be opened with admit")


class FileSnapshotStore:
    """A :class:`~fencepost.raft.ports.SnapshotStore` in a data directory. Only ``newest`` and ``body`` are
    thread-safe.

    After a write or sync fails, every later write raises the same error. A full disk is the exception: the partial file
    and the older snapshots are removed, and the call may be retried.
    """

    def __init__(
        self, disk: Disk, folder: Path, owner: Owner, newest: SnapshotFile | None, *, kept: int, admit: Admit
    ) -> None:
        if kept < KEPT:
            raise ValueError(f"{kept} snapshots kept, but sending one requires {KEPT}")
        self._kept = kept
        self._disk = disk
        self._folder = folder
        self._owner = owner
        self._newest = newest
        # The readable snapshots by label: the one found at startup and those written since, until they are deleted.
        self._files = {} if newest is None else {newest.label: newest}
        self._volumes = VolumeFiles(disk, folder, () if newest is None else newest.volumes)
        self._receiving: SnapshotReceiver | None = None
        self._failure: StorageError | None = None
        self._admit = admit

    @classmethod
    def open(cls, directory: DataDirectory, *, kept: int = KEPT, admit: Admit = _admit_none) -> FileSnapshotStore:
        """Find and verify the newest snapshot of an open data directory. ``kept`` is how many to retain.

        Temporary files left by a crash are deleted. Raises StorageCorrupt if the newest snapshot is corrupt,
        StorageFormatUnknown if a newer version wrote it, StorageFull or StorageError.
        """
        disk, folder = directory.disk, directory.snapshots_path
        if not is_directory(disk, folder):  # Data directories of early versions lack it.
            with disk_errors("making", folder):
                disk.make_directory(folder)
                disk.sync_directory(folder.parent)
        clear_temporaries(disk, folder)
        with disk_errors("syncing", folder):
            # Make the file names durable first. Otherwise the log could be trimmed for a snapshot that a power loss
            # then removes.
            disk.sync_directory(folder)
        owner = Owner(bytes.fromhex(directory.instance_id), directory.incarnation)
        newest = find_newest(disk, folder, owner)
        if newest is not None:
            verify(disk, newest)
        return cls(disk, folder, owner, newest, kept=kept, admit=admit)

    # -- the port -----------------------------------------------------------------------------------

    def newest(self) -> Snapshot | None:
        newest = self._newest
        return None if newest is None else newest.label

    def write(self, label: Snapshot, chunks: Iterable[bytes]) -> Snapshot:
        """See ``SnapshotStore.write``. If iterating ``chunks`` raises, the partial snapshot is discarded."""
        draft = self._begin(WRITING, label)
        try:
            contents = Contents.of(chunks)
            if names := [self._keep(volume) for volume in contents.volumes]:
                self._append(draft, encode_catalog(names))
                draft.refer_to(names)
            for chunk in contents.body:
                self._append(draft, chunk)
            return self._publish(draft)
        except Exception:
            draft.discard()
            raise

    def delete_before(self, index: int) -> bool:
        if self._receiving is not None and self._receiving.draft.label.last_index < index:
            self._forget_receiving()
        newest = self._newest
        with self._latching_failures():
            kept = {name for place, name in snapshots_in(self._disk, self._folder) if place[0] >= index}
            return self._keep_only(kept if newest is None else kept | {newest.path.name})

    def read(self, snapshot: Snapshot, offset: int, length: int) -> bytes:
        """See ``SnapshotStore.read``. A chunk never spans two files, and each file is verified when first read.

        Otherwise the recipient of a damaged snapshot would find out at the end, and ask for it again.
        """
        file = self._find(snapshot)
        start = catalog = len(encode_catalog(file.volumes))
        for name in file.volumes:
            if offset == start:
                self._volumes.verify(name)
            if start <= offset < start + name.size:
                return self._volumes.read(name, offset - start, min(length, start + name.size - offset))
            start += name.size
        try:
            if offset == 0:
                _verify_own(self._disk, file)
            if offset < catalog:
                return _read_contents(self._disk, file, offset, min(length, catalog - offset))
            return _read_contents(self._disk, file, offset - start + catalog, length)
        except FileNotFoundError as error:
            raise _not_kept(snapshot) from error

    def contents(self, snapshot: Snapshot) -> Iterator[bytes]:
        return verified(self._disk, self._find(snapshot), self._volumes)

    def body(self, snapshot: Snapshot) -> Iterator[bytes]:
        """The contents without the volumes. Raises :class:`NotFound` once the snapshot has been deleted."""
        return _body(self._disk, self._find(snapshot))

    def store_chunk(self, snapshot: Snapshot, offset: int, data: bytes) -> int:
        """See ``SnapshotStore.store_chunk``. If the disk is full, the partial snapshot is discarded."""
        if offset == 0:
            self._forget_receiving()
            shared = sum(name.size for name in self._newest.volumes) if self._newest else 0
            diversion = self._admit(max(snapshot.size_bytes - shared, 0))
            self._receiving = SnapshotReceiver(self._begin(RECEIVING, snapshot), self._volumes, diversion)
        receiver = self._receiving
        if receiver is None or receiver.draft.label != snapshot:
            return 0
        # Ignore data beyond the announced size, so that a faulty peer cannot fill the disk.
        if offset == receiver.offset and offset + len(data) <= snapshot.size_bytes:
            try:
                with self._latching_failures():
                    receiver.append(data)
            except StorageError as error:
                self._forget_receiving()
                if isinstance(error, StorageFull):  # Free the space for the log.
                    self._prune_volumes()
                raise
        return receiver.offset

    def finish(self, snapshot: Snapshot) -> bool:
        receiver = self._receiving
        if receiver is None or receiver.draft.label != snapshot:
            return False
        self._receiving = None
        try:
            with self._latching_failures():
                is_sound = receiver.finish()
            if is_sound:
                # With a part diverted, the file has another size and checksum. The node knows it by the sender's.
                published = self._publish(receiver.draft)
                self._files[snapshot] = self._files[published]
        except StorageError:
            receiver.discard()
            raise
        if not is_sound:
            receiver.discard()
        return is_sound

    # -- internals ----------------------------------------------------------------------------------

    @contextmanager
    def _latching_failures(self) -> Iterator[None]:
        """Make a storage error in this block permanent, unless it is a full disk. Retrying a failed sync is unsafe."""
        if self._failure is not None:
            raise self._failure
        try:
            yield
        except StorageFull:
            delete_superseded(self._disk, self._folder)
            raise
        except StorageError as error:
            self._failure = error
            _log.error("snapshots_failed", code=error.code, reason=error.message, next_step=error.next_step)
            raise

    def _begin(self, name: str, label: Snapshot) -> Draft:
        with self._latching_failures():
            return Draft(self._disk, self._folder / name, label, self._owner)

    def _append(self, draft: Draft, data: bytes) -> None:
        with self._latching_failures():
            draft.append(data)

    def _keep(self, volume: Volume) -> VolumeName:
        with self._latching_failures():
            if not self._volumes.has(volume.name):
                self._volumes.write(volume.name, volume.read(0, volume.name.size))
        return self._volumes.attach(volume).name

    def _find(self, snapshot: Snapshot) -> SnapshotFile:
        file = self._files.get(snapshot)
        if file is None:
            raise _not_kept(snapshot)
        return file

    def _publish(self, draft: Draft) -> Snapshot:
        with self._latching_failures():
            file = draft.publish()
            # The rename has replaced any earlier snapshot with the same index and term.
            self._files = {label: kept for label, kept in self._files.items() if kept.path != file.path}
            self._files[file.label] = file
            if self._newest is None or file.label.last_index >= self._newest.label.last_index:
                self._newest = file
            self._prune(file, self._newest)
        return file.label

    def _prune(self, published: SnapshotFile, newest: SnapshotFile) -> None:
        """Delete older snapshots. This is safe only after the new one is durable."""
        latest = {name for _, name in snapshots_in(self._disk, self._folder)[-self._kept :]}
        self._keep_only(latest | {published.path.name, newest.path.name})

    def _keep_only(self, kept: set[str]) -> bool:
        gone = [name for _, name in snapshots_in(self._disk, self._folder) if name not in kept]
        with disk_errors("tidying", self._folder):
            for name in gone:
                with suppress(FileNotFoundError):  # The log's thread deletes older snapshots on a full disk.
                    self._disk.unlink(self._folder / name)
            if gone:
                self._disk.sync_directory(self._folder)
        self._files = {label: file for label, file in self._files.items() if file.path.name in kept}
        return self._prune_volumes()

    def _prune_volumes(self) -> bool:
        kept = set(filter(parse_snapshot_name, names_in(self._disk, self._folder)))
        referenced = {name for file in self._files.values() for name in file.volumes}
        for name in sorted(kept - {file.path.name for file in self._files.values()}):
            # An older snapshot that predates this process is never read, so errors in it do not matter.
            with suppress(StorageError, FileNotFoundError):
                referenced.update(read_header(self._disk, self._folder / name, self._owner).volumes)
        if self._receiving is not None:
            referenced.update(self._receiving.draft.volumes)
        return self._volumes.prune(referenced)

    def _forget_receiving(self) -> None:
        receiver, self._receiving = self._receiving, None
        if receiver is not None:
            receiver.discard()


# -- reading, for the store and for others ------------------------------------------------------------


def snapshots_in(disk: Disk, folder: Path) -> list[tuple[tuple[int, int], str]]:
    """The index and term, and the name, of each snapshot file, oldest first."""
    return sorted((place, name) for name in names_in(disk, folder) if (place := parse_snapshot_name(name)))


def find_newest(disk: Disk, folder: Path, owner: Owner) -> SnapshotFile | None:
    """The newest snapshot in a folder, by its name; its header is verified, its contents are not."""
    names = snapshots_in(disk, folder)
    if not names:
        return None
    _, name = names[-1]
    path = folder / name
    try:
        return read_header(disk, path, owner)
    except FileNotFoundError as error:
        raise corrupt_file(path, "it is missing") from error


def verify(disk: Disk, file: SnapshotFile) -> None:
    """Raise StorageCorrupt unless the contents have exactly the size and checksum in the header."""
    _verify_own(disk, file)
    volumes = VolumeFiles(disk, file.path.parent)
    for name in file.volumes:
        volumes.verify(name)


def _verify_own(disk: Disk, file: SnapshotFile) -> None:
    for _ in _body(disk, file):
        pass
    if read_part(disk, file.path, file.contents_at + file.own_bytes, 1):
        raise corrupt_file(file.path, f"it is longer than its {file.own_bytes} bytes of contents")


def check_log_follows(folder: Path, newest: Snapshot | None, recovered: Recovered) -> None:
    """Raise StorageCorrupt if entries are missing between the newest snapshot and the log.

    ``folder`` is the snapshot directory. A log is compacted only up to a durable snapshot, so a gap means that a
    snapshot was lost.
    """
    begins = recovered.previous_index
    reached = 0 if newest is None else newest.last_index
    if begins > reached:
        raise corrupt_file(folder, f"the log starts after index {begins}, and the newest snapshot ends at {reached}")
    if newest is not None and begins == reached and recovered.previous_term != newest.last_term:
        terms = f"term {recovered.previous_term} for the log and {newest.last_term} for the snapshot"
        raise corrupt_file(folder, f"the log starts after index {begins}, which has {terms}")


def verified(disk: Disk, file: SnapshotFile, volumes: VolumeFiles | None = None) -> Contents:
    """The contents, verified as they are read."""
    volumes = volumes or VolumeFiles(disk, file.path.parent)
    return Contents([volumes.attach(Volume(name)) for name in file.volumes], _body(disk, file))


def _body(disk: Disk, file: SnapshotFile) -> Iterator[bytes]:
    """Yield the body in chunks. The last chunk is withheld until the checksum is verified."""
    catalog = encode_catalog(file.volumes)
    check = google_crc32c.value(catalog)
    held: bytes | None = None
    for offset in range(len(catalog), file.own_bytes, READ_BYTES):
        try:
            data = _read_contents(disk, file, offset, READ_BYTES)
        except FileNotFoundError as error:
            raise _not_kept(file.label) from error
        check = google_crc32c.extend(check, data)
        if held is not None:
            yield held
        held = data
    if check != file.label.checksum:
        raise corrupt_file(file.path, "the checksum of its contents is wrong")
    if held is not None:
        yield held


def _read_contents(disk: Disk, file: SnapshotFile, offset: int, length: int) -> bytes:
    wanted = max(0, min(length, file.own_bytes - offset))
    data = read_part(disk, file.path, file.contents_at + offset, wanted)
    if len(data) != wanted:
        raise corrupt_file(file.path, f"it ends before its {file.own_bytes} bytes of contents")
    return data


def _not_kept(snapshot: Snapshot) -> NotFound:
    return NotFound(
        f"the snapshot of index {snapshot.last_index}, term {snapshot.last_term} has been deleted",
        next_step="start over with the newest one",
    )
