"""Applies the entries of a command's normal life: submission, dispatch, outcome, and takeover by a new leader.

A leader only proposes these entries. Whether one takes effect is decided here, when it is applied, because entries can
arrive late, twice, or from a deposed leader. These rules must always hold:

- Applying depends only on the state and the entry. Otherwise the replicas would diverge.
- An operation id names at most one command. A second submission returns the first, or the effect would run twice.
- A success counts whichever attempt or leader reports it, because the effect has happened. Dropping it could report an
  applied command as dead.
- A failure counts only for the running attempt under the current token. Otherwise a deposed leader could fail a command
  that its successor is executing.

Each change must also update the counts, the tables, the digest and any open snapshot capture. ``bookkeeping`` does
that, except on the hot paths in this module, which inline it.
"""

from typing import Any, NamedTuple

from msgspec import DecodeError

from ...base.levels import DOUBT_LEVEL, FENCED_TERMS_LEVEL
from ...base.token import FencingToken
from ...raft.core.entry import Entry, new_tuple
from . import earlier_levels, phrases
from .bookkeeping import FENCED, begin_change, expand, finish_change, is_current, remember, trim_history
from .causes import Cause
from .codec import (
    RECEIPT_HEAD,
    SUBMIT_HEAD,
    UNTIMED_DECODER,
    UNTIMED_ROW_DECODER,
    Activation,
    Command,
    Dispatch,
    Election,
    Outcome,
    OutcomeRow,
    digest,
    receipt_in,
    unknown_entry,
)
from .command_state import CommandState
from .operation_id import id_bound
from .record import AT_REST, CommandRecord, HistoryRow, RecordOfRow, attach_metadata
from .retention import is_expired
from .state import ActivationRecord, ElectionRecord, OutboxState
from .state_digest import counters_hash, record_hash, row_hash, row_prefix_crc, schedule_hash, submission_hash, sum_of
from .tables import ID_PARTS, INDEX_BITS
from .transitions import STRENGTH, TAKE_OVER_BY_GUARANTEE, TRANSITIONS, AttemptVerdict, Trigger
from .uncertainty import Doubt, may_have_been_applied

_COMMITTED = CommandState.COMMITTED
_DISPATCHED = CommandState.DISPATCHED
_SUCCEEDED = CommandState.SUCCEEDED
_DEAD = CommandState.DEAD
_OPEN = frozenset({CommandState.COMMITTED, CommandState.RETRY_WAIT})
_ON_DISPATCH = TRANSITIONS[Trigger.DISPATCH]
_TRIGGERS = {
    int(AttemptVerdict.FAILED): Trigger.FAILURE,
    int(AttemptVerdict.REJECTED): Trigger.FAILURE,
    int(AttemptVerdict.DEAD): Trigger.DEATH,
    int(AttemptVerdict.RETRY): Trigger.RETRY,
    int(AttemptVerdict.NOT_ATTEMPTED): Trigger.RELEASE,
    int(AttemptVerdict.IN_DOUBT): Trigger.DOUBT,
    int(AttemptVerdict.UNANSWERED): Trigger.RETRY,
    int(AttemptVerdict.NO_RESPONSE): Trigger.RELEASE,
    int(AttemptVerdict.DROPPED): Trigger.DROP,
}
_MAYBE_APPLIED = frozenset({int(AttemptVerdict.UNANSWERED), int(AttemptVerdict.NO_RESPONSE)})
_NEVER_APPLIED = frozenset({int(AttemptVerdict.REJECTED), int(AttemptVerdict.DROPPED)})
_FAILURES = frozenset({Trigger.RETRY, Trigger.FAILURE, Trigger.DEATH})
_VERDICTS = frozenset(int(verdict) for verdict in AttemptVerdict)
_NO_ROWS: list[HistoryRow] = []
_NO_METADATA: dict[str, str] = {}


class SubmitResult(NamedTuple):
    """The result of applying a submission."""

    record: CommandRecord
    """The new or existing command with that id."""
    replayed: bool
    """Whether the same command was submitted before."""
    reused: bool
    """Whether the submission was refused because its id belongs to a different command."""


class Expired(NamedTuple):
    """A submission refused because its id may have been used and forgotten."""

    operation_id: str


