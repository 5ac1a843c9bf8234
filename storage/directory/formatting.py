"""Formats an empty data directory and writes its ``identity`` file, which names the cluster and the node.

The file is first written as ``identity.new``, and is renamed as the last step. A directory with ``identity.new`` has
never been used, so formatting can safely start over after a crash. A restore uses the name ``identity.restoring``
instead, and a node refuses to start while that file exists.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from ...base.drills import is_drill
from ...base.errors import DirectoryMismatch, DirectoryUnfinished, IdentityMissing
from ...base.holds import began_with_hold
from ...base.levels import FIRST_LEVEL
from ...base.logs import get_logger
from ...raft.core.level import FIRST_VERSIONS, check_supported
from ..disk import Disk
from ..failures import corrupt_file, disk_errors
from ..log.chain import MANIFEST, Manifest, last_segment, write_manifest
from ..log.segments import HEADER_BYTES, SegmentHeader, clear_temporaries, create_segment, segment_name, segment_number
from ..log.state import EMPTY
from ..snapshots.files import Owner
from ..statefiles import decode_state, write_state

_log = get_logger("fencepost.storage")

LOCK = "lock"
IDENTITY = "identity"
IDENTITY_FORMAT = 2
DRILL_FORMAT = 3
"""The fields of format 2. Versions that would use a drill's resources without permission refuse this number."""
HOLD_FORMAT = 4
"""Like ``DRILL_FORMAT``, but for a held cluster. After the release, the file has format 2 again."""
FORMATTING = "identity.new"
RESTORING = "identity.restoring"
"""Marks an unfinished restore."""
RECOVERING = "recovering"
"""Marks an unfinished forced recovery."""
BOOT = "boot"
INSTANCES = "instances"
INITIAL_STATE = "initial-state"
INITIAL_SNAPSHOT = "initial-snapshot"
LAST_SNAPSHOT = "last-snapshot"
MACHINE_STANDING = "machine"
FIRST_RESULTS = "results"
LOG = "log"
SNAPSHOTS = "snapshots"
RECOVERY_ORIGIN = "forced recovery of "


class Identity(NamedTuple):
    cluster_id: str
    incarnation: int
    node_id: str
    instance_id: str
    """32 hexadecimal digits."""
    voters: tuple[str, ...]
    """The initial voters. Configurations in the log override them."""
    level: int = 1
    """The highest feature level that the node has applied."""
    origin: str = ""
    """The founding, backup or forced recovery that the log comes from; empty until it is known. Nodes compare this
    text, so its wording is part of the format."""
    excluded: str = ""
    """Why the node takes no part in the cluster; empty if it does."""
    machine_version: int = 1
    """The highest version of an application's state machine that the node has applied."""
    released: bool = False
    """Whether the node has applied the release of the hold that ``origin`` names."""

    @property
    def is_held(self) -> bool:
        return not self.released and began_with_hold(self.origin)

    @property
    def needs_permission(self) -> bool:
        """Whether the cluster may touch a source only after an operator has allowed or released it."""
        return self.is_held or is_drill(self.origin)

    @property
    def owner(self) -> Owner:
        return Owner(bytes.fromhex(self.instance_id), self.incarnation)


def write_identity(disk: Disk, path: Path, identity: Identity) -> None:
    """Above level 1 the file has format 2, so that versions without feature levels refuse the directory."""
    optional = ("origin", "excluded", "released")
    body = {name: value for name, value in identity._asdict().items() if value or name not in optional}
    if identity.machine_version == 1:
        del body["machine_version"]
    version = DRILL_FORMAT if is_drill(identity.origin) else HOLD_FORMAT if identity.is_held else IDENTITY_FORMAT
    if identity.level == FIRST_LEVEL and version == IDENTITY_FORMAT:
        del body["level"]
        write_state(disk, path, IDENTITY, body)
    else:
        write_state(disk, path, IDENTITY, {**body, "needs": FIRST_VERSIONS[identity.level]}, version)


def decode_identity(path: Path, data: bytes | None) -> Identity:
    """Decode the contents of an identity file. ``data`` is None if the file is missing.

    Raises StorageCorrupt, StorageFormatUnknown, LevelUnsupported; DirectoryMismatch if there is no file.
    """
    if data is None:
        raise DirectoryMismatch(
            f"{path.parent} is not a fencepost data directory: it has no file named {path.name}",
            next_step="check the path",
        )
    body = decode_state(path, IDENTITY, data, HOLD_FORMAT)
    try:
        level = int(body.get("level", 1))
        check_supported(level, body.get("needs", ""), str(path.parent))
        instance_id = require_string(body["instance_id"])
        if len(bytes.fromhex(instance_id)) != 16:
            raise ValueError("an instance id has 32 hexadecimal digits")
        return Identity(
            cluster_id=require_string(body["cluster_id"]),
            incarnation=int(body["incarnation"]),
            node_id=require_string(body["node_id"]),
            instance_id=instance_id,
            voters=tuple(map(require_string, body["voters"])),
            level=level,
            origin=require_string(body.get("origin", "")),
            excluded=require_string(body.get("excluded", "")),
            machine_version=int(body.get("machine_version", 1)),
            released=bool(body.get("released")),
        )
    except (KeyError, TypeError, ValueError) as error:
        raise corrupt_file(path, f"a field is missing or has the wrong type ({error})") from error


