"""Adapts an application's state machine to ``raft.ports.Machine``, and deduplicates proposals.

A snapshot holds a header, chunks of ids, and then the application's chunks, unchanged.
"""

from __future__ import annotations

import hashlib
import inspect
import struct
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain
from typing import Any, Generic, NamedTuple, Protocol, TypeVar, runtime_checkable

import msgspec

from ...base.errors import CommandInvalid, FieldUnknown, SnapshotFailed, StorageCorrupt, StorageFormatUnknown
from ...base.logs import get_logger
from ...base.units import SECOND
from ...outbox.state.codec import Command, check_command
from ...raft.core.entry import Entry
from ...raft.node.apply.machines import PreparingMachine
from ...raft.node.apply.plain_log import PlainLog
from .codec import Codec, dropped_fields
from .dedupe import Ids, Remembered
from .envelope import SNAPSHOT_MAGIC, ApplyResult, Envelope, Status, decode_envelope, encode_result, unwrap

_LOG = get_logger("fencepost.embedding")

C = TypeVar("C")
R = TypeVar("R")
C_contra = TypeVar("C_contra", contravariant=True)
R_co = TypeVar("R_co", covariant=True)

FORMAT_VERSION = 1
RESULT_BYTES_MAX = 1 << 20
"""The size limit for a proposal's result. Larger results are dropped, because a result is stored for every id."""
_MAGIC = SNAPSHOT_MAGIC + bytes((FORMAT_VERSION,))
WARN_EVERY_NS = 60 * SECOND
"""The least cluster time between two warnings about dropped fields."""
_IF_DROPPED = "none if the fields held their defaults; otherwise this node's state is wrong, so replace the node"
_IDS_IN_A_CHUNK = 1000
_DIGEST = struct.Struct(">BQQQQ")


