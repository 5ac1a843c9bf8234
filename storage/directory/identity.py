"""Opens and locks a data directory, and checks that it belongs to this node.

::

    DIR/lock         locked by the operating system while the directory is open
    DIR/identity     cluster id, incarnation, node id, instance id, voters, feature level, origin, exclusion
    DIR/boot         how often the directory was opened
    DIR/instances    the instance id of each known peer
    DIR/log/         the log
    DIR/reserve      a file that is deleted to free space on a full disk
    DIR/snapshots/   snapshots and their volumes
    DIR/initial-snapshot, DIR/last-snapshot   how an embedded machine in memory began, and last stopped; optional
    DIR/results      the first results of an embedded machine's proposals since the snapshot; optional

The **instance id** is chosen at random when the directory is formatted. Peers remember it, so they notice if a node
returns with a wiped disk. The ``identity`` file is renamed into place last: if it exists, formatting completed, and a
directory whose formatting was interrupted is formatted again.
"""

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ...base.errors import (
    DirectoryEmpty,
    DirectoryLocked,
    DirectoryOccupied,
    DirectoryOfOtherCluster,
    DirectoryOfOtherNode,
)
from ..disk import Disk, Lock, RealDisk
from ..failures import corrupt_file, disk_errors, disk_failure
from ..log.segments import clear_temporaries
from ..shortage import Shortage
from ..statefiles import TEMPORARY, read_optional, read_state, write_state
from .formatting import (
    BOOT,
    FIRST_RESULTS,
    FORMATTING,
    IDENTITY,
    INITIAL_SNAPSHOT,
    INITIAL_STATE,
    INSTANCES,
    LAST_SNAPSHOT,
    LOCK,
    LOG,
    MACHINE_STANDING,
    RECOVERING,
    RESTORING,
    SNAPSHOTS,
    Identity,
    decode_identity,
    format_directory,
    is_directory,
    names_in,
    refuse_orphaned,
    refuse_unfinished,
    require_string,
    write_identity,
)
from .reserve import RESERVE, RESERVE_BYTES, Reserve

_OURS = frozenset(
    {
        LOCK,
        IDENTITY,
        FORMATTING,
        RESTORING,
        RECOVERING,
        BOOT,
        INSTANCES,
        INITIAL_STATE,
        INITIAL_SNAPSHOT,
        LAST_SNAPSHOT,
        MACHINE_STANDING,
        FIRST_RESULTS,
        LOG,
        SNAPSHOTS,
        RESERVE,
    }
)
_FOREIGN_ALLOWED = frozenset({"lost+found"})
"""A fresh file system mounted as the data directory is as good as an empty directory."""


