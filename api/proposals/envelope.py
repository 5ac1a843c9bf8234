"""The encoding of proposals in the log, and of their responses.

An entry is a magic string, a version byte and an :class:`Envelope` in msgpack. A response is a version byte and an
:class:`ApplyResult` in msgpack.

A leader refuses any other proposal before appending it. Earlier versions did not, so every node ignores such an entry
when it applies it. That includes an unknown version: a new one needs a new feature level, which stops older nodes
first.

A client, or a node that forwards a proposal, may wrap the entry with the command's dispensable fields (``fields.py``).
The leader checks the fields and appends only the entry.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from enum import IntEnum
from typing import NamedTuple

import msgspec

from ...base.errors import ConfigurationError, TransportError
from ...outbox.state.codec import Enqueued
from ...outbox.state.enqueued import default_id

FORMAT_VERSION = 1
_HEAD = b"fpe" + bytes((FORMAT_VERSION,))
_RESENT_HEAD = _HEAD + b"\x94"  # In msgpack, this byte begins an array of four.
RECORDED_HEAD = _HEAD + b"\x9a"  # This one begins an array of ten.
RECORDED_BYTES_MIN = 4500
"""The room that a :class:`Recorded` entry needs besides its proposal, so that it can at least hold an error message."""
NOT_RUN = -1
NOT_REPLAYED = "its SQL could not be replayed: "
"""The start of the reason for abandoning a proposal that worked on the leader, but whose SQL failed when replayed."""
_FORWARDED_HEAD = b"fpf" + bytes((FORMAT_VERSION,))
_RESULT_HEAD = bytes((FORMAT_VERSION,))
SNAPSHOT_MAGIC = b"fpm"
"""How the snapshot of an application's state machine starts, in every format version."""


class ProposalRetention(NamedTuple):
    """How long proposal ids are remembered, and how many of them keep their results.

    The limits are stored with each proposal, so all nodes expire the same ids. The retention of outbox commands
    is in :class:`NodeSettings`.
    """

    ids: int = 100_000
    """Maximum number of ids that keep their results."""
    result_bytes: int = 64 << 20
    """Maximum total size of the results that are stored with the ids. Beyond it, the oldest ids lose their results."""
    seconds: int = 86_400
    """How long an id is remembered, in cluster time."""


def checked_retention(given: ProposalRetention) -> ProposalRetention:
    """The limits as the whole numbers that an entry can hold. Raises :class:`ConfigurationError`."""
    limits = (given.ids, given.result_bytes, given.seconds)
    if not all(limit >= 1 for limit in limits):
        raise ConfigurationError(f"every ProposalRetention limit must be at least 1, not {limits}")
    return ProposalRetention(*(int(min(limit, sys.maxsize)) for limit in limits))


class Envelope(msgspec.Struct, array_like=True, forbid_unknown_fields=True, frozen=True):
    operation_id: str
    """Empty if the proposal is not deduplicated."""
    retention: ProposalRetention | None
    command: bytes


class Resent(Envelope, frozen=True):
    """A proposal that is sent again, because an earlier try had no answer."""

    after_index: int
    """The log was committed up to here before the first try, so that try can only have a higher index."""


class Delivery(Envelope, frozen=True):
    """A command that a leader has made of an ending (``endings.py``), under the id of its follow-up.

    Leaders refuse it from a client.
    """

    term: int
    """The entry counts only if it has this term."""
    position: int
    """The follow-up's lane position, which changes when it is redriven."""
    forget: list[str]
    """The follow-ups that will never be delivered again."""
    effect: str = ""
    """The follow-up's effect."""
    origin: str = ""
    """The same for each repetition of the ending. The default ids of what it enqueues begin with this. It needs
    ``VERDICTS_LEVEL``."""


class Recorded(msgspec.Struct, array_like=True, forbid_unknown_fields=True, frozen=True, gc=False):
    """A proposal or a migration together with what it did on the leader. It needs feature level 8.

    The entry takes effect only if its Raft term is ``term``, the machine has applied exactly ``base`` proposals before
    it, and the machine's version is ``version``.
    """

    proposal: bytes
    """The plain entry, which the leader would have appended with ``apply_on="all"``."""
    term: int
    base: int
    version: int
    time_ns: int
    """The ``time_ns`` of the context that ``apply`` got on the leader."""
    status: int
    """A :class:`Status`, or ``NOT_RUN`` if the leader did not run the proposal, for example because it knew the id."""
    result: bytes
    reason: str
    script: bytes
    """The writes that the proposal made on the leader, in the machine's own format."""
    enqueued: Sequence[Enqueued]


class Status(IntEnum):
    APPLIED = 0
    REUSED = 1
    """The id belongs to another command."""
    EXPIRED = 2
    """The id is too old to be remembered, so the proposal may already have been applied."""
    INVALID = 3
    """The entry did not come from ``Node.propose``, or is listed in ``skip_entries``."""
    RESULT_LOST = 4
    """The proposal was applied, but its result is unavailable."""
    REJECTED = 5
    """The machine rejected the command."""
    ABANDONED = 6
    """``apply`` raised, and the log records that no node applies the command."""


APPLIED, REJECTED = int(Status.APPLIED), int(Status.REJECTED)
"""For the code that runs for every command, because looking up and encoding a member of an enum is slow."""


