"""The protocols through which a node uses clocks, disks, the network and resources.

Each has one conformance suite in ``tests/``, run against both the fake and the real implementation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum, StrEnum
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, TypeGuard, runtime_checkable

from .core.command_state import CommandState
from .core.errors import FencepostError, StorageError
from .core.token import FencingToken
from .metadata import NO_METADATA, CarriesMetadata
from .values import json_or_text

if TYPE_CHECKING:  # Clients import this module too, and importing the Raft core would slow their start.
    from .core.entry import Entry, Snapshot
    from .core.events import Persist
    from .core.messages import Message

# -- time and randomness ----------------------------------------------------------------------------


class Clock(Protocol):
    def monotonic_ns(self) -> int:
        """Monotonic time, for intervals and deadlines."""

    def time_ns(self) -> int:
        """Time since the Unix epoch, for timestamps only."""


class Randomness(Protocol):
    def between(self, low: int, high: int) -> int:
        """An integer in ``[low, high]``, both included."""


# -- disk -------------------------------------------------------------------------------------------


class LogStore(Protocol):
    """The durable log: entries, hard state and truncations in one ordered stream.

    ``append`` queues a write and returns. Writes become durable in order: after syncing all writes up to ``n``, the
    store calls ``on_durable(n)`` **on its own thread**. After a failed write or sync it calls ``on_failure`` once and
    completes no further writes.
    """

    def start(self, on_durable: Callable[[int], None], on_failure: Callable[[StorageError], None]) -> None: ...

    def append(self, write: Persist) -> None: ...

    def read(self, start: int, end: int, bytes_max: int) -> list[Entry]:
        """Read entries from ``start`` to at most ``end``: as many as fit ``bytes_max`` of payload, and at least one.

        Only for durable, committed entries, which cannot be truncated. Blocking and thread-safe. Raises
        :class:`NotFound` if ``start`` is compacted, :class:`StorageCorrupt` or :class:`StorageError`.
        """

    def close(self) -> None:
        """Write and sync all queued writes, then close. Blocks until the writer thread has stopped."""


class Erasure(NamedTuple):
    """A log's progress in erasing entries from its files."""

    done: bool
    compact_to: int = 0
    """The index up to which the log must be compacted first.

    If it is 0, erasing only waits for the log's next write.
    """


class ErasableLog(Protocol):
    def erase_through(self, index: int) -> Erasure:
        """Start erasing the committed entries up to ``index`` from all files, and report progress. Does not block."""


