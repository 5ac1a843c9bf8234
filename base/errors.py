"""The error hierarchy. The same object is raised, printed and sent to clients.

    FencepostError
      ConfigurationError     configuration file or flags               refused
      StorageError           the data directory or the disk            unknown once running, else refused
      TransportError         frames, handshakes, connections           retry
      ClientError            returned to clients                       refused, retry or unknown
      FenceError             a resource refused the token              refused
      EffectLost             only the error of a row in a source       refused

Every error says whether the operation may have happened (docs/lifecycle.md), what was tried, and what to do next. Codes
are stable; ``fencepost explain CODE`` describes each.
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, ClassVar

from .token import FencingToken


class Outcome(StrEnum):
    """Whether the operation happened. When in doubt: unknown."""

    REFUSED = "refused"
    """Not executed, and retrying the same request will not help."""
    RETRY = "retry"
    """Certainly not executed now; the same operation id may be tried again."""
    UNKNOWN = "unknown"
    """May have been executed; only the same operation id is safe."""


class FencepostError(Exception):
    """Base class of fencepost's errors.

    ``code`` is stable. ``tried`` lists each attempt and its result.
    """

    code: ClassVar[str] = "INTERNAL"
    outcome: Outcome = Outcome.UNKNOWN
    exit_code: int = 1
    _next_step = ""

    def __init__(
        self,
        message: str,
        *,
        tried: Sequence[str] = (),
        next_step: str = "",
        outcome: Outcome | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.tried = tuple(tried)
        self.next_step = next_step or self._next_step
        if outcome is not None:
            self.outcome = outcome

    @property
    def next_step(self) -> str:
        """A command or a fix to try. It is also a note of the exception, so that a traceback shows it."""
        return self._next_step

    @next_step.setter
    def next_step(self, step: str) -> None:
        others = [note for note in getattr(self, "__notes__", ()) if note != self._next_step]
        self._next_step, self.__notes__ = step, [*others, step] if step else others

    def as_dict(self) -> dict[str, Any]:
        """The error as JSON: ``{"code", "message", "outcome", "tried", "next"}``."""
        return {
            "code": self.code,
            "message": self.message,
            "outcome": self.outcome.value,
            "tried": list(self.tried),
            "next": self.next_step,
        }


class ConfigurationError(FencepostError):
    """A configuration file or flag is invalid. Nothing was started."""

    code = "CONFIG_INVALID"
    outcome = Outcome.REFUSED
    exit_code = 2


class SnapshotFailed(FencepostError):
    """The application's state machine could not make a snapshot. Nothing was written, and the node goes on."""

    code = "SNAPSHOT_FAILED"
    outcome = Outcome.REFUSED


class StorageError(FencepostError):
    """The disk failed under a running node, or a data directory could not be used."""

    code = "STORAGE_FAILED"
    outcome = Outcome.UNKNOWN
    exit_code = 1


class StorageCorrupt(StorageError):
    """Corruption other than a torn tail. Reported with file, offset and index, and never repaired."""

    code = "STORAGE_CORRUPT"
    outcome = Outcome.REFUSED
    exit_code = 8


class IdentityMissing(StorageCorrupt):
    """A used data directory has lost its identity file. It is never reinitialised automatically."""

    code = "IDENTITY_MISSING"


class SnapshotDamaged(StorageCorrupt):
    """A saved snapshot is corrupt. Nothing was changed."""

    code = "SNAPSHOT_DAMAGED"


class SnapshotForeign(StorageError):
    """The file is not a snapshot, or belongs to another cluster. Nothing was changed."""

    code = "SNAPSHOT_FOREIGN"
    outcome = Outcome.REFUSED
    exit_code = 2


class SnapshotExists(StorageError):
    """The file already exists and was not overwritten."""

    code = "SNAPSHOT_EXISTS"
    outcome = Outcome.REFUSED
    exit_code = 6


