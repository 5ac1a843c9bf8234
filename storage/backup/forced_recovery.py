"""Forced recovery: after the loss of a majority, one node continues alone in a new incarnation.

Entries that only the lost nodes had are gone, and all of this node's entries are kept, even uncommitted ones, so an
operator must decide. The new incarnation makes nodes reject survivors of the old cluster, and resources reject their
tokens. The recovered cluster is held, because its log may lack cancellations.

Each step is durable before the next, and a rerun after a crash skips completed steps:

1. Write the plan to ``recovering``, which stops nodes from starting on the directory.
2. Append the new configuration in a new term. The core recognises that entry (see ``RaftState.recovery_index``).
3. Forget the peers' instance ids, so that their node ids can be reused with empty directories.
4. Write the new incarnation and origin to ``identity``. This also ends an exclusion.
5. Remove ``recovering``.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import astuple

from ...base.drills import DRILL_ORIGIN, is_drill
from ...base.errors import ConfigurationError, StorageError
from ...base.holds import HOLD_ORIGIN
from ...base.logs import get_logger
from ...raft.core.configuration import Configuration, decode_configuration, encode_configuration
from ...raft.core.entry import Entry, EntryKind, HardState, Snapshot
from ...raft.core.events import Persist
from ..directory.formatting import IDENTITY, INSTANCES, RECOVERING, RECOVERY_ORIGIN, Identity, write_identity
from ..directory.identity import DataDirectory, read_identity
from ..disk import Disk, RealDisk
from ..failures import corrupt_file, disk_errors
from ..log.recovery import Recovered
from ..log.store import FileLogStore
from ..reader import read_log, read_snapshot
from ..snapshots.store import FileSnapshotStore, check_log_follows
from ..statefiles import decode_state, read_optional, write_state

_log = get_logger("fencepost.storage")

_HOLD_VERSION = 2
"""Releases without holds refuse a plan of this format, because they would complete it without the hold."""


class RecoveryPlan(NamedTuple):
    """The state from which a forced recovery would continue."""

    identity: Identity
    """The current identity."""
    incarnation: int
    """The incarnation after the recovery."""
    hard_state: HardState
    commit_index: int
    """The last index that this node knew to be committed."""
    last_index: int
    last_term: int
    last_time_ns: int
    configuration: Configuration
    """The configuration before the recovery."""
    resumed: bool
    """An earlier run was interrupted; this one completes it."""

    @property
    def hold(self) -> bool:
        """Whether the recovered cluster is held. Only a drill is not, because it stays a drill."""
        return not is_drill(self.identity.origin)


class Recovering(NamedTuple):
    """The plan that is stored in the ``recovering`` file."""

    incarnation: int
    entry: Entry
    """The configuration entry to append."""

    def write(self, disk: Disk, root: Path) -> None:
        body = {"incarnation": self.incarnation, "entry": list(astuple(self.entry)), "hold": True}
        write_state(disk, root / RECOVERING, RECOVERING, body, _HOLD_VERSION)

    @classmethod
    def read(cls, disk: Disk, root: Path) -> Recovering | None:
        path = root / RECOVERING
        if (data := read_optional(disk, path)) is None:
            return None
        body = decode_state(path, RECOVERING, data, _HOLD_VERSION)
        try:
            entry = Entry(*body["entry"])
            decode_configuration(entry.data)
            return cls(int(body["incarnation"]), entry)
        except (KeyError, TypeError, ValueError) as error:
            raise corrupt_file(path, f"a field is missing or has the wrong type ({error})") from error


def recovered_configuration(node_id: str, learners: Mapping[str, str], retired: tuple[str, ...]) -> Configuration:
    """Make ``node_id`` the only voter. ``learners`` maps node ids to peer addresses."""
    others = {node: address for node, address in learners.items() if node != node_id}
    addresses = tuple(sorted((node, address) for node, address in learners.items() if address))
    kept = tuple(node for node in retired if node not in learners and node != node_id)
    return Configuration((node_id,), learners=tuple(sorted(others)), retired=kept, addresses=addresses)


def preview_recovery(path: str | os.PathLike[str], disk: Disk | None = None, *, incarnation: int = 0) -> RecoveryPlan:
    """Preview :func:`force_recovery` without locking or writing.

    Raises ConfigurationError for an ``incarnation`` that is not higher, DirectoryMismatch, StorageCorrupt,
    StorageFormatUnknown, StorageError.
    """
    root = Path(path).absolute()
    disk = RealDisk() if disk is None else disk
    identity = read_identity(disk, root)
    underway = Recovering.read(disk, root)
    log, snapshot = read_log(root, disk), read_snapshot(root, disk)
    superseded = snapshot is not None and _superseded(log, snapshot)
    configuration = _configuration(identity, log, snapshot, superseded)
    if superseded and snapshot is not None:
        last = (snapshot.last_index, snapshot.last_term, snapshot.last_time_ns)
    else:
        newest_ns = log.entries[-1].time_ns if log.entries else snapshot.last_time_ns if snapshot else 0
        last = (log.last_index, log.last_term, newest_ns)
    commit_index = max(log.commit_index, snapshot.last_index if snapshot else 0)
    raised = underway.incarnation if underway else incarnation or identity.incarnation + 1
    if underway is None and raised <= identity.incarnation:
        raise ConfigurationError(f"incarnation {raised} is not above that of the directory, {identity.incarnation}")
    resumed = underway is not None
    return RecoveryPlan(identity, raised, log.hard_state, commit_index, *last, configuration, resumed=resumed)


def _superseded(log: Recovered, snapshot: Snapshot) -> bool:
    """Whether the node crashed between publishing a received snapshot and resetting its log."""
    if snapshot.last_index <= log.previous_index:
        return False
    if snapshot.last_index > log.last_index:
        return True
    return log.entries[snapshot.last_index - log.previous_index - 1].term != snapshot.last_term


def _configuration(identity: Identity, log: Recovered, snapshot: Snapshot | None, superseded: bool) -> Configuration:
    """The node's current configuration: the newest in its log, committed or not (thesis section 4.1)."""
    if not superseded:
        for entry in reversed(log.entries):
            if entry.kind == EntryKind.CONFIGURATION:
                return decode_configuration(entry.data)
    return Configuration(tuple(sorted(identity.voters))) if snapshot is None else snapshot.configuration


