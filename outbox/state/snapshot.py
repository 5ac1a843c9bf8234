"""The outbox's snapshot format: a versioned head, chunks of commands, and a tail with a digest.

Derived tables (``by_index``, ``pending``, ``counts``) are rebuilt on load, so a snapshot cannot contradict itself.
"""

import hashlib
from collections.abc import Iterable, Iterator
from itertools import chain, starmap
from typing import NamedTuple

import msgspec

from ...base.errors import StateMiscounted, StorageCorrupt, StorageFormatUnknown
from ...base.levels import ADDITIONS_LEVEL, CAUSES_LEVEL, FOLLOW_UPS_LEVEL, RUNS_LEVEL
from ...raft.core.contents import Contents, Volume, VolumeName
from .blocks import Block
from .codec import Activation, BeginCancel, Enqueued, LostEnding, Retention
from .forgotten_ids import FIRST_VOLUME, StoredIds
from .loss_table import CommandLoss
from .on_end import OnEnd, OnEndInLane, by_effect, rows_of
from .record import FINAL, CommandRecord, RecordOfRow, as_stored, without_causes
from .retention import forget_run
from .rounds import Rounds
from .runs import Run
from .state import ActivationRecord, Contradiction, ElectionRecord, FollowUp, OutboxState, Purge, Spared
from .state_digest import command_hash_sum, other_hash_sum, sum_of

FORMAT_VERSION = 12
"""Version 2 added ``Head.hash_sum``. Version 3 added retention and the command fields after ``rows``.
Version 4 added the archive and compact commands. Version 5 added the chunk of :class:`Additions`.
Version 6 added two fields to that chunk. Version 7 is that of feature level 5. Version 8 added receipts, losses,
the commands of state machines, failed follow-ups, and the times that health needs.
Version 9 is that of feature level 7. Version 10 added the selections that are being cancelled,
contradictions and rounds. Version 11 added the ids of forgotten commands, and version 12 causes."""
_VERSION_OF_LEVEL = {1: 3, 2: 4, 3: 5, 4: 6, 5: 7, 6: 8, 7: 9, 8: 10, 9: 11, 10: 12}
"""The version that is written at each feature level."""
_LEVEL_OF_VERSION = {version: level for level, version in _VERSION_OF_LEVEL.items()}
COMMANDS_PER_CHUNK = 256
CHUNK_BYTES = 1 << 20
"""The target size of a chunk. Chunks are small because encoding holds the GIL, which blocks the node's loop."""

_HEAD = b"H"
_COMMANDS = b"O"
_ARCHIVE = b"A"
_ADDITIONS = b"X"
_BLOCK = b"B"
_FOLLOW_UP = b"F"
_ENQUEUED = b"E"
_LOSSES = b"L"
_LOST_ENDINGS = b"K"
_ROUNDS = b"R"
_IDS = b"I"
_TAIL = b"T"
_DIGEST_BYTES = 16


class Head(NamedTuple):
    last_applied: int
    cluster_time_ns: int
    commands: int
    tokens: list[Activation]
    elections: list[ElectionRecord]
    activations: list[ActivationRecord]
    hash_sum: int = -1
    """The hash sum of the state (see ``state_digest``); -1 in version 1."""
    retention: Retention = Retention()
    forgotten: int = 0
    forgotten_ids_ns: int = 0


class ArchiveHead(NamedTuple):
    first: int
    skipped: int
    unsealed: int
    inputs: int
    volumes: list[VolumeName]


class Additions(msgspec.Struct, omit_defaults=True):
    """The state of the feature levels from 3. It is stored as a map, so the field names are part of the format.

    Do not add a sixteenth field: msgspec would then write a longer map header, which changes the snapshots of all
    feature levels.
    """

    fenced_terms: list[tuple[str, int]] = []
    purge: Purge | None = None
    on_end: list[tuple[str, str, OnEnd]] = []
    incarnations: list[tuple[int, int]] = []
    hidden: list[tuple[int, int, str]] = []
    strengthened: list[tuple[str, int]] = []
    newer_endings: list[tuple[str, str]] = []
    on_end_in_lane: list[tuple[str, str, OnEndInLane]] = []
    losses_changed_ns: int = 0
    placed: tuple[int, int] | None = None
    failed_follow_ups: list[int] = []
    runs: list[tuple[int, Run]] = []
    last_endings: list[tuple[str, tuple[int, int]]] = []
    cancelling: list[tuple[int, BeginCancel]] = []
    contradictions: list[Contradiction] = []


_ENCODER = msgspec.msgpack.Encoder()


