"""The state in a data directory or a saved snapshot, read without a node. Writes nothing, takes no lock."""

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from ..api.members import Membership
from ..api.method import to_wire
from ..api.proposals.envelope import SNAPSHOT_MAGIC, decode_envelope, proposal_in
from ..base.errors import NotFound, SnapshotFailed, UnknownEntry
from ..machines.applying.dropped_ids import FIRST_VOLUME
from ..machines.applying.snapshot_head import decode_head
from ..machines.shared_log import state_machines
from ..outbox.state.command_state import CommandState
from ..outbox.state.machine import OutboxMachine
from ..raft.core.configuration import Configuration, decode_configuration
from ..raft.core.contents import Contents, Volume
from ..raft.core.entry import Entry, EntryKind, Snapshot
from ..raft.node.apply.machines import Applier
from ..raft.node.apply.plain_log import PlainLog
from ..raft.node.snapshot_format import decode_snapshot, skip
from ..storage.directory.formatting import SNAPSHOTS, Identity, is_directory
from ..storage.directory.identity import read_identity
from ..storage.disk import RealDisk
from ..storage.log.recovery import Recovered
from ..storage.reader import read_log
from ..storage.snapshots.files import Owner, SnapshotFile
from ..storage.snapshots.store import check_log_follows, find_newest, verified
from .output import Column

_SAVE_ONLINE = (
    "copy the stopped node's directory and any files of its machine, or start it and run:  fencepost snapshot save FILE"
)


class SavedState(NamedTuple):
    """The state at one log index, in the form of a snapshot."""

    label: Snapshot
    """The snapshot's metadata. Its size and checksum are not filled in."""
    contents: Iterator[bytes]
    last_index: int
    """The index of the last log entry. The entries after ``label.last_index`` were not known to be committed."""


class ApplicationState:
    """A stand-in for the state machine that applies proposals, used when a node's data is read offline.

    An embedding application's code is not available here. So its stored state is kept as it is, and later entries
    cannot be applied to it.
    """

    takes_volumes = True

    def __init__(self, *, keeps_state: bool = False) -> None:
        """Without ``keeps_state``, the application's state is only measured, because it may not fit in memory."""
        self._keeps_state = keeps_state
        self._plain = PlainLog()
        self._chunks: list[bytes] = []
        self._volumes: list[Volume] = []
        self.summary: dict[str, int] | None = None
        """A summary of the embedding application's stored state, or None if the node embeds no application."""

    def apply(self, entry: Entry) -> bytes:
        if decode_envelope(proposal_in(entry.data)) is not None:
            raise UnknownEntry(
                f"entry {entry.index} is for the application's own state machine, which only the application can "
                "run; nothing was written",
                next_step=_SAVE_ONLINE,
            )
        return self._plain.apply(entry)

    def snapshot(self) -> Iterable[bytes]:
        return Contents(self._volumes, self._chunks) if self._chunks else self._plain.snapshot()

    def prepare(self, chunks: Iterable[bytes]) -> tuple[list[bytes], list[Volume], int]:
        contents = Contents.of(chunks)
        reading, volumes = iter(contents.body), [each for each in contents.volumes if each.name.number >= FIRST_VOLUME]
        kept = [next(reading, b"")]
        if self._keeps_state or not kept[0].startswith(SNAPSHOT_MAGIC):
            kept += reading
        return kept, volumes, sum(map(len, kept)) + sum(map(len, reading))

    def adopt(self, prepared: tuple[list[bytes], list[Volume], int]) -> None:
        chunks, self._volumes, size = prepared
        if chunks[0].startswith(SNAPSHOT_MAGIC):
            self._chunks, self.summary = chunks, {"size_bytes": size}
        else:
            self._plain.restore(chunks)

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))


def machines(*, keeps_state: bool = False) -> tuple[OutboxMachine, ApplicationState, Applier]:
    """Create empty state machines that can load any node's data, whether or not it embeds an application."""
    machine, application = OutboxMachine(), ApplicationState(keeps_state=keeps_state)
    return machine, application, Applier(state_machines(machine, application))


def read_contents(contents: Iterable[bytes], last_index: int) -> tuple[OutboxMachine, ApplicationState]:
    """Decode and verify the contents of a snapshot. Raises StorageCorrupt, StorageFormatUnknown."""
    machine, application, applier = machines()
    applier.adopt(applier.prepare(contents), last_index)
    return machine, application