class StateMiscounted(StorageCorrupt):
    """A snapshot's files are intact, but its contents do not match the digest of the state that it was taken from."""


class StateDiverged(FencepostError):
    """This node's state differs from a majority's after the same entries. The node stops."""

    code = "STATE_DIVERGED"
    outcome = Outcome.UNKNOWN
    exit_code = 8


class StorageFull(StorageError):
    """The disk is full. No partial write remains, and the node can restart once there is space."""

    code = "STORAGE_FULL"


class StorageFormatUnknown(StorageError):
    """A file of a newer version than this program reads. Nothing was touched."""

    code = "STORAGE_FORMAT_UNKNOWN"
    outcome = Outcome.REFUSED
    exit_code = 2


class DirectoryLocked(StorageError):
    """Another process has the data directory open."""

    code = "DIRECTORY_LOCKED"
    outcome = Outcome.REFUSED
    exit_code = 2


class DirectoryMismatch(StorageError):
    """This is not the expected data directory. Subclasses say whose it is."""

    code = "DIRECTORY_MISMATCH"
    outcome = Outcome.REFUSED
    exit_code = 2


class DirectoryOfOtherNode(DirectoryMismatch):
    """The directory belongs to another node."""

    code = "DIRECTORY_OTHER_NODE"


class DirectoryOfOtherCluster(DirectoryMismatch):
    """The directory belongs to another cluster."""

    code = "DIRECTORY_OTHER_CLUSTER"


class DirectoryOccupied(DirectoryMismatch):
    """The directory is not empty. Nothing was touched."""

    code = "DIRECTORY_OCCUPIED"


class DirectoryEmpty(StorageError):
    """The data directory holds no node, and the node may not found a cluster. Nothing was touched."""

    code = "DIRECTORY_EMPTY"
    outcome = Outcome.REFUSED
    exit_code = 1


class DirectoryUnfinished(StorageError):
    """A restore or a forced recovery of the directory was interrupted, and has to be run again."""

    code = "DIRECTORY_UNFINISHED"
    outcome = Outcome.REFUSED
    exit_code = 2


class TransportError(FencepostError):
    """Communication between two processes failed."""

    code = "TRANSPORT_FAILED"
    outcome = Outcome.RETRY
    exit_code = 3


class FrameInvalid(TransportError):
    """An invalid frame: wrong magic, version, length, checksum or body."""

    code = "FRAME_INVALID"


class HandshakeRefused(TransportError):
    """The peer refused the handshake. ``code`` says why."""

    code = "HANDSHAKE_REFUSED"
    outcome = Outcome.REFUSED


class TlsFailed(HandshakeRefused):
    """A certificate, key or authority is unusable or was rejected, or only one end uses TLS."""

    code = "TLS_FAILED"
    exit_code = 9


class BootstrapMismatch(HandshakeRefused):
    """Two nodes with the same cluster id were first started with different voters, so they form separate clusters."""

    code = "BOOTSTRAP_MISMATCH"


class ClusterExists(BootstrapMismatch):
    """A node that was started to found a cluster has met an older cluster of the same id, and has stopped."""

    code = "CLUSTER_EXISTS"
    exit_code = 2


class ClusterMismatch(HandshakeRefused):
    """The two ends belong to different clusters."""

    code = "CLUSTER_MISMATCH"


class IncarnationMismatch(HandshakeRefused):
    """The two ends are of different incarnations: one of them missed a restore or a forced recovery."""

    code = "INCARNATION_MISMATCH"


class InstanceChanged(HandshakeRefused):
    """A known node has a new data directory: its disk was wiped or replaced."""

    code = "INSTANCE_CHANGED"


class NotAMember(HandshakeRefused):
    """The node was removed from the cluster. Its id is never used again."""

    code = "NOT_A_MEMBER"


class HistoryConflict(HandshakeRefused):
    """Two nodes come from different foundings, backups or recoveries, or one is excluded because it lost its data."""

    code = "HISTORY_CONFLICT"


