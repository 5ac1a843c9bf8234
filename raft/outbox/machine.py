"""The replicated outbox: decodes each entry and passes it, with the state, to the rule for its type.

The state is a pure function of the log; the only time is the cluster time in entries. Every decision is made on apply,
so an entry that a deposed leader prepared can still become a no-op.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from ..core.entry import Entry
from . import codec, lifecycle, operator_requests, retention
from .lifecycle import Expired, SubmitResult
from .snapshot import CapturedChunks, load
from .state import OutboxState
from .state_digest import digest_of

__all__ = ["Expired", "OutboxMachine", "SubmitResult"]

_RULES: dict[type, Callable[[OutboxState, Entry, Any], Any]] = {
    codec.Command: lifecycle.apply_command,
    codec.Dispatch: lifecycle.apply_dispatch,
    codec.Outcome: lifecycle.apply_outcome,
    codec.Activation: lifecycle.apply_activation,
    codec.Election: lifecycle.apply_election,
    codec.Cancel: operator_requests.apply_cancel,
    codec.Redrive: operator_requests.apply_redrive,
    codec.Resolve: operator_requests.apply_resolve,
    codec.Discard: operator_requests.apply_discard,
    codec.Expiry: operator_requests.apply_expiry,
    codec.Tick: lambda state, entry, tick: None,  # Only advances cluster time.
    codec.Retention: retention.apply_retention,
}


class OutboxMachine(OutboxState):
    """The ``raft.ports.Machine`` for entries of kind ``OUTBOX``. Its attributes are read-only for other code."""

    def apply(self, entry: Entry) -> Any:
        """Apply a committed entry. Raises :class:`UnknownEntry`, with the state untouched, if it is too new.

        Returns :class:`SubmitResult` or :class:`Expired` for a command, None for Election, Tick and Retention, and
        otherwise the changed operations.
        """
        decoded = codec.decode(entry.data)
        if entry.index <= self.last_applied:
            raise AssertionError(f"entry {entry.index} applied after {self.last_applied}")
        result = _RULES[type(decoded)](self, entry, decoded)
        self.last_applied = entry.index
        if entry.time_ns > self.cluster_time_ns:
            self.cluster_time_ns = entry.time_ns
        if self.ended and any(self.retention):
            retention.forget_old(self)
        return result

    def remembers_from(self) -> int:
        """The index below which every command is final and forgotten; 0 if none is, or retention is off.

        Dead letters and unfinished commands hold it back, because they may be attempted again.
        """
        if not self.forgotten or not any(self.retention):
            return 0
        return self.by_index.first() or self.last_applied + 1

    def next_forgetting_ns(self) -> int:
        """Cluster time at which the next operation is to be forgotten; 0 if none is."""
        if not self.ended:
            return 0
        window_ns, ended_max = self.retention.age_limit_ns, self.retention.ended_max
        ended_ns = self.ended[0].finished_ns
        due = [ended_ns + window_ns] if window_ns else []
        if ended_max and len(self.ended) > ended_max:
            due.append(ended_ns + retention.COUNT_AGE_NS)
        return min(due, default=0)

    def snapshot(self) -> Iterator[bytes]:
        """The state as chunks. Captured now; may be consumed later and on another thread."""
        return CapturedChunks(self)

    prepare = staticmethod(load)

    def adopt(self, prepared: OutboxState) -> None:
        """Swap states with ``prepared``. Freeing the old one can take seconds, so the caller does it off the loop."""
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
        for tail in self.snapshot():  # noqa: B007 - the last one holds the digest of all before it
            pass
        return tail[1:]
