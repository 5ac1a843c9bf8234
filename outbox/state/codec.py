"""The encoding of outbox entries. Each starts with a format version and a type.

The client encodes a submission once, and the same bytes are appended, replicated and stored.
"""

import hashlib
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Annotated, Any, Literal, NamedTuple, cast

import msgspec

from ...base.errors import CommandInvalid, UnknownEntry
from ...base.levels import CAUSES_LEVEL, FIRST_LEVEL
from ...base.metadata import NO_METADATA, CarriesMetadata, add_trace, check_metadata, plain_metadata
from ...base.names import check_name
from ...base.token import FencingToken
from ...base.values import InvalidValue, check_limits
from ...raft.core.entry import new_tuple
from .causes import Causes
from .command_state import CommandState
from .loss_table import LossStatus, Lost
from .on_end import FOLLOW_UP_PREFIX, OnEnd, OnEndInLane, is_follow_up_id
from .receipt import RECEIPT_BYTES

FORMAT_VERSION = 1

SUBMIT = 1
DISPATCH = 2
OUTCOME = 3
ACTIVATION = 4
ELECTION = 5
CANCEL = 6
REDRIVE = 7
RESOLVE = 8
DISCARD = 9
EXPIRY = 10
TICK = 11
RETENTION = 12
UNCERTAIN = 13
DEFINITIONS = 14
ENQUEUE = 15
RETRY = 16
LOSSES = 17
ABANDON = 18
REDO = 19
PLACE = 20
MANY = 21
REPLACE = 22
BEGIN_CANCEL = 23
END_CANCEL = 24
LATE = 25
DISMISS = 26
LOST_ENDING = 27

INTERVENTIONS = {
    CANCEL: "cancel",
    REDRIVE: "redrive",
    RESOLVE: "resolve",
    DISCARD: "discard",
    EXPIRY: "deadline",
    RETRY: "retry",
    ABANDON: "cancel",
    REDO: "redo",
}
"""The entry types that change a command other than by an attempt, with their names in metrics."""

OPERATION_ID_BYTES_MAX = 256
NAME_BYTES_MAX = 128
LANE_BYTES_MAX = 512
NOTE_BYTES_MAX = 1000
TIME_NS_MAX = 1 << 62
ONLY_TO_CANCEL_NS = TIME_NS_MAX - 1
"""The ``not_before_ns`` of a cancelled row's command, which enters the log only so that its ending is recorded.

The time never comes, so the command cannot start before the next entry cancels it. It is not shown to users.
"""
PAYLOAD_BYTES_MAX = 1 << 20
OMITTED_RESULT = b"null "
"""Stands for a result that could not be kept. Every reader of JSON, in any version, takes it for null. Canonical JSON
has no spaces, so a follow-up can tell it from a real null.
"""


class Command(NamedTuple):
    """A command to submit (docs/guarantees.md). Commands with an empty ``lane`` are unordered."""

    operation_id: str
    resource: str
    effect: str
    lane: str
    payload: bytes
    """The payload in canonical form: JSON has sorted keys and no spaces, and other bytes are left as they are."""
    not_before_ns: int = 0
    """No attempt begins before this cluster time, in nanoseconds since the Unix epoch; 0 for no restriction."""
    deadline_ns: int = 0
    """No attempt begins at or after this cluster time; 0 for no deadline."""

    @property
    def metadata(self) -> Mapping[str, str]:
        """Strings that travel with the command. They are ignored when two submissions of one id are compared."""
        return NO_METADATA


class CommandWithMetadata(CarriesMetadata, Command):
    pass


def with_metadata(command: Command, metadata: Mapping[str, str] | None) -> Command:
    """A copy of the command whose metadata is replaced by ``metadata``."""
    if metadata is command.metadata:
        return command
    copy: CommandWithMetadata = new_tuple(CommandWithMetadata, command)
    if metadata is not None:
        copy.metadata = metadata
    return copy


def with_trace(command: Command, trace: Mapping[str, str]) -> Command:
    """Add a trace context to the command's metadata, unless the metadata already has one or would become too large."""
    return with_metadata(command, add_trace(command.metadata, trace)) if trace else command


class DispatchRow(NamedTuple):
    index: int  # type: ignore[assignment]  # shadows tuple.index
    attempt: int


