"""Reference state machines that replay the committed log.

Comparing replicas with these catches errors that all replicas share. Replay is lazy; a second replay serves indexes
that the first has passed.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any

from ...raft.core.entry import EntryKind
from ...raft.node.apply.machines import Applier
from ...raft.outbox.machine import OutboxMachine
from ..sim.registers import Registers

if TYPE_CHECKING:
    from .ledger import Ledger

HASHES_KEPT = 4096


def state_hash(applier: Applier) -> bytes:
    """A hash of the snapshot of all state machines."""
    digest = hashlib.blake2b(digest_size=16)
    for chunk in applier.capture():
        digest.update(chunk)
    return digest.digest()


class Replay:
    """State machines that have applied the committed log up to ``applier.last_applied``."""

    def __init__(self, registers: Registers) -> None:
        self.machine = OutboxMachine()
        self.registers = registers
        self.applier = Applier({EntryKind.OUTBOX: self.machine, EntryKind.EMBEDDED: self.registers})


class Reference:
    """Replays of the ledger's committed log."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.start_index = 0
        """The log index at which replays start. The state at an earlier index cannot be computed."""
        self._start: list[bytes] = []
        """The snapshot from which replays start, if the beginning of the log is unknown."""
        self._front = self.fresh()
        self._rear: Replay | None = None
        self._hashes: dict[int, bytes] = {}

    @property
    def applied(self) -> int:
        return self._front.applier.last_applied

    def begin_at(self, index: int, applier: Applier) -> None:
        """Start all replays from the state of ``applier``, which has applied the log up to ``index``."""
        self.start_index = index
        self._start = list(applier.capture())
        self._front, self._rear = self.fresh(), None
        self._hashes.clear()

    def fresh(self) -> Replay:
        """A new replay, positioned at :attr:`start_index`."""
        made = Replay(self._ledger.world.application())
        if self._start:
            made.applier.adopt(made.applier.prepare(self._start), self.start_index)
        return made

    def caught_up(self, replay: Replay | None, index: int) -> Replay:
        """Advance ``replay`` to at least ``index``.

        If ``replay`` is None or out of date, start a new replay instead.
        """
        if replay is None or replay.applier.last_applied < self.start_index:
            replay = self.fresh()
        return self._advance(replay, index)

    def at_end(self) -> Replay:
        """The state after all committed entries."""
        return self._advance(self._front, self._ledger.last_index)

    def values_at(self, index: int) -> dict[str, Any]:
        """Registers and lists after ``index``, which must not be before :attr:`start_index`."""
        return dict(self._at(max(index, self.start_index)).registers.values)

    def hash_at(self, index: int) -> bytes | None:
        """The hash of the state after ``index``, or None if that index cannot be replayed."""
        if index < self.start_index or index > self._ledger.last_index:
            return None
        found = self._hashes.get(index)
        if found is None:
            found = self._hashes[index] = state_hash(self._at(index).applier)
            if len(self._hashes) > HASHES_KEPT:
                del self._hashes[next(iter(self._hashes))]
        return found

    def _at(self, index: int) -> Replay:
        if index >= self.applied:
            return self._advance(self._front, index)
        if self._rear is None or self._rear.applier.last_applied > index:
            self._rear = self.fresh()
        return self._advance(self._rear, index)

    def _advance(self, replay: Replay, index: int) -> Replay:
        first = replay.applier.last_applied + 1
        if index >= first:
            replay.applier.apply(self._ledger.slice(first, index))
        return replay