def head_of(state: OutboxState) -> Head:
    """The snapshot's head, which holds the current state except for the commands."""
    return Head(
        state.last_applied,
        state.cluster_time_ns,
        len(state.commands),
        [state.tokens[resource] for resource in sorted(state.tokens)],
        list(state.elections),
        list(state.activations),
        state.hash_sum,
        state.retention,
        state.forgotten,
        state.forgotten_ids_ns,
    )


class CapturedChunks(Iterator[bytes]):
    """The snapshot chunks of the state at the time of creation. They can be read once, later and on any thread."""

    def __init__(self, state: OutboxState) -> None:
        self._capture = state.captures.take(state.by_index, state.last_applied)
        self._chunks = encode_state(head_of(state), self._capture.records(), _level_chunks(state), state.level)

    def __next__(self) -> bytes:
        try:
            return next(self._chunks)
        except BaseException:
            self._capture.ended = True
            raise

    def __del__(self) -> None:
        # The chunks will not be read any more, so the machine can stop saving copies of changed commands.
        self._capture.ended = True


def _level_chunks(state: OutboxState) -> Iterable[bytes]:
    """The chunks that the feature levels above 1 add between the head and the commands."""
    follow_ups = starmap(_waiting_chunk, list(state.index_queue.items()))
    if not state.compact:
        return follow_ups
    archive = state.archive
    names, loose = [volume.name for volume in archive.volumes], [block.volume for block in archive.loose]
    head = ArchiveHead(archive.first, archive.skipped, state.unsealed, state.inputs, names)
    chunks = [_ARCHIVE + _ENCODER.encode(head)]
    if state.level >= ADDITIONS_LEVEL:
        additions = Additions(
            fenced_terms=sorted(state.fenced_terms.items()),
            purge=state.purge if state.purge.index else None,
            on_end=rows_of(state.on_end, OnEnd),
            on_end_in_lane=rows_of(state.on_end, OnEndInLane),
            incarnations=state.incarnations,
            hidden=[(*key, resource) for key, resource in sorted(archive.hidden.items())],
            strengthened=sorted(state.strengthened.items()),
            newer_endings=list(state.newer_endings.items()),
            losses_changed_ns=state.losses.changed_ns,
            placed=state.placed if any(state.placed) else None,
            failed_follow_ups=sorted(chain.from_iterable(state.failed_follow_ups.values())),
            runs=sorted(state.runs.items()) if state.level >= RUNS_LEVEL else [],
            last_endings=sorted(state.last_endings.items()) if state.level >= RUNS_LEVEL else [],
            cancelling=list(state.cancelling.items()),
            contradictions=list(state.contradictions.values()),
        )
        chunks.append(_ADDITIONS + _ENCODER.encode(additions))
    if state.rounds.current:
        chunks.append(_ROUNDS + _ENCODER.encode(state.rounds))
    if state.forgotten_ids.last_ns or state.stable_ids_ns:
        chunks.append(_IDS + _ENCODER.encode((state.forgotten_ids.stored(), state.spared, state.stable_ids_ns)))
    blocks = (_BLOCK + each.read(0, each.name.size) for each in loose)
    losses = _table_chunks(_LOSSES, list(state.losses.by_number.values()))
    lost_endings = _table_chunks(_LOST_ENDINGS, [each.stored for each in state.lost_endings.values()])
    return chain(chunks, follow_ups, blocks, losses, lost_endings)


def _table_chunks(kind: bytes, table: list[object]) -> Iterator[bytes]:
    for first in range(0, len(table), COMMANDS_PER_CHUNK):
        yield kind + _ENCODER.encode(table[first : first + COMMANDS_PER_CHUNK])


def _waiting_chunk(key: str, waiting: FollowUp | Enqueued) -> bytes:
    if isinstance(waiting, FollowUp):
        return _FOLLOW_UP + _ENCODER.encode(waiting)
    return _ENQUEUED + _ENCODER.encode((key, waiting))


def encode_state(
    head: Head, records: Iterable[CommandRecord], middle: Iterable[bytes] = (), level: int = 1
) -> Iterator[bytes]:
    """Lazily encode the chunks of a snapshot."""
    hasher = hashlib.blake2b(digest_size=_DIGEST_BYTES)
    for chunk in _body(head, records, middle, level):
        hasher.update(chunk)
        yield chunk
    yield _TAIL + hasher.digest()


