"""Commands that may have been executed although the log has no attempt on record.

A restore or forced recovery starts a new incarnation from an old state. The previous incarnation went on after that
state, and may have executed any command that was unfinished and due. The first leaders of the new incarnation therefore
mark such commands as uncertain before anything else can happen to them. From then on the usual rules for an unanswered
attempt apply: a fenced resource recognises a repeat, a keyed one does so within its horizon, and a naked one needs a
query or an operator. A dead letter may have been redriven meanwhile, so it is marked too, and stays dead.
"""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

from ..core.command_state import CommandState
from ..core.entry import Entry
from .bookkeeping import begin_change, finish_change, is_current
from .codec import Uncertain
from .operator_requests import waits_for_its_dispatch, was_fenced
from .record import AT_REST, TERMINAL, CommandRecord
from .revival import REVIVAL_LEVEL, may_be_revived
from .state import OutboxState
from .transitions import TRANSITIONS, Trigger

UNRECORDED = "an attempt may have been applied without a record, for example before a restore"
"""The history note of a command that may have run without a record. It is replicated, so it cannot be reworded."""

_MARKABLE = TRANSITIONS[Trigger.UNCERTAIN]


class IncarnationStart(NamedTuple):
    """A point, as a term and a cluster time, by which an incarnation had already begun."""

    incarnation: int
    term: int
    time_ns: int

    def inherited(self, command: CommandRecord) -> bool:
        """Whether an earlier incarnation may have executed the command, and its history does not show that yet."""
        if command.term >= self.term or command.state not in _MARKABLE or command.not_before_ns > self.time_ns:
            return False
        if any(before.state in AT_REST and row.time_ns > self.time_ns for before, row in pairwise(command.rows)):
            # The command was resolved or redriven in this incarnation. The token check below would miss that, because
            # such history rows carry the old attempt's token.
            return False
        return not any(row.token and row.token.incarnation == self.incarnation for row in command.rows)


def incarnation_start(state: OutboxState, incarnation: int, term: int, now_ns: int) -> IncarnationStart:
    """The earliest election or activation of this incarnation on record, or else the current ``term`` and ``now_ns``.

    Returning a point after the true start is safe, because more commands are then treated as possibly executed. The
    first incarnation has no predecessor, so its start is zero.
    """
    if incarnation == 1:
        return IncarnationStart(1, 0, 0)
    events = [(each.election.token, each.time_ns) for each in state.elections]
    events += [(each.activation.token, each.time_ns) for each in state.activations]
    points = [(token.term, time_ns) for token, time_ns in events if token.incarnation == incarnation]
    return IncarnationStart(incarnation, *min(points, default=(term, now_ns)))


def is_uncertain_dead_letter(
    state: OutboxState, command: CommandRecord, incarnation: int, term: int, now_ns: int
) -> bool:
    """Whether the command is a dead letter that an earlier incarnation may have redriven and executed.

    Checking for the ``UNRECORDED`` note is not enough. A new leader answers requests before that note is applied, and
    the note needs feature level 3.
    """
    if command.state is not CommandState.DEAD:
        return False
    marked = command.rows[-1].note == UNRECORDED
    return marked or incarnation_start(state, incarnation, term, now_ns).inherited(command)


def may_have_been_applied(
    state: OutboxState, command: CommandRecord, start: IncarnationStart, term: int, *, startable: bool
) -> bool:
    """Whether an attempt with an unknown outcome may have taken effect.

    ``term`` is the current term. ``startable`` is false if no leader can have started the command yet.
    """
    if command.maybe_applied or start.inherited(command):
        return True
    if state.level >= REVIVAL_LEVEL and may_be_revived(command) and command.token is not None:
        # If the command failed in an earlier incarnation, that incarnation may have redriven it after the backup.
        return command.token.incarnation < start.incarnation
    if command.state in TERMINAL:
        return False
    if command.state in (CommandState.DISPATCHED, CommandState.IN_DOUBT):
        return True
    if command.term == term or (command.token is not None and command.token.term == term):
        return False
    # At a fenced resource a leader executes a command before the dispatch entry commits. So an earlier leader may have
    # executed this command although the log shows no attempt.
    return command.lost_attempts > 0 or (
        startable and was_fenced(state, command) and not waits_for_its_dispatch(command)
    )


def apply_uncertain(state: OutboxState, entry: Entry, uncertain: Uncertain) -> list[CommandRecord]:
    if not is_current(state, entry, uncertain.resource, uncertain.token):
        return []
    transitions = TRANSITIONS[Trigger.UNCERTAIN_NAKED if uncertain.in_doubt else Trigger.UNCERTAIN]
    changed = []
    for index in uncertain.indexes:
        command = state.by_index.get(index)
        if command is None or command.state not in transitions:
            continue
        after = transitions[command.state]
        begin_change(state, command)
        command.maybe_applied = True
        if after is CommandState.IN_DOUBT:
            command.next_try_ns, command.error = 0, UNRECORDED
        finish_change(state, entry, command, after, command.attempt, uncertain.token, UNRECORDED)
        changed.append(command)
    return changed
