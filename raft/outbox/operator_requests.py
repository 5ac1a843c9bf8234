"""Applies cancel, retry, redrive, resolve and discard requests, and expired deadlines.

History notes are replicated state: rewording one would make nodes of different versions diverge.
"""

from __future__ import annotations

from ..core.entry import Entry
from .bookkeeping import FENCED, begin_change, finish_change, is_certainly_unapplied, is_current, is_fenced
from .codec import Cancel, Discard, Expiry, Redrive, Resolve, Retry, unknown_entry
from .operation import Operation, OperationState
from .revival import REVIVAL_LEVEL, may_be_revived, revive
from .state import OutboxState
from .transitions import TRANSITIONS, Finding, Trigger

_COMMITTED = OperationState.COMMITTED
_IN_DOUBT = OperationState.IN_DOUBT
_DEAD = OperationState.DEAD
_FINDINGS = frozenset(int(finding) for finding in Finding)


def apply_cancel(state: OutboxState, entry: Entry, cancel: Cancel) -> list[Operation]:
    operation = state.operations.get(cancel.operation_id)
    if operation is None or not is_current(state, entry, operation.resource, cancel.token):
        return []
    trigger = _way_to_cancel(state, entry, operation, cancel)
    after = TRANSITIONS[trigger].get(operation.state)
    if after is None or (trigger is Trigger.CANCEL_LATER and operation.cancel_ns):
        return []  # Finished, in doubt, or already requested.
    begin_change(state, operation)
    operation.next_try_ns = operation.next_try_ns if trigger is Trigger.CANCEL_LATER else 0
    operation.cancel_ns = entry.time_ns
    note = cancel.note or "cancelled"
    if trigger is Trigger.CANCEL_LATER:
        note = f"asked to be cancelled: {cancel.note}".rstrip(": ")
    elif trigger is Trigger.CANCEL_UNSURE:
        note = f"asked to be cancelled, and an attempt may have been applied: {cancel.note}".rstrip(": ")
    if trigger is not Trigger.CANCEL_LATER:
        operation.error = note
    finish_change(state, entry, operation, after, operation.attempt, operation.token, note)
    return [operation]


def _way_to_cancel(state: OutboxState, entry: Entry, operation: Operation, cancel: Cancel) -> Trigger:
    """Cancel at once only if no unrecorded attempt can have taken effect or still can.

    A leader's own dispatches precede its cancel in the log. An earlier leader's may be missing, but only at a fenced
    resource, where effects do not wait for their dispatch entry. An attempt after the current claim settles that, or
    else marks the operation unsure (``Verdict.UNHEARD``).
    """
    if operation.state is OperationState.DISPATCHED:
        return Trigger.CANCEL_LATER
    token = operation.token
    own = operation.term == entry.term or (token is not None and token.term == entry.term)
    fenced = is_fenced(state, operation.resource)
    heard_of_all = is_certainly_unapplied(state, entry, operation)
    on_record = own or waits_for_its_dispatch(operation) or not was_fenced(state, operation)
    if heard_of_all and on_record:
        return Trigger.CANCEL
    if not fenced:
        return Trigger.CANCEL_UNSURE
    # The query came after the claim, so no earlier leader's attempt can follow it. This leader's own still can.
    return Trigger.CANCEL if cancel.absent and (token is None or token < cancel.token) else Trigger.CANCEL_LATER


def apply_retry(state: OutboxState, entry: Entry, retry: Retry) -> list[Operation]:
    """Only the time changes. The next attempt is subject to the same checks as if it had waited."""
    operation = state.operations.get(retry.operation_id)
    if operation is None or operation.state not in TRANSITIONS[Trigger.SKIP_BACKOFF]:
        return []
    if operation.attempt != retry.attempt or operation.next_try_ns <= entry.time_ns:
        return []  # The backoff that the operator saw is over.
    begin_change(state, operation)
    operation.next_try_ns = entry.time_ns
    note = f"backoff skipped: {retry.note}".rstrip(": ")
    finish_change(state, entry, operation, operation.state, operation.attempt, operation.token, note)
    return [operation]


def apply_redrive(state: OutboxState, entry: Entry, redrive: Redrive) -> list[Operation]:
    operation = state.operations.get(redrive.operation_id)
    if operation is None or operation.state not in TRANSITIONS[Trigger.REDRIVE]:
        return []
    if operation.state is _DEAD:
        del state.dead[operation.resource][operation.index]
    elif state.level >= REVIVAL_LEVEL and may_be_revived(operation):
        revive(state, operation)
    else:
        return []
    begin_change(state, operation)
    operation.place = entry.index
    operation.failures = operation.lost = 0
    operation.deadline_ns = operation.cancel_ns = operation.finished_ns = 0
    operation.unsure = False
    operation.error = ""
    state.pending[operation.resource][operation.index] = operation
    note = f"redriven: {redrive.note}".rstrip(": ")
    finish_change(state, entry, operation, _COMMITTED, operation.attempt, operation.token, note)
    return [operation]