def _body(head: Head, records: Iterable[CommandRecord], middle: Iterable[bytes], level: int) -> Iterator[bytes]:
    stored = [each.stored if isinstance(each, Retention) else each for each in head]
    yield _HEAD + bytes((_VERSION_OF_LEVEL[level],)) + _ENCODER.encode(stored)
    yield from middle
    part: list[CommandRecord] = []
    size = 0
    for record in records if level >= CAUSES_LEVEL else map(without_causes, records):
        part.append(record)
        size += len(record.payload) + len(record.result)
        if len(part) == COMMANDS_PER_CHUNK or size >= CHUNK_BYTES:
            yield _COMMANDS + _ENCODER.encode(part)
            part, size = [], 0
    if part:
        yield _COMMANDS + _ENCODER.encode(part)


def load(chunks: Iterable[bytes]) -> OutboxState:
    """Decode a snapshot and verify its digests. Raises :class:`StorageCorrupt` or :class:`StorageFormatUnknown`."""
    state = OutboxState()
    hasher = hashlib.blake2b(digest_size=_DIGEST_BYTES)
    contents = Contents.of(chunks)
    volumes, stream = list(contents.volumes), iter(contents.body)
    first = next(stream, b"")
    head = _load_head(state, first)
    hasher.update(first)
    skipped, failed_follow_ups = 0, list[int]()
    if first[1] >= 4:
        hasher.update(second := next(stream, b""))
        skipped = _load_archive(state, second, [each for each in volumes if each.name.number < FIRST_VOLUME])
    if first[1] >= 5:
        hasher.update(third := next(stream, b""))
        failed_follow_ups = _load_additions(state, third).failed_follow_ups
        state.level = _LEVEL_OF_VERSION[first[1]]
    for chunk in stream:
        kind = chunk[:1]
        if kind == _TAIL:
            _check_tail(state, chunk, hasher.digest(), head.commands, stream)
            _check_hash_sum(state, head)
            _arrange(state, failed_follow_ups)
            return state
        hasher.update(chunk)
        if kind == _BLOCK and state.compact:
            _load_block(state, state.archive.loose_block(chunk[1:]), skipped)
        elif kind == _FOLLOW_UP and state.level >= FOLLOW_UPS_LEVEL:
            follow_up = _decoded(chunk, FollowUp)
            state.index_queue[follow_up.id] = follow_up
        elif kind == _ENQUEUED:
            key, enqueued = _decoded(chunk, tuple[str, Enqueued])
            state.index_queue[key] = enqueued
            state.unplaced.count(enqueued, 1)
        elif kind == _LOSSES:
            for loss in _decoded(chunk, list[CommandLoss]):
                state.losses.put(loss)
        elif kind == _LOST_ENDINGS:
            state.lost_endings.update((each.operation_id, each) for each in _decoded(chunk, list[LostEnding]))
        elif kind == _ROUNDS:
            state.rounds = _decoded(chunk, Rounds)
        elif kind == _IDS:
            ids, state.spared, state.stable_ids_ns = _decoded(chunk, tuple[StoredIds, Spared, int])
            state.forgotten_ids.load(ids, volumes)
        elif kind == _COMMANDS:
            _load_records(state, chunk)
        else:
            raise _corrupt(f"a chunk of kind {kind!r}")
    raise _corrupt("it ends before its last chunk")


def _decoded[T](chunk: bytes, made: type[T], skipped: int = 1) -> T:
    try:
        return msgspec.msgpack.decode(memoryview(chunk)[skipped:], type=made)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise _corrupt(f"a chunk of kind {chunk[:1]!r} cannot be decoded: {error}") from error


def _load_head(state: OutboxState, chunk: bytes) -> Head:
    if chunk[:1] != _HEAD or len(chunk) < 2:
        raise _corrupt("it does not start with a head")
    if not 1 <= chunk[1] <= FORMAT_VERSION:
        raise StorageFormatUnknown(
            f"outbox snapshot of format {chunk[1]}; this version reads up to {FORMAT_VERSION}",
            next_step="install the version that wrote it",
        )
    head = _decoded(chunk, Head, skipped=2)
    state.last_applied = head.last_applied
    state.cluster_time_ns = head.cluster_time_ns
    state.tokens = {activation.resource: activation for activation in head.tokens}
    state.elections.extend(head.elections)
    state.activations.extend(head.activations)
    state.retention = head.retention
    state.forgotten = head.forgotten
    state.forgotten_ids_ns = head.forgotten_ids_ns
    if (head.hash_sum < 0) is (chunk[1] > 1):
        raise _corrupt(f"a hash sum in a head of format {chunk[1]}: {head.hash_sum}")
    return head