def force_recovery(
    path: str | os.PathLike[str],
    configure: Callable[[RecoveryPlan], Configuration],
    *,
    incarnation: int = 0,
    disk: Disk | None = None,
    entropy: Callable[[int], bytes] = os.urandom,
) -> RecoveryPlan:
    """Recover a stopped node's directory, and return the state from which it continues.

    ``configure`` returns the new configuration, and is not called when resuming. An ``incarnation`` of 0 means the next
    one. Raises DirectoryLocked, StorageFull and the errors of :func:`preview_recovery`;
    it is safe to retry after any of them.
    """
    root = Path(path).absolute()
    disk = RealDisk() if disk is None else disk
    identity = read_identity(disk, root)
    directory = DataDirectory.open(
        root,
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        voters=identity.voters,
        disk=disk,
        entropy=entropy,
        recovering=True,
        reserve_bytes=0,  # The node creates the reserve file at its next start.
    )
    with closing(directory):
        plan = preview_recovery(root, disk, incarnation=incarnation)
        underway = Recovering.read(disk, root)
        if underway is None:
            underway = _begin(directory, plan, configure(plan))
        if identity.incarnation < underway.incarnation:
            _append(directory, underway.entry)
            write_state(disk, root / INSTANCES, INSTANCES, {})
        voters = decode_configuration(underway.entry.data).voters
        origin = HOLD_ORIGIN if plan.hold else DRILL_ORIGIN
        origin += f"{RECOVERY_ORIGIN}{identity.node_id}/{identity.instance_id} at index {underway.entry.index}"
        raised = identity._replace(incarnation=underway.incarnation, voters=voters, origin=origin)
        write_identity(disk, root / IDENTITY, raised._replace(excluded="", released=False))
        _finish(disk, root)
    _log.info("recovery_forced", path=os.fspath(root), node=identity.node_id, incarnation=underway.incarnation)
    return plan


def _begin(directory: DataDirectory, plan: RecoveryPlan, configuration: Configuration) -> Recovering:
    term = max(plan.hard_state.term, plan.last_term) + 1
    time_ns = plan.last_time_ns  # One machine's clock must not move cluster time.
    data = encode_configuration(configuration)
    entry = Entry(plan.last_index + 1, term, int(EntryKind.CONFIGURATION), time_ns, data)
    underway = Recovering(plan.incarnation, entry)
    underway.write(directory.disk, directory.path)
    return underway


def _append(directory: DataDirectory, entry: Entry) -> None:
    """Append the entry to the log, unless an interrupted run already did."""
    newest = FileSnapshotStore.open(directory).newest()
    store, recovered = FileLogStore.open(directory)
    failures: list[StorageError] = []
    store.start_stepped(lambda sequence: None, failures.append)
    try:
        check_log_follows(directory.snapshots_path, newest, recovered)
        if (recovered.last_index, recovered.last_term) == (entry.index, entry.term):
            return
        reset = newest if newest is not None and _superseded(recovered, newest) else None
        state = HardState(entry.term, "")
        store.append(Persist(1, state, 0, [entry], recovered.commit_index, reset))
        store.step()
    finally:
        store.close()
        if failures:
            raise failures[0]


def _finish(disk: Disk, root: Path) -> None:
    with disk_errors("finishing", root / RECOVERING):
        disk.unlink(root / RECOVERING)
        disk.sync_directory(root)
