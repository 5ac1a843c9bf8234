"""Applies the entries of a command's normal life: submission, dispatch, outcome, and takeover by a new leader."""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec import DecodeError

from ..core.entry import Entry, new_tuple
from ..core.token import FencingToken
from .bookkeeping import (
    FENCED,
    begin_change,
    expand,
    finish_change,
    is_certainly_unapplied,
    is_current,
    is_fenced,
    remember,
    trim_history,
)
from .codec import (
    SUBMIT_HEAD,
    UNTIMED_DECODER,
    Activation,
    Command,
    Dispatch,
    Election,
    Outcome,
    OutcomeRow,
    digest,
    unknown_entry,
)
from .operation import HistoryRow, Operation, OperationState, attach_metadata
from .operation_id import id_bound
from .retention import is_expired
from .state import ActivationRecord, ElectionRecord, OutboxState
from .state_digest import arrow_check, counters_term, course_term, record_term, row_term, submission_term, sum_of
from .tables import ID_PARTS, INDEX_BITS
from .transitions import TAKE_OVER_BY_GUARANTEE, TRANSITIONS, Trigger, Verdict

_COMMITTED = OperationState.COMMITTED
_DISPATCHED = OperationState.DISPATCHED
_SUCCEEDED = OperationState.SUCCEEDED
_DEAD = OperationState.DEAD
_OPEN = frozenset({OperationState.COMMITTED, OperationState.RETRY_WAIT})
_ON_DISPATCH = TRANSITIONS[Trigger.DISPATCH]
_TRIGGERS = {
    int(Verdict.FAILED): Trigger.FAILURE,
    int(Verdict.DEAD): Trigger.DEATH,
    int(Verdict.RETRY): Trigger.RETRY,
    int(Verdict.NOT_ATTEMPTED): Trigger.RELEASE,
    int(Verdict.IN_DOUBT): Trigger.DOUBT,
    int(Verdict.UNANSWERED): Trigger.RETRY,
    int(Verdict.UNHEARD): Trigger.RELEASE,
}
_UNSURE = frozenset({int(Verdict.UNANSWERED), int(Verdict.UNHEARD)})
_FAILURES = frozenset({Trigger.RETRY, Trigger.FAILURE, Trigger.DEATH})
_VERDICTS = frozenset(int(verdict) for verdict in Verdict)
_NO_ROWS: list[HistoryRow] = []


class SubmitResult(NamedTuple):
    """The result of applying a submission."""

    operation: Operation
    """The new or existing operation with that id."""
    replayed: bool
    """The same command was submitted before."""
    reused: bool
    """Refused: the id belongs to a different command."""


class Expired(NamedTuple):
    """A submission refused because its id may have been used and forgotten."""

    operation_id: str


def apply_command(state: OutboxState, entry: Entry, command: Command) -> SubmitResult | Expired:
    operation_id, resource, effect, lane, payload, not_before_ns, deadline_ns = command
    known = state.operations.get(operation_id)
    if known is not None:
        # Deduplicate on apply: two leaders may have accepted the same id, and all replicas must agree.
        reused = not known.is_command(command)
        return SubmitResult(known, not reused, reused)
    if state.forgotten_ids_ns and is_expired(state, operation_id):
        return Expired(operation_id)
    index, time_ns = entry.index, entry.time_ns
    operation = Operation(
        operation_id,
        resource,
        effect,
        lane,
        payload,
        digest(command),
        index,
        entry.term,
        time_ns,
        rows=[new_tuple(HistoryRow, (index, time_ns, _COMMITTED, 0, None, ""))],
        place=index,
        not_before_ns=not_before_ns,
        deadline_ns=deadline_ns,
    )
    operation = attach_metadata(operation, command.metadata)
    state.terms = sum_of(state.terms + submission_term(operation) + course_term(operation))
    state.place_operation(operation)
    result: SubmitResult = new_tuple(SubmitResult, (operation, False, False))
    return result


