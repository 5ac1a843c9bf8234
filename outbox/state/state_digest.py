"""An incremental digest of the outbox's state.

The digest is based on a sum of hashes: one per submission, one per later history row, and a few others. Each change
adds and subtracts its hashes, so the digest is available at any index without a scan. Loading a snapshot recomputes it.

Compact commands have no hashes. Until they are archived, the counts and a checksum of the entries stand in for them.
After that, their block has a hash.

Each hash is the square of a CRC-32C, modulo 2**64. A CRC alone is linear, so values swapped between two commands could
cancel out. The digest detects accidents, not attacks.
"""

import hashlib
from collections.abc import Callable
from functools import lru_cache
from struct import Struct

import google_crc32c
import msgspec

from ...base.token import FencingToken
from .codec import Activation, BeginCancel, Enqueued, LostEnding, Retention
from .command_state import CommandState
from .loss_table import CommandLoss
from .record import CommandRecord, HistoryRow
from .state import ActivationRecord, Contradiction, ElectionRecord, FollowUp, OutboxState

DIGEST_VERSION = 2
"""Increment it whenever the computation changes. Digests of different versions are not compared."""
COMPACT_DIGEST_VERSION = 3

DIGEST_BYTES = 8

_Record = (
    Activation | ActivationRecord | ElectionRecord | Retention | CommandLoss | BeginCancel | Contradiction | LostEnding
)
_RECORD_TAGS: dict[type, bytes] = {
    Activation: b"Activation",
    ActivationRecord: b"ActivationRecord",
    ElectionRecord: b"ElectionRecord",
    Retention: b"Retention",
    CommandLoss: b"CommandLoss",
    BeginCancel: b"BeginCancel",
    Contradiction: b"Contradiction",
    LostEnding: b"LostEnding",
}
"""Stored snapshots include these bytes in their digest, so they must stay the same when a class is renamed."""

_MASK = (1 << 64) - 1
_SUBMISSION = Struct(">QQQ").pack
_ROW_PREFIX = Struct(">QQQQ").pack
_ROW = Struct(">QQQ").pack
_COUNTERS = Struct(">cQQQQ").pack
_SCHEDULE = Struct(">cQQQQQ?").pack
_HIDDEN = Struct(">cQQ").pack
_SUMMARY = Struct(">QQQQQQ").pack
_encode = msgspec.msgpack.Encoder().encode
_encode_sorted = msgspec.msgpack.Encoder(order="sorted").encode
_crc_of: Callable[[bytes], int] = google_crc32c.value
_crc_extend: Callable[[int, bytes], int] = google_crc32c.extend
_SUCCEEDED = CommandState.SUCCEEDED
NO_TOKEN = FencingToken(0, 0)


def submission_hash(command: CommandRecord) -> int:
    """The hash of the immutable fields. ``stored_digest`` covers resource, effect, lane and payload."""
    head = _SUBMISSION(command.index, command.term, command.submitted_ns)
    crc = _crc_of(head + command.stored_digest + command.operation_id.encode() + command.receipt)
    if command.metadata:
        crc = _crc_extend(crc, _encode(command.metadata))
    return crc * crc


@lru_cache(maxsize=16)
def row_prefix_crc(index: int, time_ns: int, state: str, token: FencingToken) -> int:
    """The CRC of the fields that many history rows of one entry share. :func:`row_hash` continues from this value."""
    return _crc_of(_ROW_PREFIX(index, time_ns, token[0], token[1]) + state.encode())


def row_hash(prefix_crc: int, command_index: int, attempt: int, note: str, result: bytes = b"") -> int:
    """The hash of a history row other than the first. Only a success has a ``result``."""
    crc = _crc_extend(prefix_crc, _ROW(command_index, attempt, len(note)) + note.encode() + result)
    return crc * crc


def counters_hash(command: CommandRecord) -> int:
    """The hash of a command's retry counters. It is 0 in the common case that the command was never retried."""
    if not (command.failures or command.lost_attempts or command.next_try_ns):
        return 0
    head = _COUNTERS(b"C", command.index, command.failures, command.lost_attempts, command.next_try_ns)
    crc = _crc_of(head)
    return crc * crc