def counts_of(machine: OutboxMachine) -> dict[str, dict[str, int]]:
    """Non-zero command counts, by resource and state."""
    return {
        resource: {state.value: number for state in CommandState if (number := counts[state])}
        for resource, counts in sorted(machine.counts.items())
    }


def committed_state(path: Path) -> tuple[Identity, SavedState]:
    """The state after the last index that the node of this directory knew to be committed.

    Raises DirectoryMismatch, StorageCorrupt, StorageFormatUnknown, StorageError; NotFound for a log in which
    nothing is known to be committed.
    """
    disk = RealDisk()
    identity, log, file = _read_directory(disk, path.absolute())
    base = None if file is None else file.label
    if file is not None:
        readers = {int(kind): _refuse_machine_on_disk if kind == EntryKind.EMBEDDED else skip for kind in EntryKind}
        decode_snapshot(verified(disk, file).body, readers, optional=readers)
    if file is not None and log.commit_index <= file.label.last_index:
        return identity, SavedState(file.label, verified(disk, file), max(log.last_index, file.label.last_index))
    if not log.commit_index:
        raise NotFound(
            f"in the log of {path} nothing is known to be committed", next_step="use another node's directory"
        )
    _, _, applier = machines(keeps_state=True)
    if file is not None:
        applier.adopt(applier.prepare(verified(disk, file)), file.label.last_index)
    committed = [entry for entry in log.entries if applier.last_applied < entry.index <= log.commit_index]
    applier.apply(committed)
    return identity, SavedState(_label(identity, base, committed), applier.capture(), log.last_index)


def _refuse_machine_on_disk(chunks: Iterator[bytes]) -> None:
    first = next(chunks, b"")
    if first.startswith(SNAPSHOT_MAGIC) and decode_head(first).disk is not None:
        raise SnapshotFailed(
            "the application's state machine keeps its state in files of its own, which only the application can read; "
            "nothing was written",
            next_step=_SAVE_ONLINE,
        )
    skip(chunks)


def surviving_outbox(path: Path, last_index: int) -> OutboxMachine:
    """Rebuild the outbox as a forced recovery would, from all entries up to ``last_index``, even uncommitted ones."""
    disk = RealDisk()
    _, log, file = _read_directory(disk, path.absolute())
    machine, _, applier = machines()
    if file is not None:
        applier.adopt(applier.prepare(verified(disk, file)), file.label.last_index)
    entries = [each for each in log.entries if applier.last_applied < each.index <= last_index]
    if entries:  # Only the application can apply its own entries, and no placed command depends on them.
        applier.apply([replace(each, data=b"") if each.kind == EntryKind.EMBEDDED else each for each in entries])
    return machine


def _read_directory(disk: RealDisk, root: Path) -> tuple[Identity, Recovered, SnapshotFile | None]:
    identity = read_identity(disk, root)
    # Read the log before the snapshot. If a running node compacts its log between the two reads, the newer snapshot
    # still overlaps the entries that were read.
    log = read_log(root, disk)
    owner = Owner(bytes.fromhex(identity.instance_id), identity.incarnation)
    file = find_newest(disk, root / SNAPSHOTS, owner) if is_directory(disk, root / SNAPSHOTS) else None
    check_log_follows(root / SNAPSHOTS, None if file is None else file.label, log)
    return identity, log, file


def _label(identity: Identity, base: Snapshot | None, entries: list[Entry]) -> Snapshot:
    last = entries[-1]
    found: tuple[int, Configuration] = (0, Configuration(tuple(sorted(identity.voters))))
    if base is not None:
        found = (base.configuration_index, base.configuration)
    for entry in entries:
        if entry.kind == EntryKind.CONFIGURATION:
            found = (entry.index, decode_configuration(entry.data))
    return Snapshot(last.index, last.term, last.time_ns, found[1], found[0])


# -- display ----------------------------------------------------------------------------------------


MEMBERS = Column("members", lambda row: members_text(row["configuration"]))


def label_json(label: Snapshot) -> dict[str, Any]:
    return {
        "index": label.last_index,
        "term": label.last_term,
        "time_ns": label.last_time_ns,
        "configuration": to_wire(Membership.of(label.configuration)),
        "configuration_index": label.configuration_index,
        "size_bytes": label.size_bytes,
        "checksum": f"{label.checksum:08x}",
    }


def members_text(configuration: Mapping[str, Any]) -> str:
    """The members as ``n1 n2 n3, learners n4``."""
    learners = " ".join(configuration["learners"])
    return " ".join(configuration["voters"]) + (f", learners {learners}" if learners else "")