class Dispatch(NamedTuple):
    """Records that the leader with ``token`` starts an attempt of each listed command."""

    resource: str
    token: FencingToken
    rows: list[DispatchRow]


class OutcomeRow(NamedTuple):
    index: int  # type: ignore[assignment]  # shadows tuple.index
    attempt: int
    verdict: int
    """An :class:`AttemptVerdict`."""
    result: bytes
    error: str
    next_try_ns: int
    """The cluster time of the next attempt, if the command is to be retried."""
    causes: Causes | None = None


class Outcome(NamedTuple):
    resource: str
    token: FencingToken
    rows: list[OutcomeRow]


class Activation(NamedTuple):
    """A leader has claimed a resource's fence and takes over the commands dispatched under lower tokens.

    They become dispatchable again (``fenced``, ``keyed``) or go in doubt (``naked``). The guarantee is in the entry so
    that the result does not depend on the configuration of the node that applies it.
    """

    resource: str
    token: FencingToken
    holder: str
    guarantee: str


class StageSeconds(NamedTuple):
    stage: str
    seconds: float


class Election(NamedTuple):
    """The duration of each stage of a failover."""

    node: str
    token: FencingToken
    stages: list[StageSeconds]


class Cancel(NamedTuple):
    """Cancels a command.

    ``absent`` is true if the leader queried the resource after its claim, and learned that no attempt was applied or
    still can be.
    """

    operation_id: str
    token: FencingToken
    absent: bool
    note: str
    also_in_doubt: bool = False
    """Whether a command in doubt records the request, and so is never retried. Needs feature level 4."""
    causes: Causes | None = None


class Redrive(NamedTuple):
    """Retries a dead letter under the same id."""

    operation_id: str
    note: str
    unless_cancelled: bool = False
    """Whether a request to cancel the command prevails. Needs feature level 5."""
    in_place: bool = False
    """Whether a dead letter keeps its lane position, instead of going to the end of its lane. Needs feature level 9."""
    causes: Causes | None = None


class Retry(NamedTuple):
    """Skips the rest of the backoff after the command's attempt number ``attempt``. Needs feature level 3."""

    operation_id: str
    attempt: int
    note: str


class Resolve(NamedTuple):
    """Resolves a command in doubt, by an operator's decision or a query of its resource."""

    operation_id: str
    finding: int
    """A :class:`~.transitions.Ruling`."""
    attempt: int
    """The number of the attempt that the query was about; 0 for an operator's decision, which covers all attempts."""
    token: FencingToken | None
    """The token of the leader that queried; None for an operator's decision."""
    result: bytes
    note: str
    causes: Causes | None = None


class Discard(NamedTuple):
    """Marks a dead letter as permanently failed."""

    operation_id: str
    note: str


class Many(NamedTuple):
    """One cancel, resolve or discard entry for each of ``ids``, in that order. Needs feature level 8.

    The commands all belong to one resource. A redrive has no such form, because its entry's index becomes the
    command's lane position, which must be unique.
    """

    entry_type: int
    shared: bytes
    """The fields that the single entries share: one of them, encoded with an empty id and without its two-byte head."""
    ids: list[str]

    @classmethod
    def of(cls, request: Cancel | Resolve | Discard, ids: list[str], level: int = FIRST_LEVEL) -> Many:
        return cls(_KIND_OF[type(request)], encode(request._replace(operation_id=""), level)[2:], ids)

    @property
    def request(self) -> Cancel | Resolve | Discard:
        """The single entry, with an empty id. Raises :class:`UnknownEntry`."""
        if self.entry_type not in (CANCEL, RESOLVE, DISCARD):
            raise unknown_entry(f"outbox entry for many commands of type {self.entry_type}")
        return cast("Cancel | Resolve | Discard", decode(_HEADS[self.entry_type] + self.shared))


class BeginCancel(NamedTuple):
    """Records a selection of commands that are to be cancelled, and must not start. Needs feature level 8."""

    bounds: list[int]
    """Ranges of log indexes, as ``[start, end, start, end, ...]`` in ascending order. Each end is exclusive."""
    note: str


class EndCancel(NamedTuple):
    """Removes the selection that was recorded at the index ``begun_at``, once it is finished. Needs feature level 8."""

    begun_at: int


class Expiry(NamedTuple):
    """Records that the deadlines of these commands had passed at the cluster time of this entry."""

    resource: str
    token: FencingToken
    indexes: list[int]