def apply_command(state: OutboxState, entry: Entry, command: Command) -> SubmitResult | Expired:
    operation_id, resource, effect, lane, payload, not_before_ns, deadline_ns = command
    known = state.commands.get(operation_id)
    if known is not None:
        # Deduplicate on apply: two leaders may have accepted the same id, and all replicas must agree.
        reused = not known.is_command(command)
        return SubmitResult(known, not reused, reused)
    if is_expired(state, operation_id):
        return Expired(operation_id)
    index, time_ns = entry.index, entry.time_ns
    record = CommandRecord(
        operation_id,
        resource,
        effect,
        lane,
        payload,
        digest(command),
        index,
        entry.term,
        time_ns,
        rows=[new_tuple(HistoryRow, (index, time_ns, _COMMITTED, 0, None, "", None))],
        lane_position=index,
        not_before_ns=not_before_ns,
        deadline_ns=deadline_ns,
    )
    record = attach_metadata(record, command.metadata, receipt_in(entry.data))
    state.hash_sum = sum_of(state.hash_sum + submission_hash(record) + schedule_hash(record))
    state.place_record(record)
    result: SubmitResult = new_tuple(SubmitResult, (record, False, False))
    return result


def apply_new_commands(state: OutboxState, entries: list[Entry], results: list[Any], due_ns: int) -> None:
    """Apply the entries from position ``len(results)`` on, for as long as they are plain submissions of new ids.

    This is the hot path: it creates compact records and inlines ``place_record``. It stops before a command with times
    or metadata, which :func:`apply_command` handles. It also stops after an entry whose time has reached ``due_ns``.
    """
    decode, archived = UNTIMED_DECODER.decode, state.archive.may_hold
    by_id, by_index, mask = state.by_id.parts, state.by_index.parts, ID_PARTS - 1
    old_ids = id_bound(state.forgotten_ids_ns) if state.forgotten_ids_ns else ""
    forgotten = state.forgotten_ids.get if state.forgotten_ids.count else None
    current, part_end = None, 0
    created: dict[str, list[CommandRecord]] = {}
    for position in range(len(results), len(entries)):
        entry = entries[position]
        index, term, time_ns, data = entry.index, entry.term, entry.time_ns, entry.data
        try:
            if data[:3] == RECEIPT_HEAD:
                operation_id, resource, effect, lane, payload, _, _, _, receipt = UNTIMED_ROW_DECODER.decode(data[2:])
            elif data[:2] == SUBMIT_HEAD:
                (operation_id, resource, effect, lane, payload), receipt = decode(data[2:]), b""
            else:
                break
        except DecodeError:
            break
        ids = by_id[hash(operation_id) & mask]
        if operation_id in ids or (archived(operation_id) and state.archive.get(operation_id)):
            break
        if operation_id <= old_ids and is_expired(state, operation_id):
            break
        if forgotten and forgotten(operation_id) is not None:
            break
        if resource != current:
            state.counts_of(resource)  # This creates the tables of a new resource.
            current, pending, commands = resource, state.pending[resource], created.setdefault(resource, [])
        if index >= part_end:
            part, part_end = by_index.setdefault(index >> INDEX_BITS, {}), ((index >> INDEX_BITS) + 1) << INDEX_BITS
        # The arguments are positional up to ``lane_position``, because keywords are slower.
        ids[operation_id] = part[index] = pending[index] = command = RecordOfRow(
            operation_id, resource, effect, lane, payload, b"", index, term, time_ns,
            _COMMITTED, 0, 0, 0, None, b"", "", 0, 0, _NO_ROWS, index, 0, 0, 0, False, _NO_METADATA, receipt,
        ) if receipt else CommandRecord(
            operation_id, resource, effect, lane, payload, b"", index, term, time_ns,
            _COMMITTED, 0, 0, 0, None, b"", "", 0, 0, _NO_ROWS, index,
        )  # fmt: skip
        commands.append(command)
        results.append(new_tuple(SubmitResult, (command, False, False)))
        if time_ns >= due_ns:
            break
    for resource, commands in created.items():
        state.counts[resource][_COMMITTED] += len(commands)
        state.backlogs[resource].count_unscheduled(commands, 1)


