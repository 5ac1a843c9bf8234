"""Invariants of the outbox's state. They scan the whole state: for tests and simulation only."""

from collections.abc import Iterator, Sized
from itertools import pairwise

from ...base.levels import FOLLOW_UPS_LEVEL
from .backlog import Backlog, Unplaced
from .bookkeeping import HISTORY_ROWS_MAX
from .codec import Enqueued
from .command_state import CommandState
from .record import AT_REST, FINAL, TERMINAL, CommandRecord
from .state import OutboxState
from .state_digest import command_hash_sum, other_hash_sum, sum_of
from .transitions import ARROWS


def check(state: OutboxState) -> None:
    """Raise AssertionError with every violated state invariant."""
    if found := list(violations(state)):
        raise AssertionError("outbox invariant violated: " + "; ".join(found))


def violations(state: OutboxState) -> Iterator[str]:
    archived = list(state.archive)
    yield from _index_violations(state, archived)
    yield from _archive_violations(state, archived)
    for loss in state.losses.by_number.values():
        if loss.operation_id not in state.commands and loss.operation_id not in state.index_queue:
            yield f"the loss of {loss.operation_id!r} has outlasted its command"
    for command in [*state.by_id.values(), *archived]:
        for what in _record_violations(state, command):
            yield f"command {command.operation_id!r}: {what}"


def _archive_violations(state: OutboxState, archived: list[CommandRecord]) -> Iterator[str]:
    hidden = state.archive.hidden
    if len(archived) + len(hidden) != state.archive.count:
        yield f"{len(archived)} commands are archived, but the count is {state.archive.count}"
    if (
        min([each.index for each in archived] + [index for _, index in hidden], default=0)
        != state.archive.lowest_index()
    ):
        yield "the lowest archived index is wrong"
    for command in archived:
        found = state.commands.get(command.operation_id)
        if command.state not in FINAL:
            yield f"command {command.operation_id!r} is archived while it is {command.state}"
        if found is None or found.index != command.index:
            yield f"archived command {command.operation_id!r} is not found by its id"


def _index_violations(state: OutboxState, archived: list[CommandRecord]) -> Iterator[str]:
    """Check that the lookup tables match the commands. Loading a snapshot rebuilds the tables from the commands."""
    in_order = list(state.by_id.values())
    enqueued = [each for each in state.index_queue.values() if isinstance(each, Enqueued)]
    if state.level < FOLLOW_UPS_LEVEL and (state.on_end or len(state.index_queue) > len(enqueued)):
        yield "follow-ups below feature level 3"
    unplaced = Unplaced()
    for waiting in enqueued:
        unplaced.count(waiting, 1)
    if unplaced != state.unplaced:
        yield "unplaced does not agree with the queue of follow-ups"
    if [command.index for command in in_order] != sorted({command.index for command in in_order}):
        yield "commands are not in log order, or two share an index"
    if {command.index: command for command in in_order} != state.by_index:
        yield "by_index does not agree with commands"
    if in_order != state.in_order:
        yield "in_order does not agree with commands"
    pending: dict[str, list[int]] = {}
    dead: dict[str, dict[int, CommandRecord]] = {}
    counts: dict[str, dict[CommandState, int]] = {}
    for command in in_order + archived:
        indexes = pending.setdefault(command.resource, [])
        letters = dead.setdefault(command.resource, {})
        counts.setdefault(command.resource, dict.fromkeys(CommandState, 0))[command.state] += 1
        if command.state not in TERMINAL:
            indexes.append(command.index)
        elif command.state is CommandState.DEAD:
            letters[command.index] = command
    for indexes in pending.values():
        indexes.sort(key=lambda index: state.by_index[index].lane_position)
    if {name: list(each) for name, each in _filled(state.pending)} != dict(_filled(pending)):
        yield "pending does not agree with commands"
    for name, backlog in state.backlogs.items():
        if backlog != Backlog.of(state.by_index[index] for index in pending.get(name, ())):
            yield f"the backlog of {name!r} does not agree with commands"
    if dict(_filled(state.dead)) != dict(_filled(dead)):
        yield "dead does not agree with commands"
    failed = [each for table in state.failed_follow_ups.values() for each in table.values()]
    if any(each.state is not CommandState.FAILED or state.by_index.get(each.index) is not each for each in failed):
        yield "failed_follow_ups does not agree with commands"
    if any(index not in state.by_index or state.by_index[index].state in AT_REST for index in state.runs):
        yield "a run has outlasted its command"
    final = [each for each in in_order if each.state in FINAL and not state.is_failed_follow_up(each)]
    final.sort(key=lambda each: (each.finished_ns, each.index))
    if sorted(state.ended, key=lambda each: (each.finished_ns, each.index)) != final:
        yield "ended does not agree with commands"
    if any(before.finished_ns > after.finished_ns for before, after in pairwise([*archived, *state.ended])):
        yield "ended is not sorted by finish time"
    if {name: each for name, each in state.counts.items() if any(each.values())} != counts:
        yield f"counts are {state.counts}, and counting gives {counts}"
    for operation_id, command in state.by_id.items():
        if command.operation_id != operation_id:
            yield f"command {command.operation_id!r} is stored under {operation_id!r}"
    blocks = sum([block.hash for block in state.archive.blocks.values()])
    if state.hash_sum != sum_of(
        other_hash_sum(state) + blocks + sum([command_hash_sum(command) for command in in_order])
    ):
        yield "the hash sum differs from the recomputed sum"


