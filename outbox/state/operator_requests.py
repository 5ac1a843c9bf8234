"""Applies cancel, retry, redrive, resolve and discard requests, and expired deadlines.

History notes are replicated state: rewording one would make nodes of different versions diverge.
"""

from collections.abc import Callable
from typing import Any

from ...base.levels import AMENDMENT_LEVEL, DOUBT_LEVEL, LATE_CANCEL_LEVEL, REVIVAL_LEVEL, VERDICTS_LEVEL
from ...raft.core.entry import Entry
from . import earlier_levels, phrases
from .bookkeeping import begin_change, finish_change, is_current
from .causes import Cause, Causes, extended
from .codec import CANCEL, DISCARD, RESOLVE, Cancel, Discard, Expiry, Many, Redrive, Resolve, Retry, unknown_entry
from .command_state import CommandState
from .confirmations import apply_confirmation
from .corrections import correct_result
from .follow_ups import overtaken_by
from .loss_table import LossStatus, Lost
from .on_end import is_timer
from .receipt import was_invalid
from .record import TERMINAL, CommandRecord
from .revival import amend, dismiss, may_be_revived, revive
from .state import OutboxState
from .transitions import TRANSITIONS, Ruling, Trigger
from .uncertainty import may_have_been_applied
from .untouched import cancel_untouched

_COMMITTED = CommandState.COMMITTED
_IN_DOUBT = CommandState.IN_DOUBT
_DEAD = CommandState.DEAD
_FINDINGS = frozenset(int(finding) for finding in Ruling)


def apply_cancel(state: OutboxState, entry: Entry, cancel: Cancel, *, marks_id: bool = True) -> list[CommandRecord]:
    """With ``marks_id``, even a command that cannot run again records the request.

    Later work under its id is then refused, which would otherwise be dropped as a repeat.
    """
    command = state.commands.get(cancel.operation_id)
    if command is None or not is_current(state, entry, command.resource, cancel.token):
        return []
    marks_id = marks_id and not command.cancel_ns and state.level >= LATE_CANCEL_LEVEL
    if command.state in TERMINAL and (marks_id or would_keep_cancel(state, command)):
        amend(state, entry, command, cancel_ns=entry.time_ns)
        return []
    if command.state is _IN_DOUBT and not (cancel.also_in_doubt or would_keep_cancel(state, command)):
        return []
    trigger = _cancel_trigger(state, entry, command, cancel)
    if trigger is not Trigger.CANCEL and _is_timer_of_sender(state, command, cancel):
        return []  # It is on its way. Stopping it would put it in doubt if its attempt went unanswered.
    after = TRANSITIONS[trigger].get(command.state)
    if after is None or (trigger is Trigger.CANCEL_LATER and command.cancel_ns):
        return []  # The command is finished, or its cancellation was already requested.
    begin_change(state, command)
    command.next_try_ns = command.next_try_ns if trigger is Trigger.CANCEL_LATER else 0
    command.cancel_ns = entry.time_ns
    note, causes = cancel.note or "cancelled", cancel.causes
    if trigger is not Trigger.CANCEL:
        doubt = ", and an attempt may have been applied" if trigger is Trigger.CANCEL_UNSURE else ""
        note = f"{phrases.CANCEL_ASKED}{doubt}: {cancel.note}".rstrip(": ")
        causes = extended(causes, Cause.CANCEL_ASKED)
    if trigger is not Trigger.CANCEL_LATER:
        command.error = note
    if trigger is Trigger.CANCEL and state.level >= DOUBT_LEVEL:
        command.maybe_applied = False  # The leader's query has ruled out the unanswered attempts.
    finish_change(state, entry, command, after, command.attempt, command.token, note, causes)
    return [command]


def _is_timer_of_sender(state: OutboxState, command: CommandRecord, cancel: Cancel) -> bool:
    """Whether the machine cancels a timer of its own."""
    is_its_timer = is_timer(command.resource, command.effect) and state.level >= VERDICTS_LEVEL
    return is_its_timer and Cause.BY_MACHINE in phrases.stated_or_in(cancel.causes, cancel.note)