def apply_dispatch(state: OutboxState, entry: Entry, dispatch: Dispatch) -> list[CommandRecord]:
    resource, token, rows = dispatch
    pending = state.pending.get(resource)
    if not pending or not is_current(state, entry, resource, token):
        return []
    counts, captures, attempted = state.counts[resource], state.captures, state.backlogs[resource].attempted
    index, time_ns = entry.index, entry.time_ns
    prefix_crc, hash_sum = row_prefix_crc(index, time_ns, _DISPATCHED, token), state.hash_sum
    shared = [new_tuple(HistoryRow, (index, time_ns, _DISPATCHED, 1, token, "", None))]
    changed, expanded, stated = [], [], state.stated()
    for command_index, attempt in rows:
        command = pending.get(command_index)
        if command is None or command.attempt + 1 != attempt or command.state not in _ON_DISPATCH:
            continue
        if command.not_before_ns > time_ns or 0 < command.deadline_ns <= time_ns:
            continue
        if captures.active:
            captures.keep(command)
        counts[command.state] -= 1
        command.state = _DISPATCHED
        command.attempt = attempt
        command.token = token
        attempted[command_index] = command
        changed.append(command)
        if not command.stored_digest:
            command.rows = shared
            continue
        if command.next_try_ns:
            hash_sum -= counters_hash(command)
            command.next_try_ns = 0
            hash_sum += counters_hash(command)
        command.rows.append(new_tuple(HistoryRow, (index, time_ns, _DISPATCHED, attempt, token, "", stated)))
        hash_sum += row_hash(prefix_crc, command_index, attempt, "")
        expanded.append(command)
    state.hash_sum = sum_of(hash_sum)
    counts[_DISPATCHED] += len(changed)
    trim_history(state, expanded)
    return changed


def apply_outcome(state: OutboxState, entry: Entry, outcome: Outcome) -> list[CommandRecord]:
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
    prefix_crc = row_prefix_crc(index, time_ns, _SUCCEEDED, token)
    hash_sum = 0  # This sums the digest changes of successes only. _fail() updates the digest itself.
    success = new_tuple(HistoryRow, (index, time_ns, _SUCCEEDED, 1, token, "", None))
    dispatched = shared = _NO_ROWS
    changed, expanded, compact = [], [], []
    for row in rows:
        command_index, attempt, verdict, result = row[:4]
        command = pending.get(command_index) or dead.get(command_index)
        if command is None:  # The command is unknown or already final.
            continue
        if captures.active:
            captures.keep(command)
        if verdict:
            if current and _fail(state, entry, token, command, OutcomeRow(*row)):
                changed.append(command)
            continue
        changed.append(command)
        command.result = result
        if not command.stored_digest and attempt == 1 and command.token == token:
            if command.rows is not dispatched:
                dispatched, shared = command.rows, [*command.rows, success]
            del pending[command_index], backlog.attempted[command_index]
            command.state = _SUCCEEDED
            command.finished_ns = time_ns
            command.rows = shared
            compact.append(command)
            continue
        # A success is accepted from any attempt and any leader, because the effect has happened.
        expand(state, command)
        counts[command.state] -= 1
        if command.state is _DEAD:
            del dead[command_index]
        else:
            del pending[command_index]
            backlog.count(command, -1)
        command.state = _SUCCEEDED
        backlog.track(command)
        command.error = ""
        if command.next_try_ns:
            hash_sum -= counters_hash(command)
            command.next_try_ns = 0
            hash_sum += counters_hash(command)
        command.finished_ns = time_ns
        note = "" if attempt == command.attempt else f"outcome of attempt {attempt}"
        if attempt > command.attempt:
            command.attempt = attempt
        if command.token is None or token > command.token:
            command.token = token
        counts[_SUCCEEDED] += 1
        command.rows.append(new_tuple(HistoryRow, (index, time_ns, _SUCCEEDED, attempt, token, note, state.stated())))
        hash_sum += row_hash(prefix_crc, command_index, attempt, note, result)
        state.ended.append(command)
        expanded.append(command)
    state.ended += compact
    backlog.count_unscheduled(compact, -1)  # A compact command has no not-before time, so it is not scheduled.
    counts[_DISPATCHED] -= len(compact)
    counts[_SUCCEEDED] += len(compact)
    state.hash_sum = sum_of(state.hash_sum + hash_sum)
    trim_history(state, expanded)
    for command in changed:
        if command.state in AT_REST:
            state.last_endings[resource] = max(command.submitted_ns, command.not_before_ns), time_ns
            break
    return changed


