"""A summary of how a batch of applied entries changed commands. Replies, metrics and logging all share it."""

from __future__ import annotations

from typing import Any, NamedTuple

from ...raft.core.entry import Entry, EntryKind
from .codec import DISPATCH
from .lifecycle import SubmitResult
from .record import AT_REST, CommandRecord


class Changes(NamedTuple):
    """The commands here show their state as of the end of the batch."""

    submitted: int
    """The number of new commands."""
    changed: list[tuple[int, list[CommandRecord]]]
    """One (entry type, changed commands) pair per entry, except for submissions and dispatches.

    The commands of one pair all belong to the same resource.
    """
    settled: list[CommandRecord]
    """The commands that finished or went in doubt, each listed once."""


def changes_of(entries: list[Entry], results: list[Any]) -> Changes:
    submitted, changed, settled = 0, [], []
    for entry, result in zip(entries, results, strict=True):
        if type(result) is SubmitResult:
            submitted += not result.replayed and not result.reused
        elif type(result) is list and result and entry.kind == EntryKind.OUTBOX and entry.data[1] != DISPATCH:
            index = entry.index
            changed.append((entry.data[1], result))
            settled += [each for each in result if each.state in AT_REST and each.rows[-1].index == index]
    return Changes(submitted, changed, settled)
