"""Sets aside the commands that have a field which their handler's type lacks. No I/O.

Retrying them all would fill the log and take the turns of other commands. A node's own handlers change only with a
restart or a reload, after which a new queue tries every command again. Workers change without notice, so there one
command for each effect and field, the *scout*, is retried as usual. Each command that gets through releases some more.
"""

from collections import OrderedDict
from collections.abc import Sequence

from ...resource import AttemptOutcome
from ...state.causes import Cause
from ...state.command_state import CommandState
from ...state.record import CommandRecord

RELEASED_AT_ONCE = 64
_WAITING = (CommandState.COMMITTED, CommandState.RETRY_WAIT)


def lacks_field(outcome: AttemptOutcome) -> bool:
    return Cause.UNKNOWN_FIELD in outcome._causes


class _Group:
    """The commands of one effect that have had the same error."""

    def __init__(self, effect: str, error: str) -> None:
        self.effect, self.error = effect, error
        self.parked: OrderedDict[CommandRecord, None] = OrderedDict()
        self.released: set[CommandRecord] = set()
        self.scout: CommandRecord | None = None


class UnknownFields:
    def __init__(self) -> None:
        self._groups: dict[tuple[str, str], _Group] = {}
        self._group_of: dict[CommandRecord, _Group] = {}

    def __bool__(self) -> bool:
        return bool(self._group_of)

    def is_parked(self, command: CommandRecord) -> bool:
        group = self._group_of.get(command)
        return group is not None and command in group.parked

    def attempted(
        self, commands: Sequence[CommandRecord], outcomes: Sequence[AttemptOutcome], *, needs_scout: bool
    ) -> list[CommandRecord]:
        """Note the applied outcomes of a batch. Returns the commands that are parked no longer."""
        released = []
        for command, outcome in zip(commands, outcomes, strict=True):
            key, waits = (command.effect, outcome.error), lacks_field(outcome) and command.state in _WAITING
            if not waits or self._group_of.get(command) is not self._groups.get(key):
                released += self.forget(command)
            if waits:
                group = self._group_of[command] = self._groups.setdefault(key, _Group(*key))
                group.released.discard(command)
                if needs_scout and group.scout in (None, command):
                    group.scout = command
                else:
                    group.parked[command] = None
        return released

    def forget(self, command: CommandRecord) -> list[CommandRecord]:
        """The command has got through, has ended, or is retried by hand. Returns those that are parked no longer."""
        if (group := self._group_of.pop(command, None)) is None:
            return []
        was_parked = command in group.parked
        group.parked.pop(command, None)
        group.released.discard(command)
        group.scout = None if group.scout is command else group.scout
        count = 0 if was_parked else min(len(group.parked), RELEASED_AT_ONCE)
        released = [group.parked.popitem(last=False)[0] for _ in range(count)]
        group.released.update(released)
        if not (group.parked or group.released or group.scout):
            del self._groups[group.effect, group.error]
        return released

    def facts(self, most: int = 5) -> list[tuple[CommandRecord, str, int]]:
        """For some groups: a command, the error, and how many commands wait."""
        found: list[tuple[CommandRecord, str, int]] = []
        for group in self._groups.values():
            if len(found) == most:
                break
            if first := group.scout or next(iter(group.parked), None):
                found.append((first, group.error, len(group.parked) + bool(group.scout)))
        return found