class SnapshotStore(Protocol):
    """Snapshots on disk. Methods block, so a server calls them one at a time on a separate thread.

    All may raise :class:`StorageError`. A failed write or sync is fatal, as for the log.
    """

    def newest(self) -> Snapshot | None:
        """The newest complete, durable snapshot. Does not block."""

    def write(self, label: Snapshot, chunks: Iterable[bytes]) -> Snapshot:
        """Publish a snapshot durably, and return its metadata with the size and checksum filled in.

        The newest two snapshots stay readable, because a leader may still be sending the previous one.
        """

    def delete_before(self, index: int) -> bool:
        """Delete the snapshots that end before ``index``, except the newest.

        Returns False if some of their files must stay because a reader still needs them.
        """

    def read(self, snapshot: Snapshot, offset: int, length: int) -> bytes:
        """Read up to ``length`` bytes. Raises :class:`NotFound` if the snapshot was deleted."""

    def contents(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Yield all chunks. Raises :class:`StorageCorrupt` before the last one if the checksum is wrong."""

    def store_chunk(self, snapshot: Snapshot, offset: int, data: bytes) -> int:
        """Store a chunk from another node, and return the number of bytes stored so far.

        Offset 0 restarts the transfer. Any other out-of-order chunk is ignored.
        """

    def finish(self, snapshot: Snapshot) -> bool:
        """Verify a received snapshot and publish it durably. If it is damaged, discard it and return False."""


# -- network ----------------------------------------------------------------------------------------


class Transport(Protocol):
    def send(self, to: str, message: Message) -> None:
        """Queue a message without blocking. It is dropped if the peer is disconnected or the queue is full."""


class PeerHandler(Protocol):
    """The transport's callbacks, called on the node's loop."""

    def receive(self, source: str, message: Message) -> None: ...

    def unreachable(self, peer: str) -> None: ...

    def peer_down(self, peer: str) -> None:
        """No connection with the peer is left, and its host refuses a new one."""


class Wait(IntEnum):
    """How long a submission waits for its answer."""

    ACCEPTED = 0
    """The leader has appended the command to its log. The entry may still be lost."""
    COMMITTED = 1
    """The command is committed and will be executed."""
    DONE = 2
    """The command was executed and its outcome is committed."""


class SubmitRequest(NamedTuple):
    """``data`` is an encoded outbox submission (``raft.outbox.codec``); the same bytes go into the log."""

    request_id: int
    wait: int
    data: bytes


class ProposeRequest(NamedTuple):
    """``data`` is an opaque entry for the application's state machine."""

    request_id: int
    data: bytes


class AnswerStatus(IntEnum):
    """The outcome of a request (docs/lifecycle.md)."""

    DONE = 0
    REFUSED = 1
    RETRY = 2
    UNKNOWN = 3


class _AnswerFields(NamedTuple):
    request_id: int
    status: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    term: int
    replayed: bool
    state: str
    result: bytes
    code: str
    """An error code. With the status DONE, it is set only if the command is FAILED or DEAD."""
    detail: str
    """For NOT_LEADER, the leader's client address if known. Otherwise an error message."""


class Answer(_AnswerFields):
    """The answer to one submit or propose request. Empty strings and zeros where not applicable.

    ``replayed`` means that the id was known already. For a command that did not succeed, ``code`` is an error code and
    ``detail`` says why. ``index`` and ``term`` name its log entry.
    """

    __slots__ = ()

    @property
    def state(self) -> CommandState | Literal["accepted", ""]:
        """The command's state when it was answered: "accepted" if it is not committed yet, and "" for a proposal."""
        state: Any = self[5]  # The tuple keeps the string that was sent.
        return _COMMAND_STATES.get(state, state)

    @property
    def value(self) -> Any:
        """``result`` decoded: its JSON value, or its text if it is not JSON, or None if it is empty."""
        return json_or_text(self.result)


_COMMAND_STATES = {state.value: state for state in CommandState}


class Connection(Protocol):
    """One client's connection, as the node sees it. Answers to a closed connection are dropped."""

    def answer(self, answers: list[Answer]) -> None: ...

    def reply(self, request_id: int, body: Any) -> None: ...

    def reply_error(self, request_id: int, error: FencepostError) -> None: ...


class RequestHandler(Protocol):
    """The client listener's callbacks, called on the node's loop once per frame."""

    def submit(self, connection: Connection, requests: list[SubmitRequest]) -> None: ...

    def propose(self, connection: Connection, requests: list[ProposeRequest]) -> None: ...

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None: ...

    def closed(self, connection: Connection) -> None: ...


# -- state machines ---------------------------------------------------------------------------------


class Machine(Protocol):
    """The state machine for one entry kind. It must be deterministic: no I/O, clock or randomness.

    See ``PreparingMachine`` (two-phase restore) and ``DigestingMachine`` (state comparison between nodes) in
    ``raft.node.apply.machines`` for optional methods.
    """

    def apply(self, entry: Entry) -> Any:
        """Apply a committed entry and return its result. An exception stops the node, with the entry not applied."""

    def snapshot(self) -> Iterable[bytes]:
        """Capture the current state. The chunks may be read on another thread while later entries are applied."""

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state. If this raises, the state must be unchanged, and the node stops."""


# -- resources --------------------------------------------------------------------------------------


class Guarantee(StrEnum):
    """What a resource can enforce (docs/guarantees.md)."""

    FENCED = "fenced"
    """Checks the token and operation id atomically with the effect. See also ``refusal_is_definite``."""
    KEYED = "keyed"
    """Deduplicates by operation id within a time window, but does not check the token."""
    NAKED = "naked"
    """Checks neither the token nor the operation id."""


class Attempt(NamedTuple):
    """One attempt to execute a command. The token is passed with the batch."""

    operation_id: str
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    """The command's log index, which orders it within its lane."""
    entry_term: int
    """The term of the command's log entry. Do not use it as a fencing token."""
    effect: str
    lane: str
    payload: bytes
    digest: bytes
    number: int
    """The attempt number, starting at 1."""
    age_ns: int = 0
    """The cluster time elapsed since the first attempt, or since the first attempt after a redrive.

    It is 0 if no earlier attempt can have been applied.
    """

    @property
    def metadata(self) -> Mapping[str, str]:
        """The command's metadata. It is not an item of the tuple."""
        return NO_METADATA


class AttemptWithMetadata(CarriesMetadata, Attempt):
    @classmethod
    def of(cls, fields: Iterable[Any], metadata: Mapping[str, str]) -> Attempt:
        attempt = tuple.__new__(cls, fields)
        attempt.metadata = dict(metadata)  # A copy, because a resource must not be able to change replicated state.
        return attempt


class AttemptStatus(IntEnum):
    """How one attempt ended at its resource."""

    SUCCEEDED = 0
    FAILED = 1
    """Definitely not applied, and it never will be: do not retry."""
    RETRY = 2
    """Definitely not applied this time; may be retried."""
    NOT_ATTEMPTED = 3
    """Not applied, for a reason unrelated to the command. Does not count as an attempt."""
    UNKNOWN = 4
    """May have been applied."""
    DOUBT = 5
    """May have been applied. It is not retried, because a retry would not reveal the outcome or could apply it
    twice."""


class AttemptOutcome(NamedTuple):
    """The result of one attempt, as ``Resource.execute`` returns it."""

    status: AttemptStatus
    result: bytes
    """The command's original result as JSON; empty unless SUCCEEDED."""
    error: str
    """A readable error message; empty when SUCCEEDED."""
    replayed: bool
    """Whether the resource returned the stored outcome of an earlier attempt.

    If that outcome is FAILED, no attempt was applied.
    """
    pause_ns: int = 0
    """The delay that the target requested before a retry (Retry-After), or 0."""


class Found(StrEnum):
    """Whether a command was applied, according to its resource."""

    APPLIED = "applied"
    NOT_APPLIED = "not-applied"
    UNKNOWN = "unknown"


class Answered(NamedTuple):
    """What a resource's ``query`` found out about a command."""

    found: Found
    result: bytes = b""
    """The original result, if applied and known."""


QueryResult = Answered
QueryStatus = Found


class Fence(NamedTuple):
    """The highest token that a resource has accepted, and its holder."""

    token: FencingToken
    holder: str


class StoredFence(NamedTuple):
    """A fence with the resource and cluster that it belongs to."""

    resource: str
    cluster: str
    token: FencingToken
    holder: str


class Resource(Protocol):
    """An external system that effects are applied to, with its own fence (docs/guarantees.md).

    Methods run on the effects loop, not the node's. ``claim`` and ``execute`` raise :class:`StaleLeader`,
    :class:`DuplicateGeneration` or :class:`WrongCluster` if the fence refuses them, and :class:`ResourceUnavailable`
    for an outage. Other exceptions count against the command that causes them.

    Six members are optional. ``missing_effects``: the effects that the target cannot execute yet, for the status.
    ``remedy(error)``: what an operator can do about an outcome's error, or "".
    ``retry_horizon_ns``: how long to retry if no attempt limit is set. ``async revoke(token)``: cancels the work of a
    deposed leader. ``no_modes``: two strings, why it is not a :class:`ModalResource` and what to do instead.
    ``take_over(previous)``: after a reload, keeps state of the adapter of the same class that this one replaces, which
    has no call running and is closed next.

    Two flags are optional too, and false by default. ``dedupes_by_position`` (or ``dedupes_by_place``): it drops old
    records and then recognises old commands only by log position. A redriven command gets a new position, so its
    earlier outcome must be known first. ``refusal_is_definite`` (or ``refusal_tells``): it deduplicates before
    refusing, so that a refusal proves that no earlier attempt was applied.
    """

    name: str
    effects: frozenset[str]
    batch_limit: int
    """Maximum attempts per ``execute`` call."""
    concurrency: int
    """Maximum concurrent ``execute`` calls."""

    @property
    def guarantee(self) -> Guarantee:
        """The current guarantee. ``open`` and ``claim`` may change it.

        If they weaken it, they can give the reason in the optional attribute ``guarantee_reason``.
        """

    @property
    def kind(self) -> str:
        """The value of ``kind`` in the configuration file."""

    async def open(self) -> None:
        """Connect and prepare the target. Called before each claim, so it must be harmless to repeat."""

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        """Durably raise the fence to ``token``, and return the previous fence, if any."""

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Execute in order and return one outcome per attempt. If an attempt does not succeed, the later attempts of
        its lane are NOT_ATTEMPTED."""

    async def fence(self) -> Fence | None:
        """The highest fence that the target has stored, or None if it has none."""

    async def close(self) -> None:
        """Release connections and threads. Called when the node stops, even if ``open`` never was."""

    # Subclasses inherit the two members below at run time. They are hidden from type checkers, which would otherwise
    # require every resource to define them.
    if not TYPE_CHECKING:
        dedupes_by_place = property(lambda self: False, doc="The older name of ``dedupes_by_position``.")
        refusal_tells = property(lambda self: False, doc="The older name of ``refusal_is_definite``.")


def dedupes_by_position(resource: Resource) -> bool:
    return getattr(resource, "dedupes_by_position", getattr(resource, "dedupes_by_place", False))


def refusal_is_definite(resource: Resource) -> bool:
    return getattr(resource, "refusal_is_definite", getattr(resource, "refusal_tells", False))


@runtime_checkable
class QueryableResource(Resource, Protocol):
    """A resource that can report whether a command was applied."""

    @property
    def absence_is_final(self) -> bool:
        """Whether an answer of NOT_APPLIED after a claim is final for all attempts with lower tokens.

        If not, such an attempt may still reach the target later. The command must then be neither repeated nor
        abandoned because of that answer.
        """

    async def query(self, attempt: Attempt) -> Answered:
        """Whether any attempt up to ``attempt`` was applied; UNKNOWN if that cannot be determined. Read-only.

        Raises :class:`FenceError` if this process has lost the fence, or :class:`ResourceUnavailable`.
        """


@runtime_checkable
class PrunableResource(Resource, Protocol):
    """A resource that can delete its records of commands that the cluster has forgotten."""

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        """Delete the records of this incarnation's commands below index ``below``, which the cluster has
        forgotten. Examines at most ``limit`` and returns whether there may be more. Atomic, fenced and safe to
        repeat.

        Raises what ``execute`` raises.
        """


def is_queryable(resource: Resource) -> TypeGuard[QueryableResource]:
    """Whether the resource supports ``query``.

    Unlike ``isinstance``, this check does not require the optional members of :class:`Resource`.
    """
    return hasattr(resource, "query") and hasattr(resource, "absence_is_final")


def is_prunable(resource: Resource) -> TypeGuard[PrunableResource]:
    return hasattr(resource, "forget")


@runtime_checkable
class ReleasableResource(Protocol):
    """A resource whose stored fence and command records (its ledger) can pass to another cluster.

    Its methods are called on the effects loop after ``open``, and need no claim.
    """

    async def foreign_fence(self) -> StoredFence | None:
        """The stored fence if another cluster owns the ledger, otherwise None. Writes nothing."""

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        """Take the ledger from cluster ``owner``, and return whether there was one to take.

        One atomic, durable step: delete the command records, lane positions, claims and refusals, then store the
        fence as this cluster's first claim would. The protected data and the fence mode are kept. The ledger is
        never without an owner, or a surviving node of the old cluster could claim it and repeat its commands.
        """


class FenceMode(StrEnum):
    """How a resource treats other programs' writes, which carry no token. Tokens are checked in every mode."""

    OFF = "off"
    """Writes without a token are not tracked."""
    OBSERVE = "observe"
    """Writes without a token are applied and counted."""
    ENFORCE = "enforce"
    """Writes without a token are refused."""

    @property
    def rank(self) -> int:
        return list(FenceMode).index(self)


class ModeReport(NamedTuple):
    """A resource's mode and counters. Times are nanoseconds since the Unix epoch, 0 for never."""

    mode: FenceMode
    since_ns: int
    """When this mode was set."""
    observed_ns: int
    """When observation began."""
    unfenced: int
    """How many writes were applied without a token. The unit is rows, statements or requests, depending on the kind."""
    would_reject: int
    """Applied writes that ``enforce`` would have refused."""
    last_unfenced_ns: int
    guarded: list[str]
    """The tables, or their equivalent, in which writes without a token are detected."""
    unguarded: list[str]
    """The tables that effects write to, but in which writes without a token cannot be detected."""


OFF = ModeReport(FenceMode.OFF, 0, 0, 0, 0, 0, [], [])


@runtime_checkable
class ModalResource(Protocol):
    """A resource that can detect writes without a token. Called on the effects loop."""

    @property
    def mode_seen(self) -> ModeReport | None:
        """The latest report, or None if modes are unsupported. Readable from any thread."""

    async def mode(self) -> ModeReport: ...

    async def set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        """Advance to the next mode.

        Raises the same errors as ``execute``. It also raises :class:`ModeRefused` for going back, for skipping a mode,
        and for enforcing less than ``quiet_ns`` after a write without a token.
        """
