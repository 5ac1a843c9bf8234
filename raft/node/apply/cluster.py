"""The cluster's own state machine: its feature level, instance ids, tokens, revocations and pauses, all as JSON."""

import hashlib
from collections.abc import Iterable

import msgspec

from ....base.errors import StorageCorrupt, UnknownEntry
from ....base.levels import CLUSTER_ENTRIES_LEVEL, INSTANCES_LEVEL, RESUMED_LEVEL
from ...core.entry import Entry
from ...core.level import FIRST_VERSIONS, check_supported
from ...reports import Pause
from .counterparts import Counterpart, SetCounterpart
from .verdicts import MachineRecord, Verdict, record_after

TOKENS_MAX = 10_000


class Instances(msgspec.Struct, frozen=True, tag="instances"):
    """The instance ids of members' data directories, by node id. This entry requires feature level 5.

    A node's first record is final. A later incarnation has new directories, so it starts without any record.
    """

    incarnation: int
    members: dict[str, str]


class RaiseLevel(msgspec.Struct, frozen=True, tag="level", omit_defaults=True):
    level: int
    needs: str
    instances: Instances | None = None
    """Recorded together with the level, so that a new cluster knows its founders from its first entry."""


class CreateToken(msgspec.Struct, frozen=True, tag="token.create"):
    name: str
    sha256: str
    roles: tuple[str, ...]
    created_by: str


class RevokeToken(msgspec.Struct, frozen=True, tag="token.revoke"):
    name: str


class RevokeCertificate(msgspec.Struct, frozen=True, tag="cert.revoke"):
    serial: str


class SetPause(msgspec.Struct, frozen=True, tag="pause"):
    """Pauses or resumes a resource. This entry requires feature level 3."""

    resource: str
    paused: bool
    by: str
    note: str


ClusterChange = (
    RaiseLevel | Instances | CreateToken | RevokeToken | RevokeCertificate | SetPause | SetCounterpart | Verdict
)


class Token(msgspec.Struct, frozen=True):
    sha256: str
    roles: tuple[str, ...]
    created_ns: int
    created_by: str


class _Level(msgspec.Struct):
    """Just the feature level of the stored state. All future versions keep this field readable by older versions."""

    level: int = 1
    needs: str = FIRST_VERSIONS[1]


class ClusterState(_Level):
    level_index: int = 0
    tokens: dict[str, Token] = {}
    """The access tokens, by name."""
    revoked: dict[str, int] = {}
    """The time of each revocation, by certificate serial number."""
    pauses: dict[str, Pause] | msgspec.UnsetType = msgspec.UNSET
    """The pauses, by resource. Unset until the first pause, so that the encoding at lower feature levels is
    unchanged."""
    instances: Instances | msgspec.UnsetType = msgspec.UNSET
    counterparts: dict[str, Counterpart] | msgspec.UnsetType = msgspec.UNSET
    resumed: dict[str, int] | msgspec.UnsetType = msgspec.UNSET
    """When each resource's last pause ended, from ``RESUMED_LEVEL`` on."""
    machine: MachineRecord | msgspec.UnsetType = msgspec.UNSET


encode_change = msgspec.json.Encoder().encode
_decode_change = msgspec.json.Decoder(ClusterChange).decode


def decode_change(entry: Entry) -> ClusterChange:
    try:
        change: ClusterChange = _decode_change(entry.data)
    except msgspec.DecodeError as error:
        raise UnknownEntry(
            f"entry {entry.index} is a cluster change that this version cannot read: {error}",
            next_step="install the version that wrote it",
        ) from error
    return change


def level_entry(level: int, instances: Instances | None = None) -> bytes:
    return encode_change(RaiseLevel(level, FIRST_VERSIONS[level], instances))