def _load_archive(state: OutboxState, chunk: bytes, volumes: list[Volume]) -> int:
    """Read the head of each block in the volumes. Returns how many commands of the first block are forgotten."""
    head = _decoded(chunk, ArchiveHead)
    if head.volumes != [volume.name for volume in volumes]:
        raise _corrupt("it does not come with the volumes that it refers to")
    state.level, state.unsealed, state.inputs, state.archive.first = 2, head.unsealed, head.inputs, head.first
    state.archive.volumes.extend(volumes)
    for volume in volumes:
        number, offset = volume.name.number, 0
        while offset < volume.name.size:
            block = Block(volume, offset)
            if number >= head.first:
                _load_block(state, block, head.skipped)
            number, offset = number + 1, offset + block.size
    return head.skipped


def _load_additions(state: OutboxState, chunk: bytes) -> Additions:
    additions = _decoded(chunk, Additions)
    state.fenced_terms, state.strengthened = dict(additions.fenced_terms), dict(additions.strengthened)
    state.newer_endings = dict(additions.newer_endings)
    state.losses.changed_ns = additions.losses_changed_ns
    state.placed = additions.placed or (0, 0)
    state.purge = additions.purge or Purge()
    state.on_end = by_effect(*additions.on_end, *additions.on_end_in_lane)
    state.incarnations = additions.incarnations
    state.archive.hidden.update({(number, index): resource for number, index, resource in additions.hidden})
    state.runs, state.last_endings = dict(additions.runs), dict(additions.last_endings)
    state.cancelling = dict(additions.cancelling)
    state.contradictions = {each.operation_id: each for each in additions.contradictions}
    return additions


def _load_block(state: OutboxState, block: Block, skipped: int) -> None:
    head = block.head()
    state.archive.register(block, head)
    state.hash_sum += block.hash
    for run in head.runs:
        state.counts_of(run.resource)[run.state] += run.length
    while state.archive.count and state.archive.skipped < skipped:
        forget_run(state)


def _load_records(state: OutboxState, chunk: bytes) -> None:
    try:
        records = _decoded(chunk, list[CommandRecord])
    except StorageCorrupt:
        # Some commands have metadata or receipts. If the chunk is damaged instead, this fails too.
        records = [as_stored(each) for each in _decoded(chunk, list[RecordOfRow])]
    hash_sum = 0
    for command in records:
        if not command.lane_position:
            command.lane_position = command.index  # Snapshots before version 3 have no lane position.
        hash_sum += command_hash_sum(command)
        if command.operation_id in state.commands or command.index in state.by_index:
            raise _corrupt(f"command {command.operation_id!r} at index {command.index} appears twice")
        state.place_record(command)
    state.hash_sum = sum_of(state.hash_sum + hash_sum)


def _arrange(state: OutboxState, failed_follow_ups: list[int]) -> None:
    """Sort the tables that are not in log order, and take the archive's outdated copies out of the counts."""
    for run in state.archive.hidden_runs():
        state.counts[run.resource][run.state] -= 1
    for resource, pending in state.pending.items():
        if any(command.lane_position != index for index, command in pending.items()):
            state.sort_pending(resource)
    for command in filter(None, map(state.by_index.get, failed_follow_ups)):
        state.failed_follow_ups[command.resource][command.index] = command
    final = [each for each in state.in_order if each.state in FINAL and not state.is_failed_follow_up(each)]
    state.ended.extend(sorted(final, key=lambda command: command.finished_ns))


def _check_tail(state: OutboxState, chunk: bytes, digest: bytes, commands: int, stream: Iterator[bytes]) -> None:
    if chunk[1:] != digest:
        raise _corrupt("its digest does not match")
    if len(state.commands) != commands:
        raise _corrupt(f"{len(state.commands)} commands, and its head says {commands}")
    if next(stream, None) is not None:
        raise _corrupt("chunks after its last one")


def _check_hash_sum(state: OutboxState, head: Head) -> None:
    """An end-to-end check that the loaded state matches the captured one."""
    state.hash_sum = sum_of(state.hash_sum + other_hash_sum(state))
    if head.hash_sum >= 0 and state.hash_sum != head.hash_sum:
        raise StateMiscounted(
            "outbox snapshot does not add up to the digest of the state it was taken from",
            next_step="take the snapshot of another node; fencepost explain STATE_DIVERGED",
        )


def _corrupt(what: str) -> StorageCorrupt:
    return StorageCorrupt(f"outbox snapshot is damaged: {what}", next_step="take the snapshot of another node")
