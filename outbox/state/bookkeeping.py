"""Helpers for changing a command. They also update the counts, tables, digest and any snapshot in progress."""

from collections import deque

from ...base.levels import FIRST_ENDING_LEVEL
from ...base.token import FencingToken
from ...raft.core.entry import Entry
from .causes import Causes
from .command_state import CommandState
from .loss_table import CommandLoss
from .on_end import has_no_caller
from .record import AT_REST, FINAL, TERMINAL, CommandRecord, HistoryRow
from .runs import note_run
from .state import ActivationRecord, ElectionRecord, OutboxState
from .state_digest import command_hash_sum, counters_hash, kept_row_hash, record_hash, schedule_hash, sum_of

HISTORY_ROWS_MAX = 128
"""The most history rows that a command keeps. Beyond this, it keeps its first row, its first ending and its latest."""

FENCED = "fenced"
"""The value of ``Guarantee.FENCED``. After a claim, such a resource refuses earlier leaders' attempts."""

_DEAD, _FAILED = CommandState.DEAD, CommandState.FAILED


def is_current(state: OutboxState, entry: Entry, resource: str, token: FencingToken) -> bool:
    """Whether the token is of the entry's own term and no higher one is active at the resource.

    The terms differ if a leader prepared the entry, was deposed, and appended it after being re-elected.
    """
    if token.term != entry.term:
        return False
    active = state.tokens.get(resource)
    return active is None or token >= active.token


def remember[R: (ActivationRecord, ElectionRecord)](state: OutboxState, records: deque[R], record: R) -> None:
    hash_sum = state.hash_sum + record_hash(record)
    if len(records) == records.maxlen:
        hash_sum -= record_hash(records[0])
    state.hash_sum = sum_of(hash_sum)
    records.append(record)


def put_loss(state: OutboxState, loss: CommandLoss) -> None:
    before = state.losses.by_number.get(loss.number)
    state.hash_sum = sum_of(state.hash_sum + record_hash(loss) - (record_hash(before) if before else 0))
    state.losses.put(loss)


def drop_loss(state: OutboxState, loss: CommandLoss) -> None:
    state.hash_sum = sum_of(state.hash_sum - record_hash(loss))
    state.losses.remove(loss)


def begin_change(state: OutboxState, command: CommandRecord) -> None:
    """Call before changing a command's fields, and :func:`finish_change` afterwards."""
    if state.captures.active:
        state.captures.keep(command)
    expand(state, command)
    state.hash_sum -= counters_hash(command) + schedule_hash(command)


def expand(state: OutboxState, command: CommandRecord) -> None:
    """Turn a compact command (see :class:`CommandRecord`) into one with its own history and its own digest hashes."""
    if not command.stored_digest:
        command.rows, command.stored_digest = command.history, command.digest
        state.hash_sum += command_hash_sum(command)


def finish_change(
    state: OutboxState,
    entry: Entry,
    command: CommandRecord,
    after: CommandState,
    attempt: int,
    token: FencingToken | None,
    note: str,
    causes: Causes | None = (),
) -> None:
    """Move the command to the state ``after``, and add a row to its history."""
    counts, before = state.counts[command.resource], command.state
    counts[before] -= 1
    counts[after] += 1
    command.state = after
    backlog = state.backlogs[command.resource]
    backlog.count(command, (before in TERMINAL) - (after in TERMINAL))
    backlog.track(command)
    command.rows.append(HistoryRow(entry.index, entry.time_ns, after, attempt, token, note, state.stated(causes)))
    state.hash_sum += counters_hash(command) + schedule_hash(command)
    state.hash_sum = sum_of(state.hash_sum + kept_row_hash(command, command.rows[-1]))
    trim_history(state, [command])
    if after in TERMINAL:
        _end(state, entry, command, before)


def _end(state: OutboxState, entry: Entry, command: CommandRecord, before: CommandState) -> None:
    """Move a newly terminal command out of the pending or dead table."""
    command.finished_ns = entry.time_ns
    table = state.dead if before is _DEAD else state.pending
    del table[command.resource][command.index]
    is_refused = command.state is _FAILED and before is not _DEAD
    if command.state is _DEAD:
        state.dead[command.resource][command.index] = command
    elif is_refused and has_no_caller(command.operation_id, state.level):
        state.failed_follow_ups[command.resource][command.index] = command
    elif command.state in FINAL:
        state.ended.append(command)


def trim_history(state: OutboxState, commands: list[CommandRecord]) -> None:
    for command in commands:
        if len(rows := command.rows) > HISTORY_ROWS_MAX:
            note_run(state.runs, command)
            while len(rows) > HISTORY_ROWS_MAX:
                gone = rows.pop(2 if rows[1].state in AT_REST and state.level >= FIRST_ENDING_LEVEL else 1)
                state.hash_sum = sum_of(state.hash_sum - kept_row_hash(command, gone))


def has_all_endings(state: OutboxState, command: CommandRecord) -> bool:
    """Whether trimming cannot have taken an ending from the command's history."""
    if len(command.rows) < HISTORY_ROWS_MAX:
        return True
    # A lower level may have trimmed a first ending, but a redrive then gave the command another lane position.
    has_not_moved = state.level >= FIRST_ENDING_LEVEL and command.lane_position == command.index
    return has_not_moved and command.rows[1].state not in AT_REST