def would_keep_cancel(state: OutboxState, command: CommandRecord) -> bool:
    """Whether the command is at rest but could run again, so that it would record a request to cancel it."""
    awaits_redo = state.losses.status(Lost.EFFECT, command.operation_id) is LossStatus.OPEN
    could_run = command.state in (_IN_DOUBT, _DEAD) or may_be_revived(command) or awaits_redo
    return could_run and not command.cancel_ns and state.level >= AMENDMENT_LEVEL


def _cancel_trigger(state: OutboxState, entry: Entry, command: CommandRecord, cancel: Cancel) -> Trigger:
    """Choose the transition for a cancel. None of them leaves the command waiting for another attempt."""
    if state.level < DOUBT_LEVEL:
        return earlier_levels.cancel_trigger(state, entry, command, cancel)
    if command.state is _IN_DOUBT:
        return Trigger.CANCEL_LATER
    if command.state is CommandState.DISPATCHED:
        # Nobody will report on an earlier leader's attempt, and this leader may lack the resource to take it over.
        return Trigger.CANCEL_LATER if command.token == cancel.token else Trigger.CANCEL_UNSURE
    if cancel.absent or not may_have_been_applied(state, command, entry.term):
        return Trigger.CANCEL
    return Trigger.CANCEL_UNSURE


def apply_retry(state: OutboxState, entry: Entry, retry: Retry) -> list[CommandRecord]:
    """End a command's backoff by making its next attempt due now. That attempt must still pass the usual checks."""
    command = state.commands.get(retry.operation_id)
    if command is None or command.state not in TRANSITIONS[Trigger.SKIP_BACKOFF]:
        return []
    if command.attempt != retry.attempt or command.next_try_ns <= entry.time_ns:
        return []  # The backoff that the operator wanted to skip has already ended.
    begin_change(state, command)
    command.next_try_ns = entry.time_ns
    note = f"backoff skipped: {retry.note}".rstrip(": ")
    finish_change(state, entry, command, command.state, command.attempt, command.token, note)
    return [command]


def apply_redrive(state: OutboxState, entry: Entry, redrive: Redrive) -> list[CommandRecord]:
    command = state.commands.get(redrive.operation_id)
    if command is None or command.state not in TRANSITIONS[Trigger.REDRIVE] or overtaken_by(state, command):
        return []
    if (redrive.unless_cancelled and command.cancel_ns) or was_invalid(command.receipt):
        return []
    in_place = redrive.in_place and command.state is _DEAD
    if command.state is _DEAD:
        del state.dead[command.resource][command.index]
    elif state.level >= REVIVAL_LEVEL and may_be_revived(command, state.level):
        revive(state, command)
    else:
        return []
    begin_change(state, command)
    note = f"{phrases.REDRIVEN}: {redrive.note}".rstrip(": ")
    run_again(state, entry, command, note, extended(redrive.causes, Cause.REDRIVEN), in_place=in_place)
    return [command]


def run_again(
    state: OutboxState,
    entry: Entry,
    command: CommandRecord,
    note: str,
    causes: Causes | None = (),
    *,
    in_place: bool = False,
) -> None:
    """Finish the change that puts an ended command at the end of its lane, or back at its old position."""
    if in_place:
        state.put_back.append(command)
    else:
        command.lane_position = entry.index
    command.failures = command.lost_attempts = 0
    command.deadline_ns = command.cancel_ns = command.finished_ns = 0
    command.maybe_applied = False
    command.error = ""
    state.pending[command.resource][command.index] = command
    finish_change(state, entry, command, _COMMITTED, command.attempt, command.token, note, causes)


def apply_discard(state: OutboxState, entry: Entry, discard: Discard) -> list[CommandRecord]:
    command = state.commands.get(discard.operation_id)
    note = f"discarded: {discard.note}".rstrip(": ")
    if command is not None and state.is_failed_follow_up(command):
        dismiss(state, entry, command, note)
    if command is None or command.state not in TRANSITIONS[Trigger.DISCARD]:
        return []
    begin_change(state, command)
    command.error = f"{command.error} ({note})" if command.error else note
    after = TRANSITIONS[Trigger.DISCARD][command.state]
    finish_change(state, entry, command, after, command.attempt, command.token, note)
    return [command]


def may_be_discarded(state: OutboxState, command: CommandRecord) -> bool:
    return command.state is _DEAD or state.is_failed_follow_up(command)


