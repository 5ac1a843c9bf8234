"""Answers one question for the whole project: may a command have been applied?

Cancel, expiry, redrive, the dispatcher and the replies to clients all use :func:`may_have_been_applied`.
"""

from enum import IntEnum
from itertools import islice, pairwise, takewhile
from typing import NamedTuple

from ...base.levels import CONFIRMATION_LEVEL, FENCED_TERMS_LEVEL
from ...base.token import FIRST_INCARNATION
from ...raft.core.entry import Entry
from . import earlier_levels
from .bookkeeping import HISTORY_ROWS_MAX, begin_change, finish_change, is_current
from .causes import Cause
from .codec import Uncertain
from .command_state import CommandState
from .delivery_ids import delivered
from .follow_up_ids import DEV_INCARNATIONS_FROM
from .on_end import is_follow_up_id, is_timer
from .operation_id import believed_time_ns, has_uuid_variant
from .phrases import UNRECORDED
from .record import AT_REST, TERMINAL, CommandRecord
from .revival import may_be_revived
from .runs import run_index
from .state import OutboxState
from .transitions import TRANSITIONS, Trigger

LOOKED_AHEAD = 256
"""How many unfinished commands are searched for a scheduled one. Cancel entries depend on it, so it cannot change."""

_MARKABLE = TRANSITIONS[Trigger.UNCERTAIN]


class Doubt(IntEnum):
    """Why a command may have been applied. Only ``NONE`` is false."""

    NONE = 0
    OPEN = 1
    """The latest attempt is running, or has left the command in doubt."""
    UNANSWERED = 2
    """The log records that an earlier attempt may have been applied."""
    EARLIER_LEADER = 3
    """An earlier leader may have executed the command at a fenced resource."""
    RESTORE = 4
    """An earlier incarnation may have executed the command, in history that was lost."""
    LOST_ID = 5
    """The command has ended without effect, but the lost history may have executed its id, or a replacement of it."""


class IncarnationStart(NamedTuple):
    """A point, as a term and a cluster time, by which an incarnation had already begun."""

    incarnation: int
    term: int
    time_ns: int

    def inherited(self, command: CommandRecord) -> bool:
        """Whether an earlier incarnation may have executed the command, and its history does not show that yet."""
        if command.term >= self.term and not is_of_earlier_record(command):
            return False
        if command.state not in _MARKABLE or command.not_before_ns > self.time_ns:
            return False
        if is_timer(command.resource, command.effect):
            return False
        if any(before.state in AT_REST and row.time_ns > self.time_ns for before, row in pairwise(command.rows)):
            # The command was resolved or redriven in this incarnation. The token check below would miss that, because
            # such history rows carry the old attempt's token.
            return False
        return not any(row.token and row.token.incarnation == self.incarnation for row in command.rows)

    def may_have_lost(self, operation_id: str, submitted_ns: int) -> bool:
        """Whether the lost history may have held this id. Only a UUIDv7 can show that it was made later.

        ``fencepost dev`` gives each log a high incarnation, although it has restored nothing.
        """
        if not FIRST_INCARNATION < self.incarnation < DEV_INCARNATIONS_FROM:
            return False
        return believed_time_ns(operation_id, submitted_ns) <= self.time_ns or not has_uuid_variant(operation_id)

    def may_be_read_back(self, state: OutboxState, command: CommandRecord) -> bool:
        """Whether the command may come from a row that a source has kept, and has yet to be marked.

        Such a command has a not-before time in the past. All are marked before the incarnation's first activation.
        """
        if (
            self.incarnation == FIRST_INCARNATION
            or command.state is not CommandState.COMMITTED
            or command.maybe_applied
            or is_timer(command.resource, command.effect)
        ):
            return False
        is_active = any(each.token.incarnation == self.incarnation for each in state.tokens.values())
        return not is_active and command.term >= self.term and 0 < command.not_before_ns <= command.submitted_ns


_NEVER_RESTORED = IncarnationStart(1, 0, 0)


def is_of_earlier_record(command: CommandRecord) -> bool:
    """Whether a delivery has made the command from a record that an earlier incarnation may have delivered too.

    It then gives the command a not-before time, which is the earliest at which that can have happened.
    """
    return command.not_before_ns > 0 and delivered(command.operation_id) is not None


def incarnation_start(state: OutboxState, incarnation: int, term: int, now_ns: int) -> IncarnationStart:
    """The earliest election or activation of this incarnation on record, or else the current ``term`` and ``now_ns``.

    Returning a point after the true start is safe, because more commands are then treated as possibly executed.
    """
    if incarnation == FIRST_INCARNATION:
        return _NEVER_RESTORED
    events = [(each.election.token, each.time_ns) for each in state.elections]
    events += [(each.activation.token, each.time_ns) for each in state.activations]
    points = [(token.term, time_ns) for token, time_ns in events if token.incarnation == incarnation]
    return IncarnationStart(incarnation, *min(points, default=(term, now_ns)))