class ClusterMachine:
    """Applies ``CLUSTER`` entries. It also applies the no-op at index 1, which may carry a new cluster's level."""

    since_level = CLUSTER_ENTRIES_LEVEL

    def __init__(self) -> None:
        self.state = ClusterState()
        self.changes = 0
        """A local counter that rises whenever more than the counterparts and verdicts may have changed."""
        self.resumed_ns: dict[str, int] = {}
        """When each resource's last pause ended. This includes the pauses of earlier levels that this node has seen."""
        self._digest = (-1, b"")

    @property
    def level(self) -> int:
        return self.state.level

    @property
    def pauses(self) -> dict[str, Pause]:
        return self.state.pauses or {}

    @property
    def counterparts(self) -> dict[str, Counterpart]:
        return self.state.counterparts or {}

    def has_disagreements(self) -> bool:
        for record in self.counterparts.values():  # noqa: SIM110 - a generator would take three times as long
            if record.disagreements:
                return True
        return False

    @property
    def machine(self) -> MachineRecord:
        return self.state.machine or MachineRecord()

    def instances(self, incarnation: int) -> dict[str, str]:
        """The instance ids that this incarnation has recorded, by node id."""
        record = self.state.instances
        return record.members if record and record.incarnation == incarnation else {}

    def _record(self, new: Instances) -> None:
        self.state.instances = Instances(new.incarnation, new.members | self.instances(new.incarnation))

    def apply(self, entry: Entry) -> bool:
        """Apply an entry, and return False if it had no effect.

        That happens if a new token's name is taken, if there are too many tokens, if the token to revoke does not
        exist, or if a pause or resume changes nothing.
        """
        change = decode_change(entry)
        state = self.state
        if isinstance(change, SetCounterpart):
            if change.term == entry.term:
                state.counterparts, self._digest = self.counterparts | {change.key: change.record}, (-1, b"")
            return change.term == entry.term
        if isinstance(change, Verdict):
            state.machine, self._digest = record_after(self.machine, change, entry), (-1, b"")
            return True
        self.changes += 1
        match change:
            case RaiseLevel(level, needs, instances) if level > state.level:
                check_supported(level, needs, f"from entry {entry.index} on, the log")
                state.level, state.needs, state.level_index = level, needs, entry.index
                if instances and level >= INSTANCES_LEVEL:
                    self._record(instances)
            case Instances():
                self._record(change)
            case CreateToken(name, sha256, roles, created_by):
                if name not in state.tokens and len(state.tokens) >= TOKENS_MAX:
                    return False
                token = state.tokens.setdefault(name, Token(sha256, roles, entry.time_ns, created_by))
                return (token.sha256, token.roles) == (sha256, roles)
            case RevokeToken(name):
                return state.tokens.pop(name, None) is not None
            case RevokeCertificate(serial):
                state.revoked.setdefault(serial, entry.time_ns)
            case SetPause(resource, paused, by, note):
                if paused == (resource in self.pauses):
                    return False
                state.pauses = {name: each for name, each in self.pauses.items() if name != resource}
                if paused:
                    state.pauses[resource] = Pause(entry.time_ns, by, note)
                else:
                    self.resumed_ns[resource] = entry.time_ns
                    if state.level >= RESUMED_LEVEL:
                        state.resumed = (state.resumed or {}) | {resource: entry.time_ns}
        return True

    def state_digest(self) -> bytes:
        if self._digest[0] != self.changes:
            self._digest = (self.changes, b"\x01" + hashlib.blake2b(self.snapshot()[0], digest_size=16).digest())
        return self._digest[1]

    def snapshot(self) -> list[bytes]:
        return [msgspec.json.encode(self.state)]

    @staticmethod
    def prepare(chunks: Iterable[bytes]) -> ClusterState:
        """Raises :class:`LevelUnsupported` or :class:`StorageCorrupt`."""
        data = b"".join(chunks)
        try:
            head = msgspec.json.decode(data, type=_Level)
            check_supported(head.level, head.needs, "the snapshot")
            return msgspec.json.decode(data, type=ClusterState)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise StorageCorrupt(f"the cluster state in the snapshot is damaged: {error}") from error

    def adopt(self, prepared: ClusterState) -> None:
        self.state = prepared
        self.resumed_ns |= prepared.resumed or {}
        self.changes += 1

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))