class StateMachine(Protocol[C_contra, R_co]):
    """Application state, replicated by applying the same commands in the same order on every node.

    The methods are called on the node's loop. An exception from ``apply`` stops every node at that entry, so return
    application errors as results.
    """

    def apply(self, index: int, term: int, command: C_contra) -> R_co:
        """Apply a committed command. Must be deterministic: no I/O, clock or randomness."""

    def snapshot(self) -> Iterable[bytes]:
        """Return the current state as chunks of bytes.

        The iterable is consumed later on another thread, so it must not refer to state that can still change. A
        generator function is the exception: it is consumed immediately. After an exception the node goes on, without
        compacting its log, and tries again later.
        """

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot, in the chunks that ``snapshot`` returned. An exception stops the node.

        For a large state, also define ``prepare(chunks)``, which decodes on another thread without modifying the
        machine, and a quick ``adopt(prepared)``. They are then called instead.
        """


@runtime_checkable
class Digesting(Protocol):
    """A state machine with a digest, which lets nodes detect that their states have diverged."""

    def state_digest(self) -> bytes:
        """Return a short digest of the state. It must be cheap: it is called every thousand entries."""


class _Head(NamedTuple):
    applied: int
    forgotten_ns: int
    id_chunks: int


class EmbeddedMachine(Generic[C, R]):
    """Decodes, deduplicates and applies proposals."""

    def __init__(
        self, machine: StateMachine[C, R], commands: Codec[C], results: Codec[R], skipped: Collection[int] = ()
    ) -> None:
        self._machine = machine
        self.commands = commands
        self._results = results
        self.ids = Ids()
        self.applied = 0
        """Number of commands applied to the application's machine."""
        self._user_digest: Callable[[], bytes] | None = None
        if isinstance(machine, Digesting):
            self._user_digest = machine.state_digest
        self._skipped = frozenset(skipped)
        self._warn_at_ns = 0
        self._tracked_from = 0
        """The log index from which ``_unapplied`` is complete; 0 until an entry is applied after a start or restore."""
        self._unapplied: list[int] = []
        """The indexes of repeated and refused proposals, in order. Local to this node, for :meth:`was_applied`."""

    def check_proposal(self, data: bytes) -> bytes:
        """Return the entry to append. Raises :class:`CommandInvalid` unless ``Node.propose`` could have sent it."""
        data, dispensable = unwrap(data)
        envelope = decode_envelope(data)
        if envelope is None:
            raise CommandInvalid("this cluster has a state machine, which only takes commands from Node.propose")
        if envelope.operation_id:
            check_command(Command(envelope.operation_id, "-", "-", "", b""))
            if envelope.retention is None or min(envelope.retention) < 1:
                raise CommandInvalid("a proposal with an id needs retention limits of at least 1")
        try:
            command = self.commands.decode(envelope.command)
        except Exception as error:  # A custom codec may raise anything.
            raise CommandInvalid(f"the state machine cannot decode the command: {_text(error)}") from error
        if dispensable is None:
            return data
        if lost := dropped_fields(self.commands, envelope.command, command).difference(dispensable):
            raise FieldUnknown(
                f"another node's version of the program would drop these fields: {', '.join(sorted(lost))[:1000]}",
                next_step="upgrade every node before you set a new field",
            )
        return data

    def apply(self, entry: Entry) -> bytes:
        """Return the encoded :class:`ApplyResult`. If the machine or codec raises, the ids are unchanged."""
        if not self._tracked_from:
            self._tracked_from = entry.index
        envelope = decode_envelope(entry.data)
        if envelope is None or entry.index in self._skipped:
            detail = "not proposed by an embedded node" if envelope is None else "listed in skip_entries"
            _LOG.warning("entry_ignored", index=entry.index, reason=detail)
            return encode_result(ApplyResult(Status.INVALID, entry.index, entry.term, False, b"", detail))
        operation_id = envelope.operation_id
        if not operation_id or envelope.retention is None:
            status, result, detail = self._apply(entry, envelope)
            return encode_result(ApplyResult(status, entry.index, entry.term, False, result, detail))
        digest = hashlib.blake2b(envelope.command, digest_size=16).digest()
        known = self.ids.find(operation_id)
        if known is not None:
            self._unapplied.append(entry.index)
            return encode_result(_result_of_repeat(known, digest))
        if self.ids.is_expired(operation_id):
            self._unapplied.append(entry.index)
            detail = f"operation id {operation_id!r} has expired: it may have been applied before"
            return encode_result(ApplyResult(Status.EXPIRED, entry.index, entry.term, False, b"", detail))
        status, result, detail = self._apply(entry, envelope)
        record = Remembered(operation_id, digest, entry.index, entry.term, entry.time_ns, status, result, detail)
        self.ids.remember(record, envelope.retention)
        return encode_result(ApplyResult(status, entry.index, entry.term, False, result, detail))

    def _apply(self, entry: Entry, envelope: Envelope) -> tuple[int, bytes, str]:
        try:
            command = self.commands.decode(envelope.command)
            if entry.time_ns >= self._warn_at_ns and (lost := dropped_fields(self.commands, envelope.command, command)):
                self._warn_at_ns = entry.time_ns + WARN_EVERY_NS
                _LOG.warning("command_fields_dropped", index=entry.index, fields=sorted(lost), next_step=_IF_DROPPED)
            result = self._machine.apply(entry.index, entry.term, command)
        except Exception as error:
            error.add_note(f"while entry {entry.index} of term {entry.term} was applied; the node stops before it")
            error.add_note(f"correct the program, or start every node with Node(..., skip_entries=[{entry.index}])")
            raise
        self.applied += 1
        try:
            data = _own_bytes(self._results.encode(result))
        except Exception as error:  # The command is already applied and cannot be undone.
            _LOG.warning("result_not_encoded", index=entry.index, error=str(error))
            return Status.RESULT_LOST, b"", f"its result cannot be encoded: {_text(error)}"
        if len(data) > RESULT_BYTES_MAX:
            detail = f"its result has {len(data)} bytes; the limit is {RESULT_BYTES_MAX} bytes"
            return Status.RESULT_LOST, b"", detail
        return Status.APPLIED, data, ""

    def was_applied(self, index: int, envelope: Envelope) -> bool | None:
        """Whether the past entry at ``index`` reached the application's machine. None if this node cannot tell."""
        if index in self._skipped:
            return False
        if not envelope.operation_id or envelope.retention is None:
            return True
        if 0 < self._tracked_from <= index:
            at = bisect_left(self._unapplied, index)
            return self._unapplied[at : at + 1] != [index]
        # This node received the entry as part of a snapshot, so only the id records can tell.
        return self.ids.was_applied(envelope.operation_id, index)

    def log_starts_at(self, index: int) -> None:
        """Drop the entries of ``_unapplied`` that log compaction has removed."""
        if self._unapplied and self._unapplied[0] < index:
            del self._unapplied[: bisect_left(self._unapplied, index)]
            self._tracked_from = index

    def state_digest(self) -> bytes:
        """A digest of the remembered ids, the number of applied commands and the application's own digest, if any."""
        head = _DIGEST.pack(FORMAT_VERSION, self.applied, len(self.ids), self.ids.last_index, self.ids.forgotten_ns)
        with self._naming("state_digest"):
            return head if self._user_digest is None else head + self._user_digest()

    @contextmanager
    def _naming(self, method: str) -> Iterator[None]:
        """Say which of the application's methods an exception comes from, since it stops the node."""
        try:
            yield
        except Exception as error:
            error.add_note(f"in {type(self._machine).__name__}.{method}(); correct the program and start it again")
            raise

    # -- snapshots --------------------------------------------------------------------------------

    def snapshot(self) -> Iterable[bytes]:
        """Capture the current state. This call, and reading its result, raise :class:`SnapshotFailed`."""
        records = self.ids.records()
        count = -(-len(records) // _IDS_IN_A_CHUNK)
        head = _MAGIC + msgspec.msgpack.encode(_Head(self.applied, self.ids.forgotten_ns, count))
        try:
            given = self._machine.snapshot()
        except Exception as error:
            raise self._snapshot_failed(f"raised {type(error).__name__}: {_text(error)}") from error
        chunks: Iterable[bytes] = self._as_bytes(given)
        if isinstance(given, list | tuple) or inspect.isgeneratorfunction(self._machine.snapshot):
            # Run a generator and copy buffers now. Later, they would show a newer state.
            chunks = list(chunks)
        return chain((head,), _parts(records), chunks)

    def _as_bytes(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        try:
            yield from map(_own_bytes, chunks)
        except Exception as error:
            raise self._snapshot_failed(f"gave no chunks of bytes: {type(error).__name__}: {_text(error)}") from error

    def _snapshot_failed(self, what: str) -> SnapshotFailed:
        return SnapshotFailed(
            f"{type(self._machine).__name__}.snapshot() {what}",
            next_step="correct the program; until then the log is not compacted, and there are no backups",
        )

    def prepare(self, chunks: Iterable[bytes]) -> Prepared:
        """Decode a snapshot on any thread. Raises :class:`StorageCorrupt` or :class:`StorageFormatUnknown`."""
        reading = iter(chunks)
        first = next(reading, b"")
        if first[:3] != _MAGIC[:3]:
            return _after_plain_log([first, *reading])
        if first[:4] != _MAGIC:
            raise StorageFormatUnknown(
                f"the state machine snapshot has format {first[3] if len(first) > 3 else '-'}; this version reads "
                f"{FORMAT_VERSION}",
                next_step="install the version that wrote it",
            )
        try:
            head = msgspec.msgpack.decode(first[4:], type=_Head)
            records = [record for _ in range(head.id_chunks) for record in _read_part(next(reading, b""))]
        except msgspec.DecodeError as error:
            raise StorageCorrupt(f"the ids in a snapshot cannot be read: {error}") from error
        machine = self._machine
        if isinstance(machine, PreparingMachine):
            with self._naming("prepare"):
                state = machine.prepare(reading)
        else:
            state = list(reading)
        return Prepared(Ids(records, head.forgotten_ns), head.applied, state, is_initial=False)

    def adopt(self, prepared: Prepared) -> None:
        """Replace the state with ``prepared``, and move the old ids into ``prepared``. An exception stops the node."""
        machine = self._machine
        if not prepared.is_initial:
            if isinstance(machine, PreparingMachine):
                with self._naming("adopt"):
                    machine.adopt(prepared.state)
            else:
                with self._naming("restore"):
                    machine.restore(prepared.state)
        self.ids, prepared.ids = prepared.ids, self.ids
        self.applied = prepared.applied
        self._tracked_from, self._unapplied = 0, []

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))


