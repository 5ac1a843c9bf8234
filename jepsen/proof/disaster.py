"""The loss of a whole cluster, and the two ways to continue: from a backup, or by force from one node's disk."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from ...raft.core.configuration import Configuration, decode_configuration
from ...raft.core.entry import Snapshot
from ...storage.backup.files import BackupDraft, BackupFile, BackupLabel
from ...storage.backup.forced_recovery import RecoveryPlan, force_recovery, recovered_configuration
from ...storage.backup.restore import restore_directory, restored_configuration
from ...testing.virtual.files.disk import SimDisk
from ..invariants.reference import Replay
from ..sim.node import DATA_DIRECTORY, peer_address

if TYPE_CHECKING:
    from ..sim.world import World
    from .stage import Stage

BACKUP = Path("/backup")


class Recovery(NamedTuple):
    """The cluster that continues after a disaster."""

    members: tuple[str, ...]
    last_index: int
    """The index of the last entry that survived."""
    last_term: int
    forced: bool
    strangers: tuple[str, ...] = ()
    """Members that were given another history by mistake. The others must refuse them."""


class Disaster(NamedTuple):
    """The loss of the whole cluster, which happens at the end of the fault phase."""

    kind: str
    down_ns: int
    """How long the operator takes to recover the cluster."""
    recover: Callable[[World], Recovery]
    """A function that prepares the disks of the new cluster. It is called with all nodes down and all disks empty."""


def save_backup(stage: Stage, name: str, saved: Callable[[Restore], None]) -> None:
    """Download a backup from a node, as ``fencepost snapshot save`` does. If the download fails, ``saved`` is not
    called.
    """
    client, disk = stage.other_client(), SimDisk()

    def call(method: str, then: Callable[[Any], None], **parameters: Any) -> None:
        job = client.call(method, at=name, once=True, **parameters)
        job.then = lambda: then(job.value) if job.done else None

    def begun(body: dict[str, Any]) -> None:
        position = (body["last_index"], body["last_term"], body["last_time_ns"])
        snapshot = Snapshot(*position, decode_configuration(body["configuration"]), body["configuration_index"])
        label = BackupLabel(body["cluster_id"], body["incarnation"], name, body["version"], 0, snapshot)
        fetch(BackupDraft(disk, BACKUP, label), body["session"], 0)

    def fetch(draft: BackupDraft, session: str, sequence: int) -> None:
        def received(part: dict[str, Any]) -> None:
            draft.append(part["data"])
            if not part["last"]:
                fetch(draft, session, sequence + 1)
                return
            saved(Restore(draft.publish(), disk))
            call("snapshot.end", lambda _: None, session=session)

        call("snapshot.next", received, session=session, sequence=sequence)

    call("snapshot.begin", begun)


@dataclass(frozen=True, slots=True)
class Restore:
    """A saved backup. Calling it restores the cluster, with the backups in ``odd`` for the nodes that it names."""

    file: BackupFile
    disk: SimDisk

    @property
    def last_index(self) -> int:
        return self.file.label.snapshot.last_index

    @property
    def voters(self) -> tuple[str, ...]:
        return self.file.label.snapshot.configuration.voters

    def __call__(self, world: World, odd: Mapping[str, Restore] | None = None) -> Recovery:
        snapshot, voters, odd = self.file.label.snapshot, self.voters, odd or {}
        configuration = restored_configuration(snapshot.configuration, {name: peer_address(name) for name in voters})
        for name in voters:
            host, backup = world.hosts[name], odd.get(name, self)
            host.disk.restore(backup.disk)
            host.voters = voters
            restore_directory(
                DATA_DIRECTORY,
                backup.file,
                node_id=name,
                configuration=configuration,
                incarnation=world.incarnation,
                read_state=Replay(world.application()).applier.prepare,
                disk=host.disk,
                entropy=host.chance.randbytes,
            )
        return Recovery(voters, snapshot.last_index, snapshot.last_term, forced=False, strangers=tuple(odd))


def keep_disk(stage: Stage, name: str) -> Callable[[World], Recovery]:
    """Copy this node's disk now, and return a function that forces a recovery from the copy."""
    others = [other for other in stage.members() if other != name][:2]
    return partial(_force, name, stage.world.hosts[name].disk.after_kill(), others)


def _force(name: str, disk: SimDisk, learners: list[str], world: World) -> Recovery:
    def configure(prospect: RecoveryPlan) -> Configuration:
        addresses = {each: peer_address(each) for each in (name, *learners)}
        return recovered_configuration(name, addresses, prospect.configuration.retired)

    host = world.hosts[name]
    host.disk.restore(disk)
    host.voters = (name,)
    prospect = force_recovery(DATA_DIRECTORY, configure, disk=host.disk, entropy=host.chance.randbytes)
    return Recovery((name, *learners), prospect.last_index, prospect.last_term, forced=True)