def _filled[T: Sized](tables: dict[str, T]) -> Iterator[tuple[str, T]]:
    return ((name, table) for name, table in tables.items() if table)


def _record_violations(state: OutboxState, command: CommandRecord) -> Iterator[str]:
    finished = command.state in TERMINAL
    active = state.tokens.get(command.resource)
    if finished != bool(command.finished_ns):
        yield f"{command.state} with finished_ns {command.finished_ns}"
    if command.state is CommandState.SUCCEEDED and command.error:
        yield "succeeded with an error"
    if command.state is not CommandState.SUCCEEDED and command.result:
        yield f"{command.state} with a result"
    if command.state is CommandState.DISPATCHED:
        if command.token is None or command.attempt < 1:
            yield "dispatched without token or attempt"
        elif active is not None and command.token < active.token:
            # An activation takes over all commands that were dispatched under a lower token, so none may remain
            # (docs/lifecycle.md).
            yield f"dispatched under {command.token} while {active.token} is active"
    if command.state is CommandState.CANCELLED and not command.cancel_ns:
        yield "cancelled without a request"
    if command.state is CommandState.DEAD and not command.error:
        yield "dead without a reason"
    if not command.index <= command.lane_position <= state.last_applied:
        yield f"index {command.index} and place {command.lane_position}"
    if command.next_try_ns and command.state is not CommandState.RETRY_WAIT:
        yield f"{command.state} with a time for its next try"
    if command.failures + command.lost_attempts > command.attempt:
        yield f"{command.failures} failed and {command.lost_attempts} lost of {command.attempt} attempts"
    yield from _history_violations(state, command)


def _history_violations(state: OutboxState, command: CommandRecord) -> Iterator[str]:
    history = command.history
    first, last = history[0], history[-1]
    if (first.index, first.state, first.time_ns) != (
        command.index,
        CommandState.COMMITTED,
        command.submitted_ns,
    ):
        yield "its history does not start with its commit"
    if last.state != command.state:
        yield f"{command.state}, and its history ends with {last.state}"
    if last.index > state.last_applied or last.time_ns > state.cluster_time_ns:
        yield "its history runs ahead of what was applied"
    for number, (row, following) in enumerate(pairwise(history)):
        if following.index < row.index or following.time_ns < row.time_ns:
            yield f"history row {number + 1} lies before the row above it"
        # A long history is trimmed after its first row and after its first ending, so those have no successor.
        follows_gap = number == 0 or (number == 1 and row.state in AT_REST and len(history) == HISTORY_ROWS_MAX)
        if not follows_gap and (row.state, following.state) not in ARROWS:
            yield f"history goes from {row.state} to {following.state}"
