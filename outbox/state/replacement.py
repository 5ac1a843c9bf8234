"""Replaces a command that has certainly had no effect by a new one, whose id is derived from the old id.

One entry creates the replacement and makes the original final, so at most one of the two can ever take effect. A
command has only one possible replacement id. So callers that repeat the request, or race, create one command.
"""

from typing import NamedTuple, cast

from ...base.errors import CommandInvalid, UnknownEntry
from ...raft.core.entry import Entry
from .bookkeeping import begin_change, finish_change
from .causes import Cause
from .codec import Command, Replace, decode, decode_submission
from .command_state import CommandState
from .follow_ups import create_follow_ups
from .lifecycle import Expired, SubmitResult, apply_command
from .loss_table import Lost
from .on_end import is_follow_up_id
from .phrases import replaced_note
from .record import TERMINAL, CommandRecord
from .related_ids import replacement_id
from .revival import amend, remarked, replaced_by
from .state import OutboxState
from .uncertainty import Doubt, IncarnationStart, incarnation_start, may_have_been_applied

REPLACEMENTS_MAX = 9
"""The longest chain of replacements that is followed from one id."""
MAY_BE_REDRIVEN = "it may have been redriven before a restore"

_DEAD, _FAILED, _SUCCEEDED = CommandState.DEAD, CommandState.FAILED, CommandState.SUCCEEDED
_ID_IS_TAKEN = frozenset({Cause.ID_REUSED, Cause.KEY_REUSED, Cause.SUPERSEDED})


class Replaced(NamedTuple):
    """The result of an entry that has created a replacement."""

    submitted: SubmitResult
    ended: list[CommandRecord]
    """The original, if it was a dead letter, which this entry has turned into a failed command. Otherwise empty."""


class NotReplaced(NamedTuple):
    """The result of an entry that has changed nothing."""

    operation_id: str
    why: str


def decode_replace(data: bytes) -> tuple[Replace, Command]:
    """Decode and validate a client's request before it is appended. Raises :class:`CommandInvalid`."""
    try:
        replace = cast("Replace", decode(data))
    except (UnknownEntry, UnicodeDecodeError) as error:
        raise CommandInvalid(f"replacement cannot be decoded: {error}") from error
    command = decode_submission(replace.submission)
    if command.operation_id != replacement_id(replace.original_id):
        raise CommandInvalid(f"operation id {command.operation_id!r} is not derived from the id that it replaces")
    return replace, command


def was_stopped(command: CommandRecord) -> bool:
    """Whether an operator has cancelled or discarded the ended command, or has asked to cancel it."""
    return bool(command.cancel_ns) or (command.state is _FAILED and command.rows[-2].state == _DEAD)


def why_irreplaceable(state: OutboxState, original: CommandRecord, new: Command, start: IncarnationStart) -> str:
    """Why ``new`` could repeat an effect of ``original``, or cannot stand for it. Empty if it can replace it.

    The answer decides what an entry does, so changing the conditions needs a new feature level.
    """
    if (original.resource, original.effect) != (new.resource, new.effect):
        return "it is a command of another resource or effect"
    if original.state is _SUCCEEDED:
        return "it has succeeded"
    if original.state not in TERMINAL:
        return "it is in doubt" if original.state is CommandState.IN_DOUBT else "it has not finished"
    if successor := replaced_by(original):
        return f"it was already replaced by {successor!r}"
    if original.receipt or is_follow_up_id(original.operation_id):
        return "it was not submitted by a client"
    was_lost = original.operation_id in state.losses.by_id[Lost.EFFECT]
    if was_lost or any(row.state == _SUCCEEDED for row in original.rows):
        return "it had succeeded before it was redone"
    # Only the leader knows whether a ledger has ruled out a lost id, so it checks that before a client sends the entry.
    if (doubt := may_have_been_applied(state, original, start.term, start)) not in (Doubt.NONE, Doubt.LOST_ID):
        return MAY_BE_REDRIVEN if doubt is Doubt.RESTORE else "an attempt may have been applied"
    if original.has_had(*_ID_IS_TAKEN) or not _ID_IS_TAKEN.isdisjoint(original.causes):
        return "the resource may have executed another command with its id"
    return "" if replacement_id(original.operation_id) else "its id is too long for the suffix of a replacement"


def replacement_ids(operation_id: str) -> list[str]:
    """The ids of a command's successive replacements, such as ``a~r1``, ``a~r2`` and so on."""
    found: list[str] = []
    while len(found) < REPLACEMENTS_MAX and (operation_id := replacement_id(operation_id)):
        found.append(operation_id)
    return found


def may_have_been_replaced(state: OutboxState, operation_id: str, start: IncarnationStart, now_ns: int) -> bool:
    """Whether a client's command may have a replacement that a restore has lost.

    That is assumed for one retention period, in which clients resubmit what was lost. It is not assumed for good,
    because every new id that is no UUIDv7 would then cost a look-up in a ledger, or an operator's word.
    """
    is_over = 0 < state.retention.age_limit_ns < now_ns - start.time_ns
    return not is_over and start.may_have_lost(operation_id, now_ns)


def generations_of(state: OutboxState, operation_id: str) -> list[CommandRecord]:
    """The command with this id and its replacements, oldest first. The older ones may have been forgotten."""
    found: list[CommandRecord] = []
    for _ in range(1 + REPLACEMENTS_MAX):
        if command := state.commands.get(operation_id):
            found.append(command)
            if not replaced_by(command):
                break
        elif not state.forgotten:
            break
        operation_id = replacement_id(operation_id)
    return found


def apply_replace(
    state: OutboxState, entry: Entry, replace: Replace
) -> Replaced | NotReplaced | SubmitResult | Expired:
    command, original = cast("Command", decode(replace.submission)), state.commands.get(replace.original_id)
    if command.operation_id in state.commands:
        return apply_command(state, entry, command)  # It is a repeat or a conflict, as with any other submission.
    if original is None:
        return NotReplaced(replace.original_id, "it is not known")
    start = incarnation_start(state, replace.incarnation, entry.term, entry.time_ns)
    if why := why_irreplaceable(state, original, command, start):
        return NotReplaced(replace.original_id, why)
    if was_stopped(original) and not replace.also_if_stopped:
        return NotReplaced(replace.original_id, "an operator has cancelled or discarded it")
    submitted = apply_command(state, entry, command)
    if isinstance(submitted, Expired):  # With its suffix, the new id happens to look like an expired UUIDv7.
        return submitted
    error = original.error + replaced_note(command.operation_id)
    if original.state is not _DEAD:
        # Restart the original's retention period. If the original were forgotten, submitting the corrected row again
        # would run it a second time, under the original id.
        if original.operation_id in state.by_id:
            state.ended.remove(original)
            state.ended.append(original)
        rows = remarked(state, original, "", Cause.REPLACED)
        amend(state, entry, original, error=error, rows=rows, finished_ns=entry.time_ns)
        return Replaced(submitted, [])
    begin_change(state, original)
    original.error = error
    note = f"replaced by {command.operation_id}"
    finish_change(state, entry, original, _FAILED, original.attempt, original.token, note, (Cause.REPLACED,))
    create_follow_ups(state, entry, [original])
    return Replaced(submitted, [original])