class DataDirectory:
    """An open and locked data directory. Made by :meth:`open`; use from one thread."""

    def __init__(
        self,
        path: Path,
        identity: Identity,
        *,
        boot: int,
        created: bool,
        instances: dict[str, str],
        disk: Disk,
        lock: Lock,
        entropy: Callable[[int], bytes],
        reserve: Reserve,
        shortage: Shortage,
    ) -> None:
        self.path = path
        self.identity = identity
        self.cluster_id = identity.cluster_id
        self.incarnation = identity.incarnation
        self.node_id = identity.node_id
        self.instance_id = identity.instance_id
        self.voters = identity.voters
        self.boot = boot
        """How many times the directory has been opened, including this time."""
        self.created = created
        """Whether the directory was formatted when it was opened this time."""
        self.disk = disk
        self.entropy = entropy
        self.reserve = reserve
        self.shortage = shortage
        self.log_path = path / LOG
        self.snapshots_path = path / SNAPSHOTS
        self._instances = instances
        self._lock = lock

    @classmethod
    def open(
        cls,
        path: str | os.PathLike[str],
        *,
        cluster_id: str,
        node_id: str,
        voters: Sequence[str],
        incarnation: int = 1,
        disk: Disk | None = None,
        entropy: Callable[[int], bytes] = os.urandom,
        may_format: bool = True,
        recovering: bool = False,
        reserve_bytes: int = RESERVE_BYTES,
        shortage: Shortage | None = None,
    ) -> DataDirectory:
        """Lock the directory and check that it belongs to this node. Formats it if it is empty or missing.

        ``voters`` and ``incarnation`` apply only to a new directory. ``recovering`` allows an unfinished forced
        recovery. ``reserve_bytes`` are set aside for a full disk (0: none). ``shortage`` must be the :class:`Shortage`
        through which ``disk`` opens its files.

        Raises DirectoryEmpty (only without ``may_format``), DirectoryLocked,
        DirectoryOfOtherNode, DirectoryOfOtherCluster, DirectoryOccupied (foreign files), DirectoryUnfinished,
        StorageFormatUnknown (nothing was changed), StorageCorrupt (including IdentityMissing), StorageFull,
        StorageError.
        """
        root = Path(path).absolute()
        disk = RealDisk() if disk is None else disk
        if not may_format:
            _refuse_empty(disk, root)
        make_root(disk, root)
        _refuse_foreign(disk, root)
        lock = take_lock(disk, root)
        try:
            if not recovering:
                refuse_unfinished(disk, root)
            identity = _find_identity(disk, root)
            created = identity is None
            if identity is None:
                identity = Identity(cluster_id, incarnation, node_id, entropy(16).hex(), tuple(voters))
                format_directory(disk, root, identity, entropy)
            else:
                _refuse_other(root, identity, cluster_id, node_id)
            instances = _read_instances(disk, root)
            reserve = Reserve(disk, root, reserve_bytes, root / SNAPSHOTS)
            boot = reserve.retry_if_full(lambda: _increment_boot(disk, root))
            reserve.make(_free_bytes(disk, root))
            return cls(
                root,
                identity,
                boot=boot,
                created=created,
                instances=instances,
                disk=disk,
                lock=lock,
                entropy=entropy,
                reserve=reserve,
                shortage=shortage or Shortage(),
            )
        except BaseException:
            lock.release()
            raise

    def known_instances(self) -> dict[str, str]:
        """A copy of the instance ids of all peers seen so far, by node id."""
        return dict(self._instances)

    def remember_instance(self, node_id: str, instance_id: str) -> None:
        """Durably record a peer's instance id, in place of any other. Raises StorageFull or StorageError."""
        if self._instances.get(node_id) == instance_id:
            return
        instances = {**self._instances, node_id: instance_id}
        self.reserve.retry_if_full(lambda: write_state(self.disk, self.path / INSTANCES, INSTANCES, instances))
        self._instances = instances

    @property
    def level(self) -> int:
        return self.identity.level

    def record_level(self, level: int) -> None:
        """Record the feature level, so that older versions refuse the directory. Raises StorageError."""
        self._rewrite(self.identity._replace(level=level))

    def record_machine_version(self, version: int) -> None:
        """Record the state machine's version, so that older programs refuse the directory. Raises StorageError."""
        self._rewrite(self.identity._replace(machine_version=version))

    def record_history(self, origin: str, excluded: str) -> None:
        """Durably record these fields of the identity. Raises StorageError."""
        self._rewrite(self.identity._replace(origin=origin, excluded=excluded))

    def record_release(self) -> None:
        """Durably record that the cluster is no longer held. Raises StorageError."""
        self._rewrite(self.identity._replace(released=True))

    def _rewrite(self, identity: Identity) -> None:
        self.reserve.retry_if_full(lambda: write_identity(self.disk, self.path / IDENTITY, identity))
        self.identity = identity

    def close(self) -> None:
        """Release the lock. Close the log store first. Safe to call twice."""
        self._lock.release()


def create_directory(
    path: str | os.PathLike[str], *, cluster_id: str, node_id: str, voters: Sequence[str], incarnation: int
) -> Identity:
    """Format an empty or missing directory without opening it.

    Raises DirectoryOccupied if it is not empty, and otherwise the errors of :meth:`DataDirectory.open`.
    """
    root, new = Path(path).absolute(), Identity(cluster_id, incarnation, node_id, os.urandom(16).hex(), tuple(voters))
    with ensure_identity(root, new) as identity:
        if identity is not new:
            raise DirectoryOccupied(
                f"{root} is a data directory already; nothing was changed", next_step="start the node"
            )
    return new


@contextmanager
def ensure_identity(root: Path, new: Identity) -> Iterator[Identity]:
    """Lock a directory, and yield its identity. If it has none, yield ``new``, and format it unless the block raises.

    Raises the errors of :meth:`DataDirectory.open`.
    """
    disk = RealDisk()
    make_root(disk, root)
    _refuse_foreign(disk, root)
    lock = take_lock(disk, root)
    try:
        refuse_unfinished(disk, root)
        found = _find_identity(disk, root)
        yield found or new
        if found is None:
            format_directory(disk, root, new, os.urandom)
    finally:
        lock.release()


def read_identity(disk: Disk, root: Path) -> Identity:
    """The identity of a directory, without opening it.

    Raises StorageCorrupt, StorageFormatUnknown; DirectoryMismatch if there is none.
    """
    return decode_identity(root / IDENTITY, read_optional(disk, root / IDENTITY))