def apply_new_commands(state: OutboxState, entries: list[Entry], results: list[Any], due_ns: int) -> None:
    """Apply the entries from ``len(results)`` on, as compact operations, while they submit new ids without extras.

    Commands with times or metadata are left to :func:`apply_command`.

    Stops after an entry of time ``due_ns`` or later. This is the hot path: ``place_operation`` is inlined.
    """
    decode, archived = UNTIMED_DECODER.decode, state.archive.may_hold
    by_id, by_index, mask = state.by_id.parts, state.by_index.parts, ID_PARTS - 1
    old_ids = id_bound(state.forgotten_ids_ns) if state.forgotten_ids_ns else ""
    current, part_end = None, 0
    for position in range(len(results), len(entries)):
        index, term, _, time_ns, data = entries[position]
        if data[:2] != SUBMIT_HEAD:
            return
        try:
            operation_id, resource, effect, lane, payload = decode(data[2:])
        except DecodeError:
            return
        ids = by_id[hash(operation_id) & mask]
        if operation_id in ids or (archived(operation_id) and state.archive.get(operation_id)):
            return
        if operation_id <= old_ids and is_expired(state, operation_id):
            return
        if resource != current:
            current, counts, pending = resource, state.counts_of(resource), state.pending[resource]
            backlog = state.backlogs[resource]
        if index >= part_end:
            part, part_end = by_index.setdefault(index >> INDEX_BITS, {}), ((index >> INDEX_BITS) + 1) << INDEX_BITS
        # Positional up to ``place``, because keywords are slower.
        ids[operation_id] = part[index] = pending[index] = operation = Operation(
            operation_id, resource, effect, lane, payload, b"", index, term, time_ns,
            _COMMITTED, 0, 0, 0, None, b"", "", 0, 0, _NO_ROWS, index,
        )  # fmt: skip
        counts[_COMMITTED] += 1
        backlog.payload_bytes += len(payload)
        results.append(new_tuple(SubmitResult, (operation, False, False)))
        if time_ns >= due_ns:
            return


def apply_dispatch(state: OutboxState, entry: Entry, dispatch: Dispatch) -> list[Operation]:
    resource, token, rows = dispatch
    pending = state.pending.get(resource)
    if not pending or not is_current(state, entry, resource, token):
        return []
    counts, captures, attempted = state.counts[resource], state.captures, state.backlogs[resource].attempted
    index, time_ns = entry.index, entry.time_ns
    arrow, terms = arrow_check(index, time_ns, _DISPATCHED, token), state.terms
    shared = [new_tuple(HistoryRow, (index, time_ns, _DISPATCHED, 1, token, ""))]
    changed, expanded = [], []
    for operation_index, attempt in rows:
        operation = pending.get(operation_index)
        if operation is None or operation.attempt + 1 != attempt or operation.state not in _ON_DISPATCH:
            continue
        if operation.not_before_ns > time_ns or 0 < operation.deadline_ns <= time_ns:
            continue
        if captures.active:
            captures.keep(operation)
        counts[operation.state] -= 1
        operation.state = _DISPATCHED
        operation.attempt = attempt
        operation.token = token
        attempted[operation_index] = operation
        changed.append(operation)
        if not operation.stored_digest:
            operation.rows = shared
            continue
        if operation.next_try_ns:
            terms -= counters_term(operation)
            operation.next_try_ns = 0
            terms += counters_term(operation)
        operation.rows.append(new_tuple(HistoryRow, (index, time_ns, _DISPATCHED, attempt, token, "")))
        terms += row_term(arrow, operation_index, attempt, "")
        expanded.append(operation)
    state.terms = sum_of(terms)
    counts[_DISPATCHED] += len(changed)
    trim_history(state, expanded)
    return changed


def apply_outcome(state: OutboxState, entry: Entry, outcome: Outcome) -> list[Operation]:
    resource, token, rows = outcome
    if not _VERDICTS.issuperset([row[2] for row in rows]):
        verdict = next(row[2] for row in rows if row[2] not in _VERDICTS)
        raise unknown_entry(f"outcome at index {entry.index} with verdict {verdict}")
    pending, dead = state.pending.get(resource), state.dead.get(resource)
    if not pending and not dead:
        return []
    assert pending is not None
    assert dead is not None
    counts, captures, backlog = state.counts[resource], state.captures, state.backlogs[resource]
    current = is_current(state, entry, resource, token)
    index, time_ns = entry.index, entry.time_ns
    arrow = arrow_check(index, time_ns, _SUCCEEDED, token)
    terms = 0  # Successes only; _fail() adds its own.
    success = new_tuple(HistoryRow, (index, time_ns, _SUCCEEDED, 1, token, ""))
    dispatched = shared = _NO_ROWS
    changed, expanded, compact = [], [], []
    for row in rows:
        operation_index, attempt, verdict, result, _, _ = row
        operation = pending.get(operation_index) or dead.get(operation_index)
        if operation is None:  # Unknown here, or final: the first success has won.
            continue
        if captures.active:
            captures.keep(operation)
        if verdict:
            if current and _fail(state, entry, token, operation, OutcomeRow(*row)):
                changed.append(operation)
            continue
        changed.append(operation)
        operation.result = result
        if not operation.stored_digest and attempt == 1 and operation.token == token:
            if operation.rows is not dispatched:
                dispatched, shared = operation.rows, [*operation.rows, success]
            del pending[operation_index], backlog.attempted[operation_index]
            backlog.payload_bytes -= len(operation.payload)  # A compact operation is never scheduled.
            operation.state = _SUCCEEDED
            operation.finished_ns = time_ns
            operation.rows = shared
            compact.append(operation)
            continue
        # A success counts whatever its attempt or leader: the effect has happened.
        expand(state, operation)
        counts[operation.state] -= 1
        if operation.state is _DEAD:
            del dead[operation_index]
        else:
            del pending[operation_index]
            backlog.count(operation, -1)
        operation.state = _SUCCEEDED
        backlog.track(operation)
        operation.error = ""
        if operation.next_try_ns:
            terms -= counters_term(operation)
            operation.next_try_ns = 0
            terms += counters_term(operation)
        operation.finished_ns = time_ns
        note = "" if attempt == operation.attempt else f"outcome of attempt {attempt}"
        if attempt > operation.attempt:
            operation.attempt = attempt
        if operation.token is None or token > operation.token:
            operation.token = token
        counts[_SUCCEEDED] += 1
        operation.rows.append(new_tuple(HistoryRow, (index, time_ns, _SUCCEEDED, attempt, token, note)))
        terms += row_term(arrow, operation_index, attempt, note, result)
        state.ended.append(operation)
        expanded.append(operation)
    state.ended += compact
    counts[_DISPATCHED] -= len(compact)
    counts[_SUCCEEDED] += len(compact)
    state.terms = sum_of(state.terms + terms)
    trim_history(state, expanded)
    return changed