class DirectoryCopied(HandshakeRefused):
    """Two processes run on copies of one data directory, or one runs on an older copy of it."""

    code = "DIRECTORY_COPIED"


class AcknowledgedLost(HandshakeRefused):
    """A node's log lacks entries that it had acknowledged. Its directory is an older copy, or the disk lost writes."""

    code = "ACKNOWLEDGED_LOST"
    exit_code = 8


class StateMismatch(StorageError):
    """The state of an embedded machine does not belong to this node's log. Nothing was changed."""

    code = "STATE_MISMATCH"
    outcome = Outcome.REFUSED
    exit_code = 2


class MachineTooOld(FencepostError):
    """The cluster has a higher version of the application's state machine than this program."""

    code = "MACHINE_TOO_OLD"
    outcome = Outcome.REFUSED
    exit_code = 2


class StateMachineMissing(FencepostError):
    """The cluster has an application's state machine, and a node runs without it."""

    code = "STATE_MACHINE_MISSING"
    outcome = Outcome.REFUSED
    exit_code = 2


class ClientError(FencepostError):
    """Base of the errors returned to clients."""


class NoEndpoint(ClientError):
    """No endpoint could be reached within the deadline. Nothing was sent."""

    code = "NO_ENDPOINT"
    outcome = Outcome.RETRY
    exit_code = 3
    _failures: Mapping[str, BaseException | None] = {}
    """Why the last connection or request to each address has failed. The command line's advice depends on it."""

    def _after(self, failures: Mapping[str, BaseException | None]) -> NoEndpoint:
        self._failures = failures
        return self


class NoLeader(ClientError):
    """Nodes answered, but none of them leads. Certainly not committed."""

    code = "NO_LEADER"
    outcome = Outcome.RETRY
    exit_code = 4


class NotLeader(ClientError):
    """This node is not the leader. The message names the leader, if known. Certainly not committed."""

    code = "NOT_LEADER"
    outcome = Outcome.RETRY
    exit_code = 4


class Busy(ClientError):
    """The leader is overloaded. Certainly not committed; try again later."""

    code = "BUSY"
    outcome = Outcome.RETRY
    exit_code = 4


class TooLarge(ClientError):
    """An entry holds more than ``Options.entry_bytes_max``. Certainly not committed."""

    code = "TOO_LARGE"
    outcome = Outcome.REFUSED
    exit_code = 2


class ChangeRefused(ClientError):
    """The membership change is not possible. Nothing was changed."""

    code = "CHANGE_REFUSED"
    outcome = Outcome.REFUSED
    exit_code = 6


class ModeRefused(ClientError):
    """A fence mode was not changed: the change is a downgrade, or is too early."""

    code = "MODE_REFUSED"
    outcome = Outcome.REFUSED
    exit_code = 6


class ModeUnsupported(ClientError):
    """This kind of resource cannot observe writes without a token, so it has no fence mode."""

    code = "MODE_UNSUPPORTED"
    outcome = Outcome.REFUSED
    exit_code = 6


class NotCaughtUp(ClientError):
    """The node is too far behind, or has not responded recently, to become a voter."""

    code = "NOT_CAUGHT_UP"
    outcome = Outcome.RETRY
    exit_code = 4


class TransferRefused(ClientError):
    """The leadership transfer failed, and the leader is unchanged."""

    code = "TRANSFER_REFUSED"
    outcome = Outcome.RETRY
    exit_code = 4


class LeadershipLost(ClientError):
    """Another entry was committed in the place of this one: certainly not committed."""

    code = "LEADERSHIP_LOST"
    outcome = Outcome.RETRY
    exit_code = 4


class OutcomeUnknown(ClientError):
    """The request may have been committed. Retry only with the same operation id."""

    code = "OUTCOME_UNKNOWN"
    outcome = Outcome.UNKNOWN
    exit_code = 5