# -- checks before anything is touched --------------------------------------------------------------


def make_root(disk: Disk, root: Path) -> None:
    """Create the directory and any missing parents, syncing each before the next."""
    missing: list[Path] = []
    place = root
    with disk_errors("making", root):
        while not is_directory(disk, place):
            missing.append(place)
            place = place.parent
        # An earlier process may have been killed after creating `place` but before syncing its parent, so sync it now.
        # If the parent is unreadable or read-only, this node cannot have created `place`, and the error is ignored.
        try:
            disk.sync_directory(place.parent)
        except OSError as error:
            if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL):
                raise
        for directory in reversed(missing):
            try:
                disk.make_directory(directory)
            except FileExistsError:
                if not is_directory(disk, directory):  # Otherwise a process that starts at the same time has made it.
                    raise
            disk.sync_directory(directory.parent)


def _refuse_empty(disk: Disk, root: Path) -> None:
    """Takes no lock, so that another process can fill the directory while a node waits for that."""
    if read_optional(disk, root / IDENTITY) is None:
        raise DirectoryEmpty(
            f"{root} holds no node's data, and cluster.bootstrap is false",
            next_step="for a new cluster, run `fencepost node init`, or start an embedded node once with "
            "bootstrap=True; otherwise fencepost explain DIRECTORY_EMPTY",
        )


def _refuse_foreign(disk: Disk, root: Path) -> None:
    names = names_in(disk, root)
    foreign = sorted(
        name for name in names - _FOREIGN_ALLOWED if name not in _OURS and name.removesuffix(TEMPORARY) not in _OURS
    )
    if foreign and IDENTITY not in names:
        raise DirectoryOccupied(
            f"{root} is not empty and not a fencepost data directory: it holds {', '.join(foreign[:5])}",
            next_step="name an empty or missing directory as data_dir",
        )


def _refuse_other(root: Path, identity: Identity, cluster_id: str, node_id: str) -> None:
    """Refuse a directory of another node or cluster, naming both."""
    if identity.node_id != node_id:
        raise DirectoryOfOtherNode(
            f"{root} belongs to node {identity.node_id} and was opened as node {node_id}",
            next_step="start the node with its own data directory",
        )
    if identity.cluster_id != cluster_id:
        raise DirectoryOfOtherCluster(
            f"{root} belongs to cluster {identity.cluster_id} and was opened for cluster {cluster_id}",
            next_step="start the node with its cluster's configuration",
        )


def take_lock(disk: Disk, root: Path) -> Lock:
    """Lock the directory. Raises DirectoryLocked, naming the process that holds it, or StorageError."""
    path = root / LOCK
    try:
        return disk.lock(path, f"process {os.getpid()}\n")
    except BlockingIOError as error:
        raise DirectoryLocked(
            f"{root} is open in another process{_holder(disk, path)}",
            next_step="stop that process, or start this node with a data directory of its own",
        ) from error
    except OSError as error:
        raise disk_failure(error, "locking", path) from error


def _holder(disk: Disk, path: Path) -> str:
    try:
        note = disk.read(path).decode("ascii", "replace").strip()
    except OSError:
        return ""
    return f" ({note[:80]})" if note else ""


# -- reading state files ----------------------------------------------------------------------------


def _find_identity(disk: Disk, root: Path) -> Identity | None:
    """The directory's identity, or None if it is unused and may be formatted."""
    data = read_optional(disk, root / IDENTITY)
    if data is None:
        refuse_orphaned(disk, root)
        return None
    return decode_identity(root / IDENTITY, data)


def _read_instances(disk: Disk, root: Path) -> dict[str, str]:
    path = root / INSTANCES
    body = read_state(disk, path, INSTANCES)
    try:
        return {require_string(node): require_string(instance) for node, instance in body.items()}
    except TypeError as error:
        raise corrupt_file(path, str(error)) from error


def _free_bytes(disk: Disk, root: Path) -> int:
    """The free space on the file system; 0 if it cannot be measured."""
    try:
        return disk.free_bytes(root)
    except OSError:
        return 0


def read_boot(disk: Disk, root: Path) -> int:
    boot = read_state(disk, root / BOOT, BOOT).get("boot")
    if type(boot) is not int or boot < 0:
        raise corrupt_file(root / BOOT, "its count is missing")
    return boot


def _increment_boot(disk: Disk, root: Path) -> int:
    clear_temporaries(disk, root)
    boot = read_boot(disk, root) + 1
    write_state(disk, root / BOOT, BOOT, {"boot": boot})
    return boot
