"""The replicated outbox: decodes each entry and passes it, with the state, to the rule for its type.

The state is a pure function of the log; the only time is the cluster time in entries. Every decision is made on apply,
so an entry that a deposed leader prepared can still become a no-op.
"""

from collections.abc import Callable, Iterable
from functools import reduce
from itertools import pairwise
from operator import attrgetter
from typing import Any

from google_crc32c import extend as crc_extend

from ...base.levels import FENCED_TERMS_LEVEL, FORGOTTEN_IDS_LEVEL, RUNS_LEVEL, STABLE_IDS_LEVEL
from ...raft.core.contents import Contents
from ...raft.core.entry import Entry
from . import (
    cancelling,
    codec,
    contradictions,
    enqueued,
    follow_ups,
    lifecycle,
    losses,
    lost_endings,
    operator_requests,
    replacement,
    retention,
    uncertainty,
)
from .lifecycle import Expired, SubmitResult
from .record import CommandRecord
from .sealing import seal
from .snapshot import CapturedChunks, load
from .state import OutboxState
from .state_digest import digest_of

__all__ = ["Expired", "OutboxMachine", "SubmitResult"]

_NEVER = 1 << 64
_data = attrgetter("data")

_RULES: dict[int, Callable[[OutboxState, Entry, Any], Any]] = {
    codec.SUBMIT: lifecycle.apply_command,
    codec.DISPATCH: lifecycle.apply_dispatch,
    codec.OUTCOME: lifecycle.apply_outcome,
    codec.ACTIVATION: lifecycle.apply_activation,
    codec.ELECTION: lifecycle.apply_election,
    codec.CANCEL: operator_requests.apply_cancel,
    codec.REDRIVE: operator_requests.apply_redrive,
    codec.RETRY: operator_requests.apply_retry,
    codec.RESOLVE: operator_requests.apply_resolve,
    codec.DISCARD: operator_requests.apply_discard,
    codec.MANY: operator_requests.apply_many,
    codec.REPLACE: replacement.apply_replace,
    codec.BEGIN_CANCEL: cancelling.apply_begin_cancel,
    codec.END_CANCEL: cancelling.apply_end_cancel,
    codec.EXPIRY: operator_requests.apply_expiry,
    codec.TICK: lambda state, entry, tick: None,  # Only advances cluster time.
    codec.RETENTION: retention.apply_retention,
    codec.UNCERTAIN: uncertainty.apply_uncertain,
    codec.DEFINITIONS: follow_ups.apply_definitions,
    codec.ENQUEUE: follow_ups.apply_enqueue,
    codec.PLACE: enqueued.apply_place,
    codec.LOSSES: losses.apply_losses,
    codec.ABANDON: losses.apply_abandon,
    codec.REDO: losses.apply_redo,
    codec.LATE: contradictions.apply_late,
    codec.DISMISS: contradictions.apply_dismiss,
    codec.LOST_ENDING: lost_endings.apply_lost_ending,
}
_REDRIVE = bytes([codec.REDRIVE])


def _is_reversed(later: CommandRecord, earlier: CommandRecord) -> bool:
    return later.lane_position < earlier.lane_position