def apply_discard(state: OutboxState, entry: Entry, discard: Discard) -> list[Operation]:
    operation = state.operations.get(discard.operation_id)
    if operation is None or operation.state not in TRANSITIONS[Trigger.DISCARD]:
        return []
    begin_change(state, operation)
    note = f"discarded: {discard.note}".rstrip(": ")
    operation.error = f"{operation.error} ({note})" if operation.error else note
    after = TRANSITIONS[Trigger.DISCARD][operation.state]
    finish_change(state, entry, operation, after, operation.attempt, operation.token, note)
    return [operation]


def apply_resolve(state: OutboxState, entry: Entry, resolve: Resolve) -> list[Operation]:
    if resolve.finding not in _FINDINGS:
        raise unknown_entry(f"resolution at index {entry.index} with finding {resolve.finding}")
    operation = state.operations.get(resolve.operation_id)
    mistaken = operation is not None and operation.state is _DEAD and resolve.finding == Finding.DONE
    if operation is None or (operation.state is not _IN_DOUBT and not mistaken):
        return []
    if resolve.token is not None and not (
        is_current(state, entry, operation.resource, resolve.token) and resolve.attempt == operation.attempt
    ):
        return []  # A stale answer: from an earlier term, or about an earlier attempt.
    finding = Finding(resolve.finding)
    who = "resolved as" if resolve.token is None else "its resource says"
    word = "done" if finding is Finding.DONE else "failed" if resolve.token is None else "not applied"
    note = f"{who} {word}: {resolve.note}".rstrip(": ")
    begin_change(state, operation)
    operation.unsure = False
    trigger = {Finding.DONE: Trigger.SUCCESS, Finding.NOT_DONE: Trigger.GIVE_UP}.get(finding, Trigger.ABSENT)
    if trigger is Trigger.ABSENT and operation.cancel_ns:
        trigger = Trigger.DROP
    elif trigger is Trigger.ABSENT and 0 < operation.deadline_ns <= entry.time_ns:
        trigger, note = Trigger.GIVE_UP, f"its deadline passed while it was in doubt; {note}"
    if trigger is Trigger.SUCCESS:
        operation.result, operation.error = resolve.result, ""
    elif trigger is Trigger.ABSENT:
        operation.next_try_ns = entry.time_ns
    else:
        operation.error = note
    after = TRANSITIONS[trigger][operation.state]
    finish_change(state, entry, operation, after, operation.attempt, operation.token, note)
    return [operation]


def apply_expiry(state: OutboxState, entry: Entry, expiry: Expiry) -> list[Operation]:
    pending = state.pending.get(expiry.resource)
    if not pending or not is_current(state, entry, expiry.resource, expiry.token):
        return []
    changed = []
    arrows = TRANSITIONS[Trigger.EXPIRE]
    for index in expiry.indexes:
        operation = pending.get(index)
        if operation is None or not 0 < operation.deadline_ns <= entry.time_ns:
            continue
        after = arrows.get(operation.state)
        if after is None:
            continue
        if not is_certainly_unapplied(state, entry, operation):
            after = _IN_DOUBT  # An attempt may have been applied, and none will follow.
        begin_change(state, operation)
        operation.next_try_ns = 0
        operation.error = f"its deadline passed before attempt {operation.attempt + 1}"
        finish_change(state, entry, operation, after, operation.attempt, operation.token, operation.error)
        changed.append(operation)
    return changed


def was_fenced(state: OutboxState, operation: Operation) -> bool:
    """Whether a leader may have executed the operation as fenced. The guarantee of a resource can change over time.

    Below feature level 3 only the most recent activations are consulted, so the answer can wrongly be no.
    """
    if state.level >= 3:
        return state.fenced_terms.get(operation.resource, 0) >= operation.term
    made = (record.activation for record in state.activations)
    return any(each.resource == operation.resource and each.guarantee == FENCED for each in made)


def waits_for_its_dispatch(operation: Operation) -> bool:
    """Whether its attempts wait for their dispatch entry to commit, even at a fenced resource."""
    return operation.deadline_ns > 0 or operation.not_before_ns > 0