def require_string(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{value!r} is not a string")
    return value


def is_directory(disk: Disk, path: Path) -> bool:
    try:
        disk.list_directory(path)
    except FileNotFoundError:
        return False
    return True


def names_in(disk: Disk, directory: Path) -> frozenset[str]:
    with disk_errors("listing", directory):
        return frozenset(disk.list_directory(directory))


def refuse_unfinished(disk: Disk, root: Path) -> None:
    """Raise DirectoryUnfinished if a restore or forced recovery was interrupted."""
    names = names_in(disk, root)
    if RECOVERING in names:
        raise DirectoryUnfinished(
            f"a forced recovery of {root} was interrupted",
            next_step=f"run it again to resume:  fencepost cluster recover --unsafe --data-dir {root}",
        )
    if RESTORING in names and IDENTITY not in names:
        raise DirectoryUnfinished(
            f"a restore into {root} was interrupted",
            next_step="if it was an import, repeat that; otherwise "
            f"run it again with the same options:  fencepost snapshot restore FILE {root}",
        )


def refuse_orphaned(disk: Disk, root: Path) -> None:
    """Raise IdentityMissing if a directory without an identity has been used.

    Reformatting it would discard votes and entries while keeping the node id.
    """
    names = names_in(disk, root)
    if FORMATTING not in names:
        # An empty folder holds no votes or entries. A deployment tool may have made it.
        folders = {name for name in names & {LOG, SNAPSHOTS} if names_in(disk, root / name)}
        orphans = sorted(names & {BOOT, INSTANCES} | folders)
        if orphans:
            raise _without_identity(root, ", ".join(orphans))
        return
    if SNAPSHOTS in names:
        kept = sorted(names_in(disk, root / SNAPSHOTS))
        if kept:
            raise _without_identity(root, f"{SNAPSHOTS}/{kept[0]}")
    if LOG not in names:
        return
    for name in names_in(disk, root / LOG):
        number = segment_number(name)
        if number is None:
            continue
        # Formatting leaves a first segment without records. Anything else was in use.
        with disk_errors("reading", root / LOG / name):
            used = number != 1 or any(disk.read(root / LOG / name)[HEADER_BYTES:])
        if used:
            raise _without_identity(root, f"{LOG}/{name}")


def _without_identity(root: Path, found: str) -> IdentityMissing:
    error = corrupt_file(root / IDENTITY, f"it is missing, but there is {found}")
    return IdentityMissing(error.message, next_step=error.next_step)


def format_directory(
    disk: Disk,
    root: Path,
    identity: Identity,
    entropy: Callable[[int], bytes],
    *,
    marker: str = FORMATTING,
    fill: Callable[[], None] = lambda: None,
) -> None:
    """Format an empty directory, making each step durable before the next.

    The identity is written as ``marker``, and renamed into place after ``fill()`` returns.
    """
    instance = bytes.fromhex(identity.instance_id)
    log_path = root / LOG
    write_identity(disk, root / marker, identity)
    with disk_errors("formatting", root):
        _clear_log(disk, log_path)
        if not is_directory(disk, root / SNAPSHOTS):
            disk.make_directory(root / SNAPSHOTS)
        disk.sync_directory(root)
    create_segment(disk, log_path, SegmentHeader(1, 0, entropy(16), instance, EMPTY))
    write_manifest(disk, log_path, instance, Manifest(1, 1))
    write_state(disk, root / BOOT, BOOT, {"boot": 0})
    write_state(disk, root / INSTANCES, INSTANCES, {})
    fill()
    with disk_errors("formatting", root):
        disk.rename(root / marker, root / IDENTITY)
        disk.sync_directory(root)
    _log.info("directory_formatted", path=os.fspath(root), node=identity.node_id, instance=identity.instance_id)


def _clear_log(disk: Disk, log_path: Path) -> None:
    """Empty the log directory after an interrupted format. Call :func:`refuse_orphaned` first."""
    if not is_directory(disk, log_path):
        disk.make_directory(log_path)
        return
    clear_temporaries(disk, log_path)
    if last_segment(disk, log_path):
        disk.unlink(log_path / segment_name(1))
    if MANIFEST in disk.list_directory(log_path):
        disk.unlink(log_path / MANIFEST)
