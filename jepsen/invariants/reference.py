"""Reference state machines, to which the checker itself applies the committed log.

Comparing the nodes with these machines catches errors that all nodes share. Entries are applied only when a check needs
them. A second set of machines serves checks at indexes that the first set has already passed.
"""

import hashlib
from typing import Any

from ...machines.shared_log import state_machines
from ...outbox.state.machine import OutboxMachine
from ...raft.node.apply.machines import Applier
from ..sim.application import Application
from ..sim.on_disk.model import DiskModel
from ..sim.registers import Registers
lazy from .ledger import Ledger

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
        self.applier = Applier(state_machines(self.machine, self.registers))
        if isinstance(registers, Application | DiskModel):
            registers.to_outbox = self.machine.take
        if isinstance(registers, DiskModel):
            registers.cluster = self.applier.cluster

    @property
    def commands(self) -> list[tuple[int, str]]:
        """The commands that the embedded machine has applied, each after its index."""
        return self.registers.commands if isinstance(self.registers, Application | DiskModel) else []


class Reference:
    """Computes the state that a node should have at a given index, by applying the committed log to separate state
    machines.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.start_index = 0
        """The log index at which the reference state machines start. The state at an earlier index cannot be computed.
        """
        self._start: list[bytes] = []
        """The snapshot from which the reference state machines start, if the beginning of the log is unknown."""
        self._front = self.fresh()
        self._rear: Replay | None = None
        self._hashes: dict[int, bytes] = {}

    @property
    def applied(self) -> int:
        return self._front.applier.last_applied

    def begin_at(self, index: int, applier: Applier) -> None:
        """Restart the reference state machines from the state of ``applier``, which has applied the log up to
        ``index``.
        """
        self.start_index = index
        self._start = list(applier.capture())
        self._front, self._rear = self.fresh(), None
        self._hashes.clear()

    def fresh(self) -> Replay:
        """A new set of reference state machines, with the state at :attr:`start_index`."""
        made = Replay(self._ledger.world.application())
        if self._start:
            made.applier.adopt(made.applier.prepare(self._start), self.start_index)
        return made

    def caught_up(self, replay: Replay | None, index: int) -> Replay:
        """Apply committed entries to the state machines in ``replay`` until they reach at least ``index``, and return
        them.

        If ``replay`` is None or out of date, a new set of state machines is used.
        """
        if replay is None or replay.applier.last_applied < self.start_index:
            replay = self.fresh()
        return self._advance(replay, index)

    def at_end(self) -> Replay:
        """The state after all committed entries."""
        return self._advance(self._front, self._ledger.last_index)

    def values_at(self, index: int) -> dict[str, Any]:
        """The values of the registers and lists after the entry at ``index``, which must not be before
        :attr:`start_index`.
        """
        return dict(self._at(max(index, self.start_index)).registers.values)

    def hash_at(self, index: int) -> bytes | None:
        """The hash of the state after the entry at ``index``, or None if that state cannot be computed."""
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