def _fail(state: OutboxState, entry: Entry, token: FencingToken, operation: Operation, row: OutcomeRow) -> bool:
    """Apply a failure. It counts only if it names the current attempt and token."""
    trigger = _TRIGGERS[row.verdict]
    if trigger is Trigger.RELEASE and row.next_try_ns:
        trigger = Trigger.POSTPONE
    after = TRANSITIONS[trigger].get(operation.state)
    if after is None or operation.attempt != row.attempt or operation.token != token:
        return False
    begin_change(state, operation)
    operation.error = row.error
    operation.failures += trigger in _FAILURES
    operation.unsure |= row.verdict in _UNSURE
    note = row.error
    if operation.cancel_ns and after in _OPEN:
        after = _after_cancel_request(state, entry, operation, after)
        if after not in _OPEN:
            operation.error = note = f"cancelled: {row.error}".rstrip(": ")
    if after is OperationState.RETRY_WAIT:
        operation.next_try_ns = row.next_try_ns
    finish_change(state, entry, operation, after, row.attempt, token, note)
    return True


def _after_cancel_request(
    state: OutboxState, entry: Entry, operation: Operation, after: OperationState
) -> OperationState:
    """The state of a command with a pending cancellation whose attempt did not succeed.

    If it may have been applied, a fenced resource gets one more attempt, which it would recognise.
    """
    if is_certainly_unapplied(state, entry, operation):
        return TRANSITIONS[Trigger.DROP][operation.state]
    return after if is_fenced(state, operation.resource) else OperationState.IN_DOUBT


def apply_activation(state: OutboxState, entry: Entry, activation: Activation) -> list[Operation]:
    trigger = TAKE_OVER_BY_GUARANTEE.get(activation.guarantee)
    if trigger is None:
        raise unknown_entry(f"activation at index {entry.index} with guarantee {activation.guarantee!r}")
    resource, token = activation.resource, activation.token
    active = state.tokens.get(resource)
    if not is_current(state, entry, resource, token):
        return []
    if active is not None and active.token == token and active.holder != activation.holder:
        return []  # Two holders of one token: the resource raises the alarm, the first one stays.
    if active is not None:
        state.terms -= record_term(active)
    state.tokens[resource] = activation
    state.terms += record_term(activation)
    if state.level >= 3:
        record_fenced_term(state, activation)
    arrows = TRANSITIONS[trigger]
    # One more attempt shows whether a cancelled command was applied, but only a fenced resource can answer that.
    repeats_cancelled = activation.guarantee == FENCED and state.level >= 3
    changed = []
    for operation in state.backlogs[resource].in_state(_DISPATCHED) if resource in state.backlogs else ():
        after = arrows.get(operation.state)
        if after is None or operation.token is None or operation.token >= token:
            continue
        begin_change(state, operation)
        operation.lost += 1
        operation.unsure |= activation.guarantee != FENCED
        if operation.cancel_ns and operation.unsure and not repeats_cancelled:
            after = OperationState.IN_DOUBT  # It must not be retried, and may have been applied.
        note = f"{activation.holder} took over from token {operation.token}"
        finish_change(state, entry, operation, after, operation.attempt, token, note)
        changed.append(operation)
    in_doubt = sum(1 for operation in changed if operation.state is OperationState.IN_DOUBT)
    remember(
        state,
        state.activations,
        ActivationRecord(entry.index, entry.time_ns, activation, len(changed) - in_doubt, in_doubt),
    )
    return changed


def record_fenced_term(state: OutboxState, activation: Activation) -> None:
    if activation.guarantee == FENCED:
        state.fenced_terms[activation.resource] = activation.token.term


def apply_election(state: OutboxState, entry: Entry, election: Election) -> None:
    if state.elections and state.elections[-1].election.token == election.token:
        # The same failover, with more stages.
        state.terms -= record_term(state.elections.pop())
    remember(state, state.elections, ElectionRecord(entry.index, entry.time_ns, election))