def apply_resolve(state: OutboxState, entry: Entry, resolve: Resolve) -> list[CommandRecord]:
    if resolve.finding not in _FINDINGS:
        raise unknown_entry(f"resolution at index {entry.index} with finding {resolve.finding}")
    command = state.commands.get(resolve.operation_id)
    if command is not None and resolve.finding == Ruling.CONFIRMED:
        apply_confirmation(state, entry, command, resolve)
        return []
    if command is not None and resolve.token is None and resolve.finding == Ruling.DONE and resolve.result:
        correct_result(state, entry, command, resolve)
    mistaken = command is not None and command.state is _DEAD and resolve.finding == Ruling.DONE
    if command is None or (command.state is not _IN_DOUBT and not mistaken):
        return []
    if resolve.token is not None and not (
        is_current(state, entry, command.resource, resolve.token) and resolve.attempt == command.attempt
    ):
        return []  # The query's answer is stale: it is from an earlier term, or about an earlier attempt.
    finding = Ruling(resolve.finding)
    who = phrases.RESOLVED if resolve.token is None else "its resource says"
    word = "done" if finding is Ruling.DONE else "failed" if resolve.token is None else "not applied"
    note = f"{who} {word}: {resolve.note}".rstrip(": ")
    causes = resolve.causes
    if resolve.token is None:
        causes = extended(causes, Cause.RESOLVED_DONE if finding is Ruling.DONE else Cause.RESOLVED_FAILED)
    begin_change(state, command)
    command.maybe_applied = False
    trigger = {Ruling.DONE: Trigger.SUCCESS, Ruling.NOT_DONE: Trigger.GIVE_UP}.get(finding, Trigger.ABSENT)
    if trigger is Trigger.ABSENT and command.cancel_ns:
        trigger = Trigger.DROP
    elif trigger is Trigger.ABSENT and 0 < command.deadline_ns <= entry.time_ns:
        trigger, note = Trigger.GIVE_UP, f"{phrases.EXPIRED} while it was in doubt; {note}"
        causes = extended(causes, Cause.EXPIRED)
    if trigger is Trigger.SUCCESS:
        command.result, command.error = resolve.result, ""
    elif trigger is Trigger.ABSENT:
        command.next_try_ns = entry.time_ns
    else:
        command.error = note
    after = TRANSITIONS[trigger][command.state]
    finish_change(state, entry, command, after, command.attempt, command.token, note, causes)
    return [command]


_SINGLE_RULES: dict[int, Callable[[OutboxState, Entry, Any], list[CommandRecord]]] = {
    CANCEL: apply_cancel,
    RESOLVE: apply_resolve,
    DISCARD: apply_discard,
}


def apply_many(state: OutboxState, entry: Entry, many: Many) -> list[CommandRecord]:
    request, rule = many.request, _SINGLE_RULES[many.entry_type]
    if isinstance(request, Cancel) and (changed := cancel_untouched(state, entry, request, many.ids)):
        return changed
    return [command for each in many.ids for command in rule(state, entry, request._replace(operation_id=each))]


def apply_expiry(state: OutboxState, entry: Entry, expiry: Expiry) -> list[CommandRecord]:
    pending = state.pending.get(expiry.resource)
    if not pending or not is_current(state, entry, expiry.resource, expiry.token):
        return []
    changed = []
    transitions = TRANSITIONS[Trigger.EXPIRE]
    for index in expiry.indexes:
        command = pending.get(index)
        if command is None or not 0 < command.deadline_ns <= entry.time_ns:
            continue
        after = transitions.get(command.state)
        if after is None:
            continue
        if _is_uncertain(state, entry, command):
            after = _IN_DOUBT  # An attempt may have been applied, and no further attempt will find out.
        begin_change(state, command)
        command.next_try_ns = 0
        command.error = f"{phrases.EXPIRED} before attempt {command.attempt + 1}"
        finish_change(state, entry, command, after, command.attempt, command.token, command.error, (Cause.EXPIRED,))
        changed.append(command)
    return changed


def _is_uncertain(state: OutboxState, entry: Entry, command: CommandRecord) -> bool:
    if state.level < DOUBT_LEVEL:
        return earlier_levels.is_uncertain(state, entry, command)
    return bool(may_have_been_applied(state, command, entry.term))
