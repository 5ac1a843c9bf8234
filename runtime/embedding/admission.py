"""Checks of a user's state machine before a node replays the log into it."""

from __future__ import annotations

import inspect
import weakref
from dataclasses import dataclass
from typing import Any

from ...base.errors import ConfigurationError
from ...base.logs import get_logger
from ...raft.node.apply.machines import PreparingMachine
from .protocols import DiskStateMachine

_LOG = get_logger("fencepost.embedding")


@dataclass(slots=True)
class MachineUse:
    """Tracks the use of one state machine object across nodes."""

    initial: list[bytes] | None
    """The machine's snapshot from before any node used it; None if the machine could not make a snapshot."""
    running: bool = False
    changed: bool = False
    keep_alive: object = None

    def release(self, *, changed: bool) -> None:
        self.running = False
        self.changed = changed


_USES: dict[int, MachineUse] = {}
"""Maps ``id(machine)`` to its record.

A machine need not be hashable, and an attribute set on the machine could end up in its snapshots.
"""


def check_methods(machine: object) -> None:
    """Raise :class:`ConfigurationError` if ``apply`` is unusable. Only warn if a snapshot method is unusable."""
    name = type(machine).__name__

    def usable(method: str) -> bool:
        function = getattr(machine, method, None)
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        return callable(function) and not is_async

    if not usable("apply"):
        raise ConfigurationError(
            f"{name}.apply is missing or async",
            next_step="define it with a plain `def`; I/O belongs in an outbox effect",
        )
    needed = ("snapshot",) if isinstance(machine, PreparingMachine) else ("snapshot", "restore")
    if missing := [method for method in needed if not usable(method)]:
        _LOG.warning("state_machine_cannot_snapshot", machine=name, missing_or_async=missing)


def acquire(machine: object) -> MachineUse:
    """Reserve ``machine`` for one node. Raises :class:`ConfigurationError` if it is in use or cannot be reset.

    A machine that an earlier node changed is reset first, because otherwise the log would be applied to it twice.
    """
    use, on_disk = _USES.get(id(machine)), isinstance(machine, DiskStateMachine)
    if use is None:
        use = _USES[id(machine)] = MachineUse(None if on_disk else _snapshot(machine))
        try:
            weakref.finalize(machine, _USES.pop, id(machine))
        # The machine does not support weak references. Keep it alive, so that no other object gets its id.
        except TypeError:
            use.keep_alive = machine
    if use.running or (use.changed and not on_disk and not _reset(machine, use.initial)):
        why = "belongs to a running node" if use.running else "holds an earlier node's state and cannot be reset"
        raise ConfigurationError(f"this {type(machine).__name__} {why}", next_step="give each Node a new state machine")
    use.running = True
    return use


def _snapshot(machine: Any) -> list[bytes] | None:
    try:
        return None if inspect.iscoroutinefunction(machine.snapshot) else [bytes(each) for each in machine.snapshot()]
    except Exception:  # ``snapshot`` is missing or unfinished; the machine still works until a snapshot is due.
        return None


def _reset(machine: Any, initial: list[bytes] | None) -> bool:
    # If a used machine returns an empty snapshot, its ``snapshot`` method is probably a stub. Comparing snapshots below
    # would then wrongly confirm the reset.
    if initial is None or not any(_snapshot(machine) or ()):
        return False
    try:
        if isinstance(machine, PreparingMachine):
            machine.adopt(machine.prepare(iter(initial)))
        else:
            machine.restore(list(initial))
    except Exception as error:
        _LOG.warning("state_machine_reset_failed", exc_info=error)
        return False
    return _snapshot(machine) == initial