def schedule_hash(command: CommandRecord) -> int:
    """The hash of rarely used fields: times, a new lane position, a cancel request and ``maybe_applied``."""
    index, place = command.index, command.lane_position
    not_before_ns, deadline_ns, cancel_ns = command.not_before_ns, command.deadline_ns, command.cancel_ns
    if place == index and not (not_before_ns or deadline_ns or cancel_ns or command.maybe_applied):
        return 0
    crc = _crc_of(_SCHEDULE(b"L", index, place, not_before_ns, deadline_ns, cancel_ns, command.maybe_applied))
    return crc * crc


def record_hash(record: _Record) -> int:
    crc = _crc_of(_RECORD_TAGS[type(record)] + _encode(getattr(record, "stored", record)))
    return crc * crc


def follow_up_hash(follow_up: FollowUp | Enqueued) -> int:
    if type(follow_up) is Enqueued:  # Its other fields may depend on this node's definitions.
        crc = _crc_of(_encode((follow_up.index, follow_up.number, follow_up.id, follow_up.cancels)))
    else:
        crc = _crc_of(b"FollowUp" + _encode_sorted(follow_up))
    return crc * crc


def hidden_hash(block_number: int, index: int) -> int:
    """The hash that an archived copy adds to the digest once its command was redriven and the copy is outdated."""
    crc = _crc_of(_HIDDEN(b"H", block_number, index))
    return crc * crc


def kept_row_hash(command: CommandRecord, row: HistoryRow) -> int:
    """The :func:`row_hash` of an existing history row. A success that was redone has lost its result."""
    result = command.result if row.state == _SUCCEEDED and row is command.rows[-1] else b""
    prefix_crc = row_prefix_crc(row.index, row.time_ns, row.state, row.token or NO_TOKEN)
    causes = _encode(row.stated) if row.stated else b""
    return row_hash(prefix_crc, command.index, row.attempt, row.note, result + causes)


def command_hash_sum(command: CommandRecord) -> int:
    if not command.stored_digest:
        return 0
    total = submission_hash(command) + counters_hash(command) + schedule_hash(command)
    for row in command.rows[1:]:
        total += kept_row_hash(command, row)
    return total


def other_hash_sum(state: OutboxState) -> int:
    """The sum of the hashes of everything but the commands."""
    total = sum([record_hash(activation) for activation in state.tokens.values()])
    total += sum([record_hash(election) for election in state.elections])
    total += sum([record_hash(activation) for activation in state.activations])
    total += sum(map(follow_up_hash, state.index_queue.values()))
    total += sum(map(record_hash, state.losses.by_number.values()))
    total += sum(map(record_hash, state.cancelling.values()))
    total += sum(map(record_hash, state.contradictions.values()))
    total += sum(map(record_hash, state.lost_endings.values()))
    total += sum([hidden_hash(*key) for key in state.archive.hidden])
    # The default retention adds nothing to the sum, so that sums stored before retention existed stay valid.
    return total + (record_hash(state.retention) if any(state.retention) else 0)


def sum_of(total: int) -> int:
    return total & _MASK


def digest_of(state: OutboxState) -> bytes:
    """The state digest: a version byte and eight bytes of hash. Different states collide about once in 2**32."""
    summary = _SUMMARY(
        state.hash_sum & _MASK,
        len(state.commands),
        state.last_applied,
        state.cluster_time_ns,
        state.forgotten,
        state.forgotten_ids_ns,
    )
    if state.compact:
        counts = sorted((name, list(each.values())) for name, each in state.counts.items() if any(each.values()))
        summary += _encode((state.inputs, state.unsealed, counts))
    if state.fenced_terms:
        summary += _encode(sorted(state.fenced_terms.items()))
    if state.purge.index:
        summary += _encode(state.purge)
    if state.incarnations:
        summary += _encode((state.incarnations, sorted(state.on_end.items())))
    if state.strengthened or state.newer_endings:
        summary += _encode((sorted(state.strengthened.items()), state.newer_endings))
    if state.rounds.current:
        summary += _encode((state.rounds.current, state.rounds.began_ns))
    if (ids := state.forgotten_ids).last_ns:
        summary += _encode((ids.last_ns, ids.count, ids.floor, ids.next_volume, state.spared))
    if state.losses.changed_ns:
        summary += _encode(state.losses.changed_ns)
    version = COMPACT_DIGEST_VERSION if state.compact else DIGEST_VERSION
    return bytes((version,)) + hashlib.blake2b(summary, digest_size=DIGEST_BYTES).digest()