class OutboxMachine(OutboxState):
    """The ``raft.ports.Machine`` for entries of kind ``OUTBOX``. Its attributes are read-only for other code."""

    def apply(self, entry: Entry) -> Any:
        """Apply a committed entry. For an entry of a newer version, raises :class:`UnknownEntry` and changes nothing.

        Returns :class:`SubmitResult` or :class:`Expired` for a new command, a list of commands for an entry that
        changes commands, and otherwise None.
        """
        return self.apply_batch([entry])[0]

    def apply_batch(self, entries: list[Entry]) -> list[Any]:
        """Apply the entries in order. If one raises, ``last_applied`` shows how far the batch got."""
        results: list[Any] = []
        due_ns = retention.next_due_ns(self) or _NEVER
        while (start := len(results)) < len(entries):
            entry, ended = entries[start], len(self.ended)
            if entry.index <= self.last_applied:
                raise AssertionError(f"entry {entry.index} applied after {self.last_applied}")
            submission = entry.data[:2] == codec.SUBMIT_HEAD
            if submission and self.compact:
                lifecycle.apply_new_commands(self, entries, results, due_ns)
            if len(results) == start:
                decoded = codec.decode(entry.data, plain=True)
                results.append(_RULES[entry.data[1]](self, entry, decoded))
                if (self.on_end or self.losses.by_number) and type(results[-1]) is list:
                    follow_ups.create_follow_ups(self, entry, results[-1])
                if self.put_back and not any(each.data[1:2] == _REDRIVE for each in entries[start + 1 : start + 2]):
                    self._sort_put_back()
            entry = entries[len(results) - 1]
            if self.compact:
                self.inputs = reduce(crc_extend, map(_data, entries[start : len(results)]), self.inputs)
                if len(self.ended) > ended:
                    seal(self, len(self.ended) - ended)
            self.last_applied = entry.index
            if entry.time_ns > self.cluster_time_ns:
                self.cluster_time_ns = entry.time_ns
            # A new command or an attempt gives the retention nothing new to forget.
            is_placed = entry.data[1] == codec.PLACE and type(results[-1]) is not list
            if not (submission or is_placed or entry.data[1] == codec.DISPATCH):
                due_ns = retention.next_due_ns(self) or _NEVER
            if due_ns <= self.cluster_time_ns:
                retention.forget_old(self)
                due_ns = retention.next_due_ns(self) or _NEVER
        return results

    def _sort_put_back(self) -> None:
        """Sort once for a whole series of redrives, or a thousand of them would stall the node for seconds."""
        recount = any(each.not_before_ns > each.submitted_ns for each in self.put_back)
        for resource in dict.fromkeys(each.resource for each in self.put_back):
            # Each command was added at the end. Often that is its place, and then a long backlog needs no sorting.
            first = next(each for each in self.put_back if each.resource == resource)
            pairs = pairwise(reversed(self.pending[resource].values()))
            stop = next((pair for pair in pairs if pair[0] is first or _is_reversed(*pair)), None)
            if recount or (stop and _is_reversed(*stop)):
                self.sort_pending(resource, recount=recount)
        self.put_back.clear()

    def take(self, commands: Iterable[codec.Enqueued]) -> None:
        """Queue what the application's state machine has enqueued. Call this as part of applying its entry."""
        enqueued.add_enqueued(self, commands)

    def level_raised(self, level: int, index: int) -> None:
        if self.level < FENCED_TERMS_LEVEL <= level:
            for activation in (*(record.activation for record in self.activations), *self.tokens.values()):
                lifecycle.record_fenced_term(self, activation)
        if self.level < RUNS_LEVEL <= level:
            # A node that has loaded a snapshot lacks some of these, and all nodes must store the same.
            self.runs.clear()
            self.last_endings.clear()
        # Stable ids may have begun only a moment ago, when a leader raised the cluster to the floor.
        is_recent = self.level < STABLE_IDS_LEVEL or self.rounds.current < 2
        if self.incarnations and is_recent and self.level < FORGOTTEN_IDS_LEVEL <= level:
            self.stable_ids_ns = self.cluster_time_ns
        self.level = level

    def remembers_from(self) -> int:
        """The log index below which every command has been forgotten; 0 if there is no such index, or retention is off.

        The index never passes a dead letter or an unfinished command, because those may be attempted again.
        """
        if not self.forgotten or not any(self.retention):
            return 0
        return self.lowest_remembered

    def next_forgetting_ns(self) -> int:
        """The cluster time at which a command is next forgotten, or erased from the archive's files; 0 if never."""
        return retention.next_due_ns(self)

    def snapshot(self) -> Contents:
        """The current state as chunks. The chunks may be read later and on another thread, while the state changes."""
        return Contents([*self.archive.volumes, *self.forgotten_ids.volumes], CapturedChunks(self))

    prepare = staticmethod(load)

    def adopt(self, prepared: OutboxState) -> None:
        """Swap states with ``prepared``. The caller frees the old state off the loop, because that can take seconds."""
        old = {name: self.__dict__[name] for name in vars(prepared)}
        self.__dict__.update(vars(prepared))
        vars(prepared).update(old)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state by a snapshot's.

        Raises :class:`StorageCorrupt` or :class:`StorageFormatUnknown`, with the state untouched.
        """
        self.adopt(self.prepare(chunks))

    def state_digest(self) -> bytes:
        """The incrementally maintained digest (:func:`~.state_digest.digest_of`)."""
        return digest_of(self)

    def state_hash(self) -> bytes:
        """16 bytes, equal on two replicas exactly if their states are equal (up to collision)."""
        tail = b""
        for tail in self.snapshot().body:  # noqa: B007 - the last one holds the digest of all before it
            pass
        return tail[1:]
