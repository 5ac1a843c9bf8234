"""Creates a data directory from a saved snapshot, or from one that an import has made.

Each node is restored separately from the same file, with the same state, configuration and incarnation and its own
instance id. The incarnation is higher than the file's, so nodes and resources refuse survivors of the old cluster.
The directory records which backup it comes from, so nodes that were given different files refuse each other.

For crash safety the identity file is renamed last, after the snapshot has been written and read back. Until then the
directory holds ``identity.restoring``: no node starts on it, and the next restore starts over.

The new log is empty and continues after the snapshot, in its term and with no vote. It lacks the cancellations that
came later, so the cluster is held, unless it is a drill.
"""

import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from ...base.drills import DRILL_ORIGIN
from ...base.errors import ConfigurationError, DirectoryOccupied
from ...base.holds import HOLD_ORIGIN
from ...base.logs import get_logger
from ...base.private_files import FOLDER_MODE
from ...raft.core.configuration import Configuration, ConfigurationInvalid, check_configuration, leave_joint
from ...raft.core.entry import Snapshot
from ..directory.formatting import (
    BOOT,
    FORMATTING,
    IDENTITY,
    INSTANCES,
    LOCK,
    LOG,
    RESTORING,
    SNAPSHOTS,
    Identity,
    format_directory,
    is_directory,
    names_in,
)
from ..directory.identity import make_root, take_lock
from ..disk import Disk, RealDisk
from ..failures import disk_errors
from ..snapshots.files import Draft
from ..snapshots.receiver import SnapshotReceiver
from ..snapshots.store import verified, verify
from ..snapshots.volumes import VolumeFiles
from ..statefiles import TEMPORARY
from .files import BackupFile, BackupLabel, backup_contents, damaged

_log = get_logger("fencepost.storage")

WORK = "unfinished-import"
_EMPTY = frozenset({LOCK, WORK, "lost+found"})
_UNFINISHED = frozenset({RESTORING, LOG, SNAPSHOTS, BOOT, INSTANCES})
"""What an interrupted restore may leave."""

WRITING = "restoring" + TEMPORARY


class Restored(NamedTuple):
    """A data directory that was made from a saved snapshot."""

    path: Path
    identity: Identity
    snapshot: Snapshot
    """The restored snapshot, relabelled with the new cluster's configuration."""


def restored_configuration(before: Configuration, members: Mapping[str, str] | None) -> Configuration:
    """The initial configuration of a cluster restored from a snapshot whose configuration is ``before``.

    ``members`` maps the new voters' node ids to their peer addresses. If it is None, the snapshot's members are kept,
    and a joint configuration is completed. Raises ConfigurationError.
    """
    if members is None:
        return leave_joint(before) if before.is_joint else before
    again = sorted(set(members) & set(before.retired))
    if again:
        raise ConfigurationError(
            f"{', '.join(again)} {'was' if len(again) == 1 else 'were'} removed from the cluster permanently; "
            "ids cannot be reused",
            next_step="give the node another id",
        )
    addresses = tuple(sorted((node, address) for node, address in members.items() if address))
    made = Configuration(tuple(sorted(members)), retired=before.retired, addresses=addresses)
    try:
        check_configuration(made)
    except ConfigurationInvalid as error:
        raise ConfigurationError(str(error), next_step="name the nodes of the restored cluster") from error
    return made


def drill_configuration(before: Configuration, members: Mapping[str, str] | None) -> Configuration:
    """Like :func:`restored_configuration`, but with none of the addresses at which the living nodes listen."""
    if members is None and len(before.members) > 1:
        raise ConfigurationError(
            f"a drill must not contact the living nodes {', '.join(before.members)}; nothing was written",
            next_step=f"name its own nodes and addresses, such as:  --nodes {before.members[0]}=HOST:PORT",
        )
    made = restored_configuration(before, members or dict.fromkeys(before.members, ""))
    living = {address: node for node, address in before.addresses}
    if len(made.members) > 1 and (taken := next((each for _, each in made.addresses if each in living), "")):
        raise ConfigurationError(
            f"{taken} is the address of the living node {living[taken]}; nothing was written",
            next_step="give the nodes of the drill addresses of their own",
        )
    return made


def restore_directory(
    path: str | os.PathLike[str],
    file: BackupFile,
    *,
    node_id: str,
    configuration: Configuration,
    incarnation: int,
    read_state: Callable[[Iterator[bytes]], object],
    drill: bool = False,
    disk: Disk | None = None,
    entropy: Callable[[int], bytes] = os.urandom,
) -> Restored:
    """Make the data directory of ``node_id``, a member of ``configuration``, from a saved snapshot.

    ``read_state(contents)`` receives the written snapshot and must raise if this version cannot read it. Raises
    DirectoryOccupied if the directory is not empty, DirectoryLocked, SnapshotDamaged, StorageFormatUnknown,
    StorageFull, StorageError, and any error from ``read_state``.
    """
    if node_id not in configuration.members:
        raise ConfigurationError(
            f"{node_id} is not a member of the restored cluster, {', '.join(configuration.members)}",
            next_step="choose one of them, or list new members: --nodes n1=HOST:PORT,…",
        )
    if incarnation <= file.label.incarnation:
        raise ConfigurationError(f"incarnation {incarnation} is not above that of the file, {file.label.incarnation}")
    with NewDirectory(path, disk, entropy) as new:
        made = new.found(
            file.label.snapshot._replace(configuration=configuration),
            backup_contents(new.disk, file),  # Verifies the checksum.
            cluster_id=file.label.cluster_id,
            incarnation=incarnation,
            node_id=node_id,
            origin=(DRILL_ORIGIN if drill else HOLD_ORIGIN) + _origin(file.label),
            read_state=read_state,
            source=file.path,
        )
    _log.info("directory_restored", path=os.fspath(made.path), node=node_id, index=made.snapshot.last_index)
    return made