class OperationIdReused(ClientError):
    """The operation id belongs to another command or proposal. Nothing was executed for this one."""

    code = "OPERATION_ID_REUSED"
    outcome = Outcome.REFUSED
    exit_code = 6


class EffectLost(FencepostError):
    """The error of a source's row whose command has succeeded, but whose effect the resource has lost since."""

    code = "EFFECT_LOST"
    outcome = Outcome.REFUSED
    exit_code = 6


class WrongState(ClientError):
    """The command's state does not allow this request. Nothing was changed."""

    code = "WRONG_STATE"
    outcome = Outcome.REFUSED
    exit_code = 6


class OperationIdExpired(ClientError):
    """The operation id is older than the retention. It was not executed now, but may have been before."""

    code = "OPERATION_ID_EXPIRED"
    outcome = Outcome.REFUSED
    exit_code = 6


class ResultLost(ClientError):
    """The operation was executed, but its result is unavailable."""

    code = "RESULT_LOST"
    outcome = Outcome.UNKNOWN
    exit_code = 8


class NotFound(ClientError):
    """The requested item does not exist on this node."""

    code = "NOT_FOUND"
    outcome = Outcome.REFUSED
    exit_code = 7


class RecordsTruncated(NotFound):
    """The record has been truncated. ``first`` is the first offset that is left, or the stream's first version."""

    code = "RECORDS_TRUNCATED"
    first: int

    @classmethod
    def _at(cls, start: int, first: int, stream: str = "") -> RecordsTruncated:
        what, unit = (f"version {start} of stream {stream!r}", "version") if stream else (f"record {start}", "offset")
        error = cls(
            f"{what} has been truncated; the first {unit} that is left is {first}",
            next_step=f"go on from {unit} {first}, if you can do without the records before it",
        )
        error.first = first
        return error


class OffsetConflict(ClientError):
    """Nothing was appended, because an expectation was not met.

    ``last`` is the actual version of ``stream``. If that is None, it is the log's last offset.
    """

    code = "OFFSET_CONFLICT"
    outcome = Outcome.REFUSED
    exit_code = 6
    last: int
    stream: str | None

    @classmethod
    def _at(cls, expected: int, last: int, stream: str = "") -> OffsetConflict:
        what = f"the version of stream {stream!r}" if stream else "the log's last offset"
        error = cls(
            f"nothing was appended, because {what} is {last}, and not {expected}",
            next_step="read the newer records, and decide again",
        )
        error.last, error.stream = last, stream or None
        return error


class LogFull(ClientError):
    """Nothing was appended, because the disk has only the room left that a truncation needs."""

    code = "LOG_FULL"
    outcome = Outcome.REFUSED
    exit_code = 6
    _next_step = "truncate the log, or free space:  fencepost explain LOG_FULL"


class TooManyFollowers(ClientError):
    """The node has as many followers of its log as it allows. A place is free soon after one of them has ended."""

    code = "TOO_MANY_FOLLOWERS"
    outcome = Outcome.RETRY
    exit_code = 4
    _next_step = "follow once in each process, and share the records there:  fencepost explain TOO_MANY_FOLLOWERS"


class LogRewound(ClientError):
    """The log lacks a record that the caller has already read, or a restore has taken the caller's cursor back.

    ``last`` is the log's last offset, or the version of the stream that was read. ``cursor`` names the cursor
    that a restore has taken back, if that is the cause.
    """

    code = "LOG_REWOUND"
    outcome = Outcome.REFUSED
    exit_code = 6
    last: int
    cursor = ""

    @classmethod
    def _at(cls, passed: int, last: int, stream: str = "") -> LogRewound:
        who, unit = (f"stream {stream!r}", "version") if stream else ("the log", "offset")
        what = f"ends at {unit} {last}, before {passed}" if passed > last else f"has another record at {unit} {passed}"
        error = cls(f"{who} {what}; it may have been restored", next_step=f"fencepost explain {cls.code}")
        error.last = last
        return error