@dataclass
class Prepared:
    """A decoded snapshot. After ``adopt``, this object holds the replaced ids, so another thread can free them."""

    ids: Ids
    applied: int
    state: Any
    """The application's chunks, or what its ``prepare`` returned."""
    is_initial: bool

    def discard(self) -> None:
        """Free the contents. Call it off the event loop, since there may be many ids."""
        self.ids, self.state = Ids(), None


def _after_plain_log(chunks: list[bytes]) -> Prepared:
    """Accept a snapshot from a node that had no state machine, unless its log held proposals, which would be lost."""
    if PlainLog.prepare(chunks):
        raise StorageFormatUnknown(
            "the snapshot covers entries that were proposed while the node had no state machine",
            next_step="start it without one, or with a new data directory",
        )
    return Prepared(Ids(), 0, None, is_initial=True)


def _own_bytes(given: bytes) -> bytes:
    """Copy a buffer, which the application may change later. Raises TypeError for anything else, such as text."""
    return given if type(given) is bytes else bytes(memoryview(given))


def _text(error: Exception) -> str:
    """An application's error message, made short and encodable."""
    return str(error)[:1000].encode(errors="backslashreplace").decode()


def _result_of_repeat(known: Remembered, digest: bytes) -> ApplyResult:
    if known.digest == digest:
        return ApplyResult(known.status, known.index, known.term, True, known.result, known.detail)
    detail = f"operation id {known.operation_id!r} belongs to another command, at index {known.index}"
    return ApplyResult(Status.REUSED, known.index, known.term, False, b"", detail)


def _parts(records: list[Remembered]) -> Iterator[bytes]:
    for start in range(0, len(records), _IDS_IN_A_CHUNK):
        yield msgspec.msgpack.encode(records[start : start + _IDS_IN_A_CHUNK])


def _read_part(chunk: bytes) -> list[Any]:
    return msgspec.msgpack.decode(chunk, type=list[Remembered])