class Uncertain(NamedTuple):
    """These commands may have been executed without a record in the log. From feature level 3."""

    resource: str
    token: FencingToken
    indexes: list[int]
    in_doubt: bool
    """Whether the commands go in doubt. They do if the resource would not recognise a repeated attempt."""


class Definitions(NamedTuple):
    """Replaces all ``on_end`` definitions by the leader's, keyed by resource and effect. Needs feature level 3."""

    incarnation: int
    on_end: list[tuple[str, str, OnEnd]]
    in_lane: Sequence[tuple[str, str, OnEndInLane]] = ()
    """Needs feature level 5."""


class Enqueue(NamedTuple):
    """Turns the oldest waiting follow-up into a command with this entry's log index. Needs feature level 3.

    From feature level 4 the leader names that follow-up, and says which of its parts are JSON. Otherwise every node has
    to parse them when it applies the entry.
    """

    follow_up_id: str = ""
    request_is_json: bool = False
    result_is_json: bool = False


class Enqueued(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A command or a cancellation from the application's state machine. The first four fields say where it is from."""

    index: int
    number: int
    """Counts from 0 within the entry. With ``index``, it is the item's *position*."""
    term: int
    time_ns: int
    id: str
    resource: str = ""
    effect: str = ""
    lane: str = ""
    payload: bytes = b""
    not_before_ns: int = 0
    deadline_ns: int = 0
    metadata: dict[str, str] = {}
    error: str = ""
    """Why the command is invalid. It then becomes a dead letter."""
    cancels: bool = False


class Place(NamedTuple):
    """Takes ``enqueued`` from the queue of follow-ups, and gives a command this entry's log index. From level 6.

    It counts only in ``term``, and only if the last item that was taken had the position ``previous``.
    """

    term: int
    previous: tuple[int, int]
    enqueued: Enqueued


class Losses(NamedTuple):
    """Records, accepts or ends losses of the source or resource ``name``. Needs feature level 6."""

    lost: Lost
    name: str
    status: LossStatus
    ids: list[str]
    issued: int = 0
    """See ``CommandLoss.issued``."""


class Abandon(NamedTuple):
    """Accepts that these commands have lost their rows, and cancels them without follow-ups. Needs feature level 6."""

    resource: str
    token: FencingToken
    ids: list[str]
    note: str


class Redo(NamedTuple):
    """Executes a command again whose effect is lost. The entry's index is its new lane position. From level 6."""

    operation_id: str
    by: str
    note: str
    unless_cancelled: bool = False
    """Whether a request to cancel the command prevails."""


class Replace(NamedTuple):
    """Submits a command in place of one that has had no effect. Needs feature level 8."""

    submission: bytes
    """The new command, encoded as an entry of its own."""
    original_id: str
    also_if_stopped: bool
    """Whether to replace the original even if an operator has cancelled or discarded it."""
    incarnation: int = 0
    """The leader fills this in."""


class LateRow(NamedTuple):
    operation_id: str
    position: int
    """The command's lane position at the time of the attempt."""
    attempt: int
    result: bytes
    """The first bytes of the result."""


class Late(NamedTuple):
    """Reports late successes, which may contradict how their commands have ended. Needs feature level 8."""

    rows: list[LateRow]


class Dismiss(NamedTuple):
    """Records that an operator has dealt with a command's contradiction. Needs feature level 8."""

    operation_id: str
    note: str


class LostEnding(NamedTuple):
    """The last state that a source has kept for a command which the restored log lacks. Needs feature level 9."""

    operation_id: str
    digest: bytes
    incarnation: int
    state: CommandState
    error: str
    cancel: bool
    """Whether somebody had asked to cancel the command."""
    discarded: bool
    causes: Causes | None = None

    @property
    def stored(self) -> tuple[Any, ...]:
        """The fields that are encoded. Older versions lack the last one."""
        return tuple(self[:-1] if self.causes is None else self)


class Tick(NamedTuple):
    """An empty entry, which only advances cluster time."""


SUSPENDED = 1 << 63
"""An offset that marks a retention window as suspended, so that no command is forgotten because of its age.

A window of ``SUSPENDED + t`` is suspended until cluster time ``t``, and ``SUSPENDED`` alone indefinitely. Only leaders
interpret the offset. The state machine, in any version, just sees a window of centuries.
"""


class Retention(NamedTuple):
    """How long finished commands are kept. A cluster-wide setting."""

    window_ns: int = 0
    """The maximum age since finishing, in cluster time; 0 for no limit."""
    ended_max: int = 0
    """The maximum number of finished commands to keep; 0 for no limit."""
    reuse_after_ns: int = 0
    """The age since finishing at which a forgotten command's id may be used again; 0 for never. From level 9."""

    @property
    def stored(self) -> tuple[int, ...]:
        """The fields that are encoded. Older versions lack the last one."""
        return tuple(self if self.reuse_after_ns else self[:2])

    @property
    def age_limit_ns(self) -> int:
        """The age at which finished commands are forgotten; 0 if there is no age limit, or the limit is suspended."""
        return 0 if self.window_ns >= SUSPENDED else self.window_ns


OutboxEntry = (
    Command
    | Dispatch
    | Outcome
    | Activation
    | Election
    | Cancel
    | Redrive
    | Resolve
    | Discard
    | Expiry
    | Tick
    | Retention
    | Uncertain
    | Definitions
    | Enqueue
    | Retry
    | Losses
    | Abandon
    | Redo
    | Place
    | Many
    | BeginCancel
    | EndCancel
    | Replace
    | Late
    | Dismiss
    | LostEnding
)

_ENCODER = msgspec.msgpack.Encoder()
_KIND_OF: dict[type, int] = {
    Command: SUBMIT,
    Dispatch: DISPATCH,
    Outcome: OUTCOME,
    Activation: ACTIVATION,
    Election: ELECTION,
    Cancel: CANCEL,
    Redrive: REDRIVE,
    Resolve: RESOLVE,
    Discard: DISCARD,
    Expiry: EXPIRY,
    Tick: TICK,
    Retention: RETENTION,
    Uncertain: UNCERTAIN,
    Definitions: DEFINITIONS,
    Enqueue: ENQUEUE,
    Retry: RETRY,
    Losses: LOSSES,
    Abandon: ABANDON,
    Redo: REDO,
    Place: PLACE,
    Many: MANY,
    BeginCancel: BEGIN_CANCEL,
    EndCancel: END_CANCEL,
    Replace: REPLACE,
    Late: LATE,
    Dismiss: DISMISS,
    LostEnding: LOST_ENDING,
}
_HEADS = {kind: bytes((FORMAT_VERSION, kind)) for kind in _KIND_OF.values()}
_DECODERS: dict[bytes, msgspec.msgpack.Decoder[Any]] = {
    _HEADS[kind]: msgspec.msgpack.Decoder(made) for made, kind in _KIND_OF.items()
}
_FIELDS_AT_FIRST = {Cancel: 4, Redrive: 2, Definitions: 2, Retention: 2}
"""Older versions lack the further fields of these entries, so those are left out while they are false."""
SUBMIT_HEAD = _HEADS[SUBMIT]
REPLACE_HEAD = _HEADS[REPLACE]
_SUBMIT_DECODER = _DECODERS[SUBMIT_HEAD]
METADATA_HEAD = SUBMIT_HEAD + b"\x98"
"""The first bytes of a submission that has metadata. The last byte starts a msgpack array of eight items."""
# An empty metadata map is rejected. The command would seem to have no metadata and so escape the feature level check,
# although nodes below level 3 could not decode its entry.
_METADATA_DECODER = msgspec.msgpack.Decoder(
    tuple[str, str, str, str, bytes, int, int, Annotated[dict[str, str], msgspec.Meta(min_length=1)]]
)
RECEIPT_HEAD = SUBMIT_HEAD + b"\x99"
"""The first bytes of a submission that has a receipt as its ninth item. Only a leader's own relay makes one."""
_RECEIPT_DECODER = msgspec.msgpack.Decoder(tuple[str, str, str, str, bytes, int, int, dict[str, str] | None, bytes])
_BEFORE_RECEIPT = {
    0x98 - len(omitted): _ENCODER.encode((*omitted, bytes(RECEIPT_BYTES)))[1:-RECEIPT_BYTES]
    for omitted in ((), (None,), (0, 0, None))
}
"""By the byte that starts a submission's array: the items that it has omitted, and the header of a receipt."""

# Plain tuples decode in half the time of named ones, which matters when entries are applied.
UNTIMED_DECODER = msgspec.msgpack.Decoder(tuple[str, str, str, str, bytes])
UNTIMED_ROW_DECODER = msgspec.msgpack.Decoder(tuple[str, str, str, str, bytes, Literal[0], Literal[0], None, bytes])
_PLAIN_DECODERS: dict[bytes, msgspec.msgpack.Decoder[Any]] = {
    **_DECODERS,
    _HEADS[PLACE]: msgspec.msgpack.Decoder(tuple[int, tuple[int, int], Enqueued]),
    _HEADS[DISPATCH]: msgspec.msgpack.Decoder(tuple[str, FencingToken, list[tuple[int, int]]]),
    _HEADS[OUTCOME]: msgspec.msgpack.Decoder(tuple[str, FencingToken, list[tuple[int, int, int, bytes, str, int]]]),
}


def encode(entry: OutboxEntry, level: int = FIRST_LEVEL) -> bytes:
    """From feature level 10 on, an entry states its causes, even if it has none. Below, its words stand for them."""
    if isinstance(entry, Command):
        # Unpacking fails if Command gains a field, which therefore cannot be left out of the log by accident.
        operation_id, resource, effect, lane, payload, not_before_ns, deadline_ns = entry
        if metadata := entry.metadata:
            return SUBMIT_HEAD + _ENCODER.encode((*entry, plain_metadata(metadata)))
        if not not_before_ns and not deadline_ns:  # Omit unset times, so that older versions can read the entry.
            return SUBMIT_HEAD + _ENCODER.encode((operation_id, resource, effect, lane, payload))
        return SUBMIT_HEAD + _ENCODER.encode(entry)
    if type(entry) is Enqueue and not entry.follow_up_id:
        return _HEADS[ENQUEUE] + _ENCODER.encode(())
    fields: tuple[Any, ...] = entry
    if isinstance(entry, Outcome):
        states = level >= CAUSES_LEVEL
        fields = *entry[:2], [(*row[:6], row[6] or ()) if row[2] and states else row[:6] for row in entry.rows]
    elif isinstance(entry, (Cancel, Redrive, Resolve, LostEnding)):
        fields = (*entry[:-1], entry.causes or ()) if level >= CAUSES_LEVEL else entry[:-1]
    if level < CAUSES_LEVEL and (least := _FIELDS_AT_FIRST.get(type(entry))):
        while len(fields) > least and not fields[-1]:
            fields = fields[:-1]
    return _HEADS[_KIND_OF[type(entry)]] + _ENCODER.encode(fields)


def entry_type_of(data: bytes) -> int:
    """The type of an encoded entry. A :class:`Many` counts as the type of its single entries."""
    return data[3] if data[1] == MANY else data[1]


def with_receipt(submission: bytes, receipt: bytes, bytes_max: int) -> bytes:
    """Add a receipt, if there is one and it fits, to a submission that :func:`encode` has made."""
    extended = b"".join((RECEIPT_HEAD, submission[3:], _BEFORE_RECEIPT[submission[2]], receipt))
    return extended if receipt and len(extended) <= bytes_max else submission


def receipt_in(submission: bytes) -> bytes:
    return submission[-RECEIPT_BYTES:] if submission[:3] == RECEIPT_HEAD else b""


def unknown_entry(what: str) -> UnknownEntry:
    return UnknownEntry(f"{what}, which this version does not know", next_step="install the version that wrote it")


def decode(data: bytes, *, plain: bool = False) -> OutboxEntry:
    """Decode a committed entry. Raises :class:`UnknownEntry`, after which the node must stop and not skip the entry.

    With ``plain``, the most frequent entries and their rows are returned as plain tuples, which is faster.
    """
    decoder = (_PLAIN_DECODERS if plain else _DECODERS).get(data[:2])
    if decoder is None:
        version, kind = (*data[:2], "-", "-")[:2]
        raise unknown_entry(f"outbox entry of format {version} and type {kind}")
    try:
        if decoder is _SUBMIT_DECODER and data[:3] == METADATA_HEAD:
            return _decode_with_metadata(data)
        if decoder is _SUBMIT_DECODER and data[:3] == RECEIPT_HEAD:
            fields = _RECEIPT_DECODER.decode(memoryview(data)[2:])
            return with_metadata(Command(*fields[:7]), fields[7] or NO_METADATA)
        entry: OutboxEntry = decoder.decode(memoryview(data)[2:])
    except msgspec.DecodeError as error:
        if plain:  # Plain rows have no room for causes.
            return decode(data)
        raise UnknownEntry(f"outbox entry that cannot be decoded: {error}") from error
    return entry


def _decode_with_metadata(data: bytes) -> Command:
    fields = _METADATA_DECODER.decode(memoryview(data)[2:])
    command: CommandWithMetadata = new_tuple(CommandWithMetadata, fields[:-1])
    command.metadata = fields[-1]
    return command


def decode_submission(data: bytes) -> Command:
    """Decode and validate a client's submission before it is appended. Raises :class:`CommandInvalid`."""
    if data[:2] != SUBMIT_HEAD:
        raise CommandInvalid("not a submission of format 1")
    try:
        if data[:3] == METADATA_HEAD:
            command = _decode_with_metadata(data)
            check_metadata(command.metadata)
        else:
            command = _SUBMIT_DECODER.decode(data[2:])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CommandInvalid(f"submission cannot be decoded: {error}") from error
    # The leader does not parse payloads. If a client submits an invalid payload, the command fails when it is executed.
    check_sizes(command)
    return command


def check_command(command: Command) -> None:
    """Raise :class:`CommandInvalid` unless the names, sizes (bytes of UTF-8) and payload are within their limits."""
    check_sizes(command)
    if (metadata := command.metadata) is not NO_METADATA:
        check_metadata(metadata)
    try:
        check_limits(bytes(command.payload))
    except InvalidValue as error:
        raise CommandInvalid(f"invalid payload: {error}") from error
    except TypeError:
        raise CommandInvalid(f"the payload is {type(command.payload).__name__}, not bytes") from None


def check_sizes(command: Command) -> None:
    """The part of :func:`check_command` that reads neither the payload nor the metadata."""
    operation_id, resource, effect, lane, payload, not_before_ns, deadline_ns = command
    names = operation_id + resource + effect + lane if operation_id and resource and effect else ""
    # Fast path: if the four names together are short, printable ASCII, they need not be checked one by one.
    if not (0 < len(names) <= NAME_BYTES_MAX and names.isascii() and names.isprintable()):
        check_name("operation id", operation_id, OPERATION_ID_BYTES_MAX, required=True)
        check_name("resource", resource, NAME_BYTES_MAX, required=True)
        check_name("effect", effect, NAME_BYTES_MAX, required=True)
        check_name("lane", lane, LANE_BYTES_MAX, required=False)
    if FOLLOW_UP_PREFIX in operation_id and is_follow_up_id(operation_id):
        raise CommandInvalid(f"operation id {operation_id!r} has the form that is reserved for follow-ups")
    if len(payload) > PAYLOAD_BYTES_MAX:
        raise CommandInvalid(
            f"payload of {len(payload)} bytes; the limit is {PAYLOAD_BYTES_MAX} bytes",
            next_step="store the bulk elsewhere and submit a reference to it",
        )
    if not_before_ns or deadline_ns:
        if not (0 <= not_before_ns < TIME_NS_MAX and 0 <= deadline_ns < TIME_NS_MAX):
            raise CommandInvalid("not_before and deadline must lie between 1970 and February 2116")
        if deadline_ns and deadline_ns <= not_before_ns:
            raise CommandInvalid("the deadline is not after not_before: it could never be executed")


def check_note(note: str) -> None:
    """Raise :class:`CommandInvalid` unless an operator's note can be printed and is not too long."""
    check_name("note", note, NOTE_BYTES_MAX, required=False)


def digest(command: Command) -> bytes:
    """A 16-byte digest of a command's resource, effect, lane and payload.

    Length prefixes make the input unambiguous. Times and metadata are left out, so that running a script with
    ``--not-before +10m`` again counts as the same command. The times and metadata of the first submission apply.
    """
    return digest_fields(command.resource, command.effect, command.lane, command.payload)


def digest_fields(resource: str, effect: str, lane: str, payload: bytes) -> bytes:
    hashed = _hashed_names(resource, effect, lane).copy()
    hashed.update(payload)
    return hashed.digest()


@lru_cache(maxsize=1024)
def _hashed_names(resource: str, effect: str, lane: str) -> hashlib.blake2b:
    head = f"{len(resource)}:{len(effect)}:{len(lane)}:{resource}{effect}{lane}"
    return hashlib.blake2b(head.encode(), digest_size=16)