class CommandInvalid(ClientError):
    """The command itself is malformed: not JSON, too large, a name missing."""

    code = "COMMAND_INVALID"
    outcome = Outcome.REFUSED
    exit_code = 2


class FieldUnknown(CommandInvalid):
    """A proposal sets a field that another node's version of the application would drop."""

    code = "FIELD_UNKNOWN"


class ProposalRejected(ClientError):
    """The machine has refused the proposal. Raise it in ``apply``, and ``propose`` raises it too."""

    code = "PROPOSAL_REJECTED"
    outcome = Outcome.REFUSED
    exit_code = 8


class ProposalAbandoned(ClientError):
    """``apply`` raised an exception, and the log records that no node applies the proposal. Nothing was changed."""

    code = "PROPOSAL_ABANDONED"
    outcome = Outcome.REFUSED
    exit_code = 8


class CommandFailed(ClientError):
    """The command was committed and executed to a definite failure (FAILED or DEAD)."""

    code = "COMMAND_FAILED"
    outcome = Outcome.REFUSED
    exit_code = 8


class ScopeHeld(ClientError):
    """Another process held the scope for the whole time that the caller waited. Nothing was executed."""

    code = "SCOPE_HELD"
    outcome = Outcome.RETRY
    exit_code = 4


class LeaseLost(ClientError):
    """The scope was lost, and may have another holder. Work under its token may be incomplete."""

    code = "LEASE_LOST"
    outcome = Outcome.UNKNOWN
    exit_code = 5


class CheckFailed(FencepostError):
    """A check found a violated guarantee."""

    code = "CHECK_FAILED"
    outcome = Outcome.REFUSED
    exit_code = 8


class HistoryInvalid(FencepostError):
    """A recorded history is unreadable or malformed, and was not checked."""

    code = "HISTORY_INVALID"
    outcome = Outcome.REFUSED
    exit_code = 2


class FenceError(FencepostError):
    """A protected resource refused a token. Nothing was applied."""

    outcome = Outcome.REFUSED
    exit_code = 8


class StaleLeader(FenceError):
    """The resource has seen a higher token. The caller is deposed; the operation has not failed."""

    code = "STALE_LEADER"
    fence_token: FencingToken | None = None
    """The higher token that the resource has accepted, or None if the resource did not report it."""


class DuplicateGeneration(FenceError):
    """Another holder presented the same token. This is a serious fault, such as two leaders in one term."""

    code = "DUPLICATE_GENERATION"


class WrongCluster(FenceError):
    """The resource is fenced by another cluster. Nothing was applied."""

    code = "WRONG_CLUSTER"


class TokenMissing(FenceError):
    """A write had no token, and the fence is enforced. Nothing was done."""

    code = "TOKEN_MISSING"


class ResourceUnavailable(FencepostError):
    """The resource is unreachable. The outcome of any running effect is unknown."""

    code = "RESOURCE_UNAVAILABLE"
    outcome = Outcome.UNKNOWN
    exit_code = 1


class UnknownEntry(FencepostError):
    """A committed entry that this version cannot apply. The node stops before it."""

    code = "UNKNOWN_ENTRY"
    outcome = Outcome.UNKNOWN
    exit_code = 1


class CommittedConflict(FencepostError):
    """A leader's entry conflicts with one that this node has committed. The node stops."""

    code = "COMMITTED_CONFLICT"
    outcome = Outcome.UNKNOWN
    exit_code = 8


def all_errors() -> dict[str, type[FencepostError]]:
    """Every error class by its code, in the order of the class hierarchy."""
    found: dict[str, type[FencepostError]] = {}
    stack: list[type[FencepostError]] = [FencepostError]
    while stack:
        kind = stack.pop()
        found.setdefault(kind.code, kind)
        stack.extend(reversed(kind.__subclasses__()))
    return found
