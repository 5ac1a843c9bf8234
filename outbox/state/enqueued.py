"""The commands and cancellations that an application's state machine has enqueued (docs/machine-effects.md).

They wait in the queue of the follow-ups, on every node, until a leader appends a ``Place`` entry for each. That entry
carries the leader's copy of the command, and only this copy counts. During a release, the nodes may encode a payload
differently, or disagree on whether it is valid, and still get the same command. For the same reason, the digest covers
only the id and the position of what waits, and a replay by a newer program cannot change a command that has its index.
"""

import re
from collections.abc import Iterable

from msgspec.structs import replace

from ...base.levels import LATE_CANCEL_LEVEL
from ...raft.core.entry import Entry, new_tuple
from .bookkeeping import begin_change, expand, finish_change
from .codec import Command, Enqueued, Place
from .command_state import CommandState
from .lifecycle import SubmitResult
from .lost_endings import end_as_before
from .receipt import machine_receipt
from .record import CommandRecord, RecordOfRow
from .retention import is_expired
from .state import OutboxState
from .state_digest import follow_up_hash, sum_of

_OF_ENDING = re.compile(r"(ending|timer)-[0-9a-f]{32}-\d+")
"""Matches the default ids of an ending's commands. Only a repeat of that ending enqueues such an id again."""


def default_id(index: int, time_ns: int, number: int) -> str:
    """The id of an entry's command that was given none. Indexes repeat after a restore, but not with the same time."""
    return f"entry-{index}-{time_ns:x}-{number}"


def add_enqueued(state: OutboxState, enqueued: Iterable[Enqueued]) -> None:
    for each in enqueued:
        # Only the first command under an id has to be found by that id. No id has a line break.
        is_named = not each.cancels and each.id not in state.index_queue
        state.index_queue[each.id if is_named else f"\n{each.index}:{each.number}"] = each
        state.unplaced.count(each, 1)
        state.hash_sum = sum_of(state.hash_sum + follow_up_hash(each))


def apply_place(state: OutboxState, entry: Entry, place: Place) -> SubmitResult | list[CommandRecord] | None:
    """Create the command, or a dead letter in its place. A cancellation has had its own entry just before."""
    term, previous, enqueued = place
    if term != entry.term or previous != state.placed:
        return None
    state.placed = enqueued.index, enqueued.number
    _drop_placed(state)
    if enqueued.cancels:
        return None
    if (known := state.commands.get(enqueued.id)) is not None:
        if known.cancel_ns and state.level >= LATE_CANCEL_LEVEL and not _OF_ENDING.fullmatch(enqueued.id):
            # As a repeat, this work would neither run nor end, and the machine would wait for it for ever.
            enqueued = _renamed(state, enqueued, "cannot be used again after its cancellation")
        elif not enqueued.error and known.is_command(command_of(enqueued)):
            return SubmitResult(known, True, False)
        else:
            enqueued = _renamed(state, enqueued, f"belongs to another command, at index {known.index}")
    elif is_expired(state, enqueued.id):
        enqueued = _renamed(state, enqueued, "is older than the retention, so it may already have been executed")
    command = record_of(enqueued, entry.index)
    if enqueued.not_before_ns or enqueued.deadline_ns or enqueued.metadata:
        expand(state, command)
        state.hash_sum = sum_of(state.hash_sum)
    state.place_record(command)
    if not enqueued.error:
        if state.lost_endings and end_as_before(state, entry, command):
            return [command]
        result: SubmitResult = new_tuple(SubmitResult, (command, False, False))
        return result
    begin_change(state, command)
    command.error = enqueued.error
    finish_change(state, entry, command, CommandState.DEAD, 0, None, enqueued.error)
    return [command]


def _drop_placed(state: OutboxState) -> None:
    """Usually this is the queue's first item. A tool that reads the log without the machine has no such item."""
    placed = []
    for key, each in state.index_queue.items():
        if type(each) is Enqueued:
            position = each.index, each.number
            if position <= state.placed:
                placed.append((key, each))
            if position >= state.placed:
                break
    for key, each in placed:
        del state.index_queue[key]
        state.unplaced.count(each, -1)
        state.hash_sum = sum_of(state.hash_sum - follow_up_hash(each))


def _renamed(state: OutboxState, enqueued: Enqueued, why: str) -> Enqueued:
    name = default_id(enqueued.index, enqueued.time_ns, enqueued.number)
    while name in state.commands:
        name += "+"
    return replace(enqueued, id=name, error=enqueued.error or f"operation id {enqueued.id!r} {why}")


def command_of(enqueued: Enqueued) -> Command:
    names = enqueued.id, enqueued.resource, enqueued.effect, enqueued.lane
    return Command(*names, enqueued.payload, enqueued.not_before_ns, enqueued.deadline_ns)


def record_of(enqueued: Enqueued, index: int = 0) -> CommandRecord:
    """A compact record. As a follow-up does, it gets the term and the time of the entry that has caused it."""
    return RecordOfRow(
        enqueued.id,
        enqueued.resource,
        enqueued.effect,
        enqueued.lane,
        enqueued.payload,
        b"",
        index,
        enqueued.term,
        enqueued.time_ns,
        lane_position=index,
        not_before_ns=enqueued.not_before_ns,
        deadline_ns=enqueued.deadline_ns,
        metadata=enqueued.metadata,
        receipt=machine_receipt(enqueued.index, bool(enqueued.error)),
    )