class ApplyResult(msgspec.Struct, array_like=True, forbid_unknown_fields=True, frozen=True):
    """The outcome of applying a proposal."""

    status: int
    index: int
    """Log index of the first proposal with this id; 0 if that is no longer kept."""
    term: int
    replayed: bool
    result: bytes
    reason_or_ids: str
    """Why the proposal has no result. If it has one, these are the ids of its commands (:func:`encode_names`)."""

    @property
    def reason(self) -> str:
        """Why the proposal has no result, or nothing if it has one."""
        return "" if self.status == Status.APPLIED else self.reason_or_ids


_encoder = msgspec.msgpack.Encoder()
_envelopes = msgspec.msgpack.Decoder(Envelope)
_deliveries = msgspec.msgpack.Decoder(Delivery)
_resent = msgspec.msgpack.Decoder(Resent)
_recorded = msgspec.msgpack.Decoder(Recorded)
_forwarded = msgspec.msgpack.Decoder(tuple[bytes, list[str]])
_results = msgspec.msgpack.Decoder(ApplyResult)


def encode_envelope(envelope: Envelope) -> bytes:
    return _HEAD + _encoder.encode(envelope)


def encode_recorded(recorded: Recorded) -> bytes:
    return _HEAD + _encoder.encode(recorded)


def decode_recorded(data: bytes) -> Recorded | None:
    try:
        return _recorded.decode(data[4:]) if data.startswith(RECORDED_HEAD) else None
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def proposal_in(entry: bytes) -> bytes:
    """The plain entry inside a :class:`Recorded` entry. Any other entry is returned unchanged."""
    return recorded.proposal if (recorded := decode_recorded(entry)) else entry


def decode_envelope(data: bytes) -> Envelope | None:
    """Return None if ``data`` is not an envelope. Unwrap a recorded entry with :func:`proposal_in` first."""
    if data[:4] != _HEAD:
        return None
    try:
        return _envelopes.decode(data[4:])
    except msgspec.DecodeError, UnicodeDecodeError:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            return (_resent if is_resent(data) else _deliveries).decode(data[4:])
        return None


def looks_like_entry(data: bytes) -> bool:
    """Whether a leader might take these bytes for an encoded proposal, wrapped or not."""
    return data.startswith((_HEAD, _FORWARDED_HEAD))


def is_resent(entry: bytes) -> bool:
    return entry.startswith(_RESENT_HEAD)


def as_resent(entry: bytes, after_index: int) -> bytes:
    first = _envelopes.decode(entry[4:])
    return encode_envelope(Resent(first.operation_id, first.retention, first.command, after_index))


_VERSION_HEAD = encode_envelope(Envelope("machine-version", None, bytes(4)))[:-4]


def encode_version(version: int) -> bytes:
    """The entry that raises the version of the application's machine.

    It is an envelope with an id but no retention. Leaders refuse that from a client, also those of earlier releases,
    and nodes and tools without the machine stop at it as at a command.
    """
    return _VERSION_HEAD + version.to_bytes(4)


def decode_version(data: bytes) -> int | None:
    return int.from_bytes(data[-4:]) if len(data) == len(_VERSION_HEAD) + 4 and data.startswith(_VERSION_HEAD) else None


def wrap(entry: bytes, dispensable: list[str]) -> bytes:
    return _FORWARDED_HEAD + _encoder.encode((entry, dispensable))


def unwrap(data: bytes) -> tuple[bytes, list[str] | None]:
    """The entry and its dispensable fields; ``data`` itself and None if it is not wrapped."""
    if data[:4] == _FORWARDED_HEAD:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            return _forwarded.decode(memoryview(data)[4:])
    return data, None


def was_not_replayed(error: str) -> bool:
    """Whether a proposal was abandoned for its replay. Entries and reports have no field for that.

    The application's own errors cannot pass for this, because they are stored behind the name of their class.
    """
    return error.startswith(NOT_REPLAYED)


def encode_names(enqueued: Sequence[Enqueued]) -> str:
    """The entry's time and then the ids, each on a line. A default id is a tab, and a cancellation is empty."""
    index, time_ns = enqueued[0].index, enqueued[0].time_ns
    lines = [str(time_ns)]
    for each in enqueued:
        lines.append("" if each.cancels else "\t" if each.id == default_id(index, time_ns, each.number) else each.id)
    return "\n".join(lines)


def decode_names(applied: ApplyResult) -> tuple[int, list[str]]:
    first, *names = applied.reason_or_ids.split("\n")
    time_ns = int(first)
    return time_ns, [default_id(applied.index, time_ns, at) if name == "\t" else name for at, name in enumerate(names)]


def encode_result(applied: ApplyResult) -> bytes:
    return _RESULT_HEAD + _encoder.encode(applied)


def decode_result(data: bytes) -> ApplyResult:
    """Raises :class:`TransportError` if the responding node has another format or no state machine."""
    if data[:1] != _RESULT_HEAD:
        raise TransportError("the node that answered has no compatible embedded state machine")
    try:
        return _results.decode(data[1:])
    except msgspec.DecodeError as error:
        raise TransportError(f"cannot decode the response: {error}") from error