class NewDirectory(ExitStack):
    """An empty or missing directory, in which a node is to begin with a snapshot. Raises DirectoryOccupied.

    It is created and locked at its first use, and released when the context ends.
    """

    def __init__(
        self, path: str | os.PathLike[str], disk: Disk | None = None, entropy: Callable[[int], bytes] = os.urandom
    ) -> None:
        super().__init__()
        self.disk = RealDisk() if disk is None else disk
        self._root, self._entropy, self._is_claimed = Path(path).absolute(), entropy, False
        _refuse_occupied(self.disk, self._root)

    def _claim(self) -> None:
        if not self._is_claimed:
            make_root(self.disk, self._root)
            self.callback(take_lock(self.disk, self._root).release)
            _refuse_occupied(self.disk, self._root)
            _clear(self.disk, self._root)
            self._is_claimed = True
            self._remove_work()
            self.callback(self._remove_work)

    def work_folder(self) -> Path:
        """Room for preparing the snapshot, on the volume that must hold it anyway. No node starts while it exists."""
        self._claim()
        with disk_errors("making", self._root / WORK):
            if not is_directory(self.disk, self._root / WORK):
                (self._root / WORK).mkdir(FOLDER_MODE)
        return self._root / WORK

    def _remove_work(self) -> None:
        if is_directory(self.disk, self._root / WORK):
            with disk_errors("clearing", self._root / WORK):
                shutil.rmtree(self._root / WORK)
                self.disk.sync_directory(self._root)

    def found(
        self,
        snapshot: Snapshot,
        contents: Iterator[bytes],
        *,
        cluster_id: str,
        incarnation: int,
        node_id: str,
        origin: str,
        read_state: Callable[[Iterator[bytes]], object],
        source: Path | None = None,
    ) -> Restored:
        """``source`` is the backup that has the contents. Without one, they have no volumes, and any size."""
        self._claim()
        disk, root = self.disk, self._root
        identity = Identity(cluster_id, incarnation, node_id, self._entropy(16).hex(), snapshot.configuration.voters)
        identity = identity._replace(origin=origin)

        def fill() -> None:
            nonlocal snapshot
            draft = Draft(disk, root / SNAPSHOTS / WRITING, snapshot, identity.owner)
            if source is None:
                write_behind(draft.append, contents)
            else:
                receiver = SnapshotReceiver(draft, VolumeFiles(disk, root / SNAPSHOTS))
                for part in contents:
                    receiver.append(part)
                if not receiver.complete:
                    raise damaged(source, "its contents do not match its header")
            written = draft.publish()
            snapshot = snapshot if source else written.label
            self._remove_work()
            # Read the copy back: the disk may have corrupted it.
            verify(disk, written)
            read_state(verified(disk, written))

        format_directory(disk, root, identity, self._entropy, marker=RESTORING, fill=fill)
        return Restored(root, identity, snapshot)


def write_behind(write: Callable[[bytes], object], parts: Iterable[bytes]) -> None:
    """Write the parts in order on another thread, so that the disk works while the next ones are hashed.

    A few parts may still be written after one has failed, so the file must be thrown away if this raises.
    """
    with ThreadPoolExecutor(1, "fencepost-write") as thread:
        for _ in thread.map(write, parts, buffersize=4):
            pass


def _origin(label: BackupLabel) -> str:
    """Name a backup by its last entry, so that files with the same state count as one backup."""
    last = label.snapshot
    entry = f"incarnation {label.incarnation}, term {last.last_term}, time {last.last_time_ns}"
    return f"backup at index {last.last_index} ({entry})"


def _refuse_occupied(disk: Disk, root: Path) -> None:
    """Accept only an empty directory or the remains of an interrupted restore."""
    if not is_directory(disk, root):
        return
    names = {name.removesuffix(TEMPORARY) for name in names_in(disk, root)} - _EMPTY
    allowed = _UNFINISHED if RESTORING in names else frozenset[str]()
    if names <= allowed:
        return
    found = "a data directory" if IDENTITY in names or FORMATTING in names else ", ".join(sorted(names)[:5])
    raise DirectoryOccupied(
        f"{root} holds {found}; nothing was changed",
        next_step="name an empty or missing directory; existing data is never overwritten",
    )


def _clear(disk: Disk, root: Path) -> None:
    """Delete the remains of an interrupted restore, which no node has used."""
    with disk_errors("clearing", root):
        for folder in (LOG, SNAPSHOTS):
            if is_directory(disk, root / folder):
                for name in sorted(disk.list_directory(root / folder)):
                    disk.unlink(root / folder / name)
                disk.sync_directory(root / folder)
