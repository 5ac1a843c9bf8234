"""Applies cancel, retry, redrive, resolve and discard requests, and expired deadlines.

History notes are replicated state: rewording one would make nodes of different versions diverge.
"""

from __future__ import annotations

from ..core.command_state import CommandState
from ..core.entry import Entry
from .bookkeeping import FENCED, begin_change, finish_change, is_certainly_unapplied, is_current, is_fenced
from .codec import Cancel, Discard, Expiry, Redrive, Resolve, Retry, unknown_entry
from .record import CommandRecord
from .revival import REVIVAL_LEVEL, may_be_revived, revive
from .state import OutboxState
from .transitions import TRANSITIONS, Finding, Trigger

_COMMITTED = CommandState.COMMITTED
_IN_DOUBT = CommandState.IN_DOUBT
_DEAD = CommandState.DEAD
_FINDINGS = frozenset(int(finding) for finding in Finding)


def apply_cancel(state: OutboxState, entry: Entry, cancel: Cancel) -> list[CommandRecord]:
    command = state.commands.get(cancel.operation_id)
    if command is None or not is_current(state, entry, command.resource, cancel.token):
        return []
    trigger = _way_to_cancel(state, entry, command, cancel)
    after = TRANSITIONS[trigger].get(command.state)
    if after is None or (trigger is Trigger.CANCEL_LATER and command.cancel_ns):
        return []  # The command is finished or in doubt, or its cancellation was already requested.
    begin_change(state, command)
    command.next_try_ns = command.next_try_ns if trigger is Trigger.CANCEL_LATER else 0
    command.cancel_ns = entry.time_ns
    note = cancel.note or "cancelled"
    if trigger is Trigger.CANCEL_LATER:
        note = f"asked to be cancelled: {cancel.note}".rstrip(": ")
    elif trigger is Trigger.CANCEL_UNSURE:
        note = f"asked to be cancelled, and an attempt may have been applied: {cancel.note}".rstrip(": ")
    if trigger is not Trigger.CANCEL_LATER:
        command.error = note
    finish_change(state, entry, command, after, command.attempt, command.token, note)
    return [command]


def _way_to_cancel(state: OutboxState, entry: Entry, command: CommandRecord, cancel: Cancel) -> Trigger:
    """Choose the transition for a cancel. It is immediate only if no attempt has taken effect or still can.

    A leader's own dispatches precede its cancel in the log. An earlier leader's may be missing, but only at a fenced
    resource, where effects do not wait for their dispatch entry. An attempt after the current claim either settles
    that, or sets ``maybe_applied`` (through ``AttemptVerdict.NO_RESPONSE``).
    """
    if command.state is CommandState.DISPATCHED:
        return Trigger.CANCEL_LATER
    token = command.token
    own = command.term == entry.term or (token is not None and token.term == entry.term)
    fenced = is_fenced(state, command.resource)
    heard_of_all = is_certainly_unapplied(state, entry, command)
    on_record = own or waits_for_its_dispatch(command) or not was_fenced(state, command)
    if heard_of_all and on_record:
        return Trigger.CANCEL
    if not fenced:
        return Trigger.CANCEL_UNSURE
    # ``cancel.absent`` means that a query after the claim found the command unapplied. That rules out the attempts of
    # earlier leaders, which the fence now rejects. An attempt of this leader could still arrive.
    return Trigger.CANCEL if cancel.absent and (token is None or token < cancel.token) else Trigger.CANCEL_LATER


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
    if command is None or command.state not in TRANSITIONS[Trigger.REDRIVE]:
        return []
    if command.state is _DEAD:
        del state.dead[command.resource][command.index]
    elif state.level >= REVIVAL_LEVEL and may_be_revived(command):
        revive(state, command)
    else:
        return []
    begin_change(state, command)
    command.lane_position = entry.index
    command.failures = command.lost_attempts = 0
    command.deadline_ns = command.cancel_ns = command.finished_ns = 0
    command.maybe_applied = False
    command.error = ""
    state.pending[command.resource][command.index] = command
    note = f"redriven: {redrive.note}".rstrip(": ")
    finish_change(state, entry, command, _COMMITTED, command.attempt, command.token, note)
    return [command]


def apply_discard(state: OutboxState, entry: Entry, discard: Discard) -> list[CommandRecord]:
    command = state.commands.get(discard.operation_id)
    if command is None or command.state not in TRANSITIONS[Trigger.DISCARD]:
        return []
    begin_change(state, command)
    note = f"discarded: {discard.note}".rstrip(": ")
    command.error = f"{command.error} ({note})" if command.error else note
    after = TRANSITIONS[Trigger.DISCARD][command.state]
    finish_change(state, entry, command, after, command.attempt, command.token, note)
    return [command]


def apply_resolve(state: OutboxState, entry: Entry, resolve: Resolve) -> list[CommandRecord]:
    if resolve.finding not in _FINDINGS:
        raise unknown_entry(f"resolution at index {entry.index} with finding {resolve.finding}")
    command = state.commands.get(resolve.operation_id)
    mistaken = command is not None and command.state is _DEAD and resolve.finding == Finding.DONE
    if command is None or (command.state is not _IN_DOUBT and not mistaken):
        return []
    if resolve.token is not None and not (
        is_current(state, entry, command.resource, resolve.token) and resolve.attempt == command.attempt
    ):
        return []  # The query's answer is stale: it is from an earlier term, or about an earlier attempt.
    finding = Finding(resolve.finding)
    who = "resolved as" if resolve.token is None else "its resource says"
    word = "done" if finding is Finding.DONE else "failed" if resolve.token is None else "not applied"
    note = f"{who} {word}: {resolve.note}".rstrip(": ")
    begin_change(state, command)
    command.maybe_applied = False
    trigger = {Finding.DONE: Trigger.SUCCESS, Finding.NOT_DONE: Trigger.GIVE_UP}.get(finding, Trigger.ABSENT)
    if trigger is Trigger.ABSENT and command.cancel_ns:
        trigger = Trigger.DROP
    elif trigger is Trigger.ABSENT and 0 < command.deadline_ns <= entry.time_ns:
        trigger, note = Trigger.GIVE_UP, f"its deadline passed while it was in doubt; {note}"
    if trigger is Trigger.SUCCESS:
        command.result, command.error = resolve.result, ""
    elif trigger is Trigger.ABSENT:
        command.next_try_ns = entry.time_ns
    else:
        command.error = note
    after = TRANSITIONS[trigger][command.state]
    finish_change(state, entry, command, after, command.attempt, command.token, note)
    return [command]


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
        if not is_certainly_unapplied(state, entry, command):
            after = _IN_DOUBT  # An attempt may have been applied, and no further attempt will find out.
        begin_change(state, command)
        command.next_try_ns = 0
        command.error = f"its deadline passed before attempt {command.attempt + 1}"
        finish_change(state, entry, command, after, command.attempt, command.token, command.error)
        changed.append(command)
    return changed


def was_fenced(state: OutboxState, command: CommandRecord) -> bool:
    """Whether the command's resource was ``fenced`` in some term in which a leader could have executed the command.

    A resource's guarantee can change over time. Below feature level 3 only the most recent activations are consulted,
    so the result can wrongly be False.
    """
    if state.level >= 3:
        return state.fenced_terms.get(command.resource, 0) >= command.term
    made = (record.activation for record in state.activations)
    return any(each.resource == command.resource and each.guarantee == FENCED for each in made)


def waits_for_its_dispatch(command: CommandRecord) -> bool:
    """Whether the command is executed only after its dispatch entry has committed, even at a fenced resource."""
    return command.deadline_ns > 0 or command.not_before_ns > 0