def may_have_been_applied(
    state: OutboxState, command: CommandRecord, term: int, start: IncarnationStart = _NEVER_RESTORED
) -> Doubt:
    """Whether an attempt with an unknown outcome may have taken effect, or still can, as seen in ``term``.

    The answer never depends on a node's configuration, because an earlier leader may have had another. An attempt can
    lack a known outcome in five ways:

    - A restore lost it. The earlier incarnation went on after the backup, and may have executed any command that was
      due, or redriven one that had not succeeded. A leader marks these commands in the log before it dispatches,
      cancels or expires any, so those rules need no ``start``.
    - A restore lost the whole command, which a client has then submitted again. A target may refuse such a repeat as it
      refuses a wrong request, so an ending without effect proves nothing until a ledger or an operator confirms it.
    - It went unanswered. The entry that reports this sets ``maybe_applied``.
    - It is the latest attempt, and has no outcome yet.
    - An earlier leader made it at a fenced resource. There a call does not wait for its dispatch entry, so the log may
      not show it at all. The current leader's first attempt replaces this doubt: either the resource's answer rules
      such attempts out, or the leader reports the command as unanswered.
    """
    is_lost = start.inherited(command) or start.may_be_read_back(state, command)
    if (is_lost or _may_have_been_redriven(command, start)) and not is_confirmed(state, command, start):
        return Doubt.RESTORE
    if command.maybe_applied:
        return Doubt.UNANSWERED
    if command.state in TERMINAL:
        return Doubt.LOST_ID if _may_repeat_lost_id(state, command, start) else Doubt.NONE
    if command.state in (CommandState.DISPATCHED, CommandState.IN_DOUBT):
        return Doubt.OPEN
    last_term = command.term if command.token is None else command.token.term
    if last_term == term or (command.waits_for_its_dispatch and not command.lost_attempts):
        return Doubt.NONE
    if state.level < FENCED_TERMS_LEVEL:
        fenced = earlier_levels.is_fenced(state, command) or earlier_levels.was_fenced(state, command)
    else:
        fenced = state.fenced_terms.get(command.resource, 0) >= last_term
    return Doubt.EARLIER_LEADER if fenced and not _is_behind_scheduled(state, command) else Doubt.NONE


def is_confirmed(state: OutboxState, command: CommandRecord, start: IncarnationStart) -> bool:
    """Whether an operator has confirmed that the time before this incarnation gave the command no effect."""
    confirmation = Cause.CONFIRMED, str(start.incarnation)
    return state.level >= CONFIRMATION_LEVEL and any(confirmation in row.causes for row in command.rows)


def _may_repeat_lost_id(state: OutboxState, command: CommandRecord, start: IncarnationStart) -> bool:
    """Whether a client may have submitted the ended command to the lost history too, and nobody has checked that."""
    name = command.operation_id
    if command.state is CommandState.SUCCEEDED or not start.may_have_lost(name, command.submitted_ns):
        return False
    if command.receipt or is_follow_up_id(name) or is_confirmed(state, command, start):
        return False
    if delivered(name) and not command.not_before_ns:
        return False
    for row in (row for row in command.rows if row.time_ns > start.time_ns):
        # A redrive's row has the token of the last attempt. If that is from before the restore, the redrive has needed
        # the word of an operator or the resource.
        is_redrive = Cause.REDRIVEN in row.causes and row.token and row.token.incarnation < start.incarnation
        if is_redrive or Cause.RESOLVED_FAILED in row.causes:
            return False
    return True


def _is_behind_scheduled(state: OutboxState, command: CommandRecord) -> bool:
    """Whether the command's lane has not got past a scheduled command, whose attempts are all on record."""
    backlog = state.backlogs.get(command.resource)
    if not command.lane or command.attempt or backlog is None or not backlog.scheduled:
        return False
    ahead = takewhile(lambda each: each is not command, islice(state.pending[command.resource].values(), LOOKED_AHEAD))
    return any(
        each.lane == command.lane and each.not_before_ns > each.submitted_ns and not each.attempt for each in ahead
    )


def _may_have_been_redriven(command: CommandRecord, start: IncarnationStart) -> bool:
    """Whether the command had ended in an earlier incarnation, which may have redriven it after the backup."""
    if command.state is CommandState.DEAD:
        # Only the mark after a restore leaves a dead letter dead, and only ``lost_endings`` uses the term 0.
        return command.rows[-2].state == CommandState.DEAD or (command.token is not None and not command.token.term)
    if command.token is None or not may_be_revived(command):
        return False
    # A failure that a source has kept is recorded again with the new token, but before the first activation.
    was_kept = command.rows[-1].time_ns <= start.time_ns and command.has_had(Cause.UNRECORDED)
    return was_kept or command.token.incarnation < start.incarnation


def predates_guarantee(state: OutboxState, command: CommandRecord) -> bool:
    """Whether the command may have had an attempt while its resource had a weaker guarantee than now.

    Such an attempt carried no key, or no token. So the resource may have no record of it, and the fence may not stop
    it. Neither a refusal nor a query that finds nothing then rules it out.
    """
    since, rows = state.strengthened.get(command.resource, 0), command.history[1:]
    if not rows or run_index(command) > since:
        return False
    return rows[0].index <= since or len(command.rows) >= HISTORY_ROWS_MAX


def apply_uncertain(state: OutboxState, entry: Entry, uncertain: Uncertain) -> list[CommandRecord]:
    """Mark commands that an earlier incarnation may have executed. The rules for an unanswered attempt then apply."""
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
        finish_change(state, entry, command, after, command.attempt, uncertain.token, UNRECORDED, (Cause.UNRECORDED,))
        changed.append(command)
    return changed
