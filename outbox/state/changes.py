"""How a batch of applied entries has changed commands: in order for the dispatcher, and as a summary for the rest."""

from typing import Any, NamedTuple

from ...raft.core.entry import Entry, EntryKind
from .codec import DISCARD, DISPATCH, entry_type_of
from .command_state import CommandState
from .lifecycle import SubmitResult
from .record import AT_REST, CommandRecord
from .replacement import Replaced


class NewCommands(NamedTuple):
    """The commands that were created between two other changes."""

    commands: list[CommandRecord]


class ChangedCommands(NamedTuple):
    """The commands that one entry has changed. They all belong to the same resource."""

    entry_type: int
    commands: list[CommandRecord]
    log_index: int


class Changes(NamedTuple):
    """The commands here show their state as of the end of the batch."""

    submitted: int
    """The number of new commands."""
    changed: list[ChangedCommands]
    """One for each entry, except for submissions and dispatches."""
    settled: list[CommandRecord]
    """The commands that finished or went in doubt, each listed once."""
    outdated: list[tuple[str, CommandState]]
    """The resource and the state of each such ending that a later entry of the batch has changed again."""


def changes_of(entries: list[Entry], results: list[Any]) -> Changes:
    submitted, changed, settled, outdated = 0, [], [], []
    for change in in_log_order(entries, results):
        if isinstance(change, NewCommands):
            submitted += len(change.commands)
        else:
            changed.append(change)
            _, commands, index = change
            settled += (ended := [each for each in commands if each.state in AT_REST and each.rows[-1].index == index])
            for each in commands if len(ended) < len(commands) else ():
                rows = each.rows[:-1] if each.rows[-1].index > index else ()
                states = [CommandState(row.state) for row in rows if row.index == index]
                outdated += [(each.resource, state) for state in states[-1:] if state in AT_REST]
    return Changes(submitted, changed, settled, outdated)


def in_log_order(entries: list[Entry], results: list[Any]) -> list[NewCommands | ChangedCommands]:
    """Read the results of ``OutboxMachine.apply``. Repeated submissions and dispatch entries are left out."""
    changes: list[NewCommands | ChangedCommands] = []
    new: list[CommandRecord] = []
    for entry, result in zip(entries, results, strict=True):
        if type(result) is SubmitResult:
            if not result.replayed and not result.reused:
                if not new:
                    changes.append(NewCommands(new))
                new.append(result.record)
        elif type(result) is Replaced:
            if result.ended:
                changes.append(ChangedCommands(DISCARD, result.ended, entry.index))
            new = [result.submitted.record]
            changes.append(NewCommands(new))
        elif type(result) is list and result and entry.kind == EntryKind.OUTBOX and entry.data[1] != DISPATCH:
            changes.append(ChangedCommands(entry_type_of(entry.data), result, entry.index))
            new = []
    return changes