def _fail(state: OutboxState, entry: Entry, token: FencingToken, command: CommandRecord, row: OutcomeRow) -> bool:
    """Apply a failed attempt. The failure is ignored unless it names the command's current attempt and token."""
    trigger = _TRIGGERS[row.verdict]
    if trigger is Trigger.RELEASE and row.next_try_ns:
        trigger = Trigger.POSTPONE
    after = TRANSITIONS[trigger].get(command.state)
    if after is None or command.state is not _DISPATCHED or (command.attempt, command.token) != (row.attempt, token):
        return False
    begin_change(state, command)
    if command.error != row.error:  # Otherwise the rows of a long history share one string.
        command.error = row.error
    command.failures += trigger in _FAILURES
    command.maybe_applied |= row.verdict in _MAYBE_APPLIED
    command.maybe_applied &= row.verdict not in _NEVER_APPLIED
    note = command.error
    if trigger is Trigger.DROP:
        command.cancel_ns = command.cancel_ns or entry.time_ns
    if command.cancel_ns and after in _OPEN:
        after = _after_cancel_request(state, entry, command, after)
        if after not in _OPEN:
            command.error = note = f"cancelled: {row.error}".rstrip(": ")
    if after is CommandState.RETRY_WAIT:
        command.next_try_ns = row.next_try_ns
    finish_change(state, entry, command, after, row.attempt, token, note, row.causes)
    return True


def _after_cancel_request(
    state: OutboxState, entry: Entry, command: CommandRecord, after: CommandState
) -> CommandState:
    """The next state of a command that is to be cancelled, and whose attempt would otherwise lead to ``after``."""
    if state.level < DOUBT_LEVEL:
        return earlier_levels.after_cancel_request(state, entry, command, after)
    # The attempt that has just ended still counts as open. If it went unanswered, the doubt is of another kind.
    unapplied = may_have_been_applied(state, command, entry.term) is Doubt.OPEN
    return TRANSITIONS[Trigger.DROP if unapplied else Trigger.DOUBT][command.state]


def apply_activation(state: OutboxState, entry: Entry, activation: Activation) -> list[CommandRecord]:
    if activation.guarantee not in STRENGTH:
        raise unknown_entry(f"activation at index {entry.index} with guarantee {activation.guarantee!r}")
    resource, token = activation.resource, activation.token
    active = state.tokens.get(resource)
    if not is_current(state, entry, resource, token):
        return []
    if active is not None and active.token == token and active.holder != activation.holder:
        return []  # Two processes claim the same token. The first stays active, and the resource reports the conflict.
    if active is not None:
        state.hash_sum -= record_hash(active)
    state.tokens[resource] = activation
    state.hash_sum += record_hash(activation)
    if state.level >= FENCED_TERMS_LEVEL:
        record_fenced_term(state, activation)
    guarantee = activation.guarantee
    if state.level >= DOUBT_LEVEL and active is not None and STRENGTH[active.guarantee] < STRENGTH[guarantee]:
        # Repeating an attempt is safe only if both the attempt and its repeat have a guarantee that makes it so.
        guarantee, state.strengthened[resource] = active.guarantee, entry.index
    transitions = TRANSITIONS[TAKE_OVER_BY_GUARANTEE[guarantee]]
    changed = []
    for command in state.backlogs[resource].in_state(_DISPATCHED) if resource in state.backlogs else ():
        after = transitions.get(command.state)
        if after is None or command.token is None or command.token >= token:
            continue
        begin_change(state, command)
        command.lost_attempts += 1
        command.maybe_applied |= guarantee != FENCED
        if command.cancel_ns and (
            state.level >= DOUBT_LEVEL
            or guarantee != FENCED
            or (state.level < FENCED_TERMS_LEVEL and command.maybe_applied)
        ):
            # The command may have been applied, and its cancel request forbids another attempt.
            after = CommandState.IN_DOUBT
        note = f"{activation.holder} {phrases.TOOK_OVER} {command.token}"
        finish_change(state, entry, command, after, command.attempt, token, note, (Cause.LEADER_LOST,))
        changed.append(command)
    in_doubt = sum(1 for command in changed if command.state is CommandState.IN_DOUBT)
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
        # This entry reports more stages of the same failover, so it replaces the previous record.
        state.hash_sum -= record_hash(state.elections.pop())
    remember(state, state.elections, ElectionRecord(entry.index, entry.time_ns, election))
