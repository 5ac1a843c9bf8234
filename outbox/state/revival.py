"""Changes commands that have ended: revives a failed one for a redrive, or amends one in the state that it has.

Such a command may already be in the archive, whose blocks never change. The command is then loaded back into memory
with its index and history, and lookups skip the archived copy until the retention removes that copy.
"""

from ...base.levels import DOUBT_LEVEL, REPLACEMENT_LEVEL
from ...raft.core.entry import Entry
from ...raft.core.level import SUPPORTED_LEVEL
from .bookkeeping import expand
from .causes import Cause
from .command_state import CommandState
from .on_end import has_no_caller
from .phrases import DISMISSED
from .record import TERMINAL, CommandRecord, HistoryRow
from .related_ids import replacement_id
from .state import OutboxState
from .state_digest import command_hash_sum, hidden_hash, sum_of


def replaced_by(command: CommandRecord) -> str:
    """The id of the command's replacement, or empty if it has none."""
    return replacement_id(command.operation_id) if Cause.REPLACED in command.causes else ""


def was_dismissed(command: CommandRecord, level: int) -> bool:
    return Cause.DISMISSED in command.causes and has_no_caller(command.operation_id, level)


def why_final(command: CommandRecord, level: int) -> str:
    """Why a failed command cannot be sent again at this feature level; empty if it can."""
    if level >= REPLACEMENT_LEVEL and (successor := replaced_by(command)):
        return f"it was replaced by {successor!r}"
    if command.rows[-2].state == CommandState.DEAD or was_dismissed(command, level):
        return "it was discarded, which is permanent"
    if level < DOUBT_LEVEL and (command.maybe_applied or command.lost_attempts):
        return "an earlier attempt went unanswered, so sending it again needs feature level 4"
    if not {Cause.STORED_ANSWER, Cause.ID_REUSED, Cause.SUPERSEDED}.isdisjoint(command.causes):
        return "the resource answered from its record of an earlier request, so it is not sent again"
    return ""


def may_be_revived(command: CommandRecord, level: int = SUPPORTED_LEVEL) -> bool:
    """Whether the command has failed and can be redriven. A node that may lag must not pass its own ``level``."""
    return command.state is CommandState.FAILED and not why_final(command, level)


def revive(state: OutboxState, command: CommandRecord) -> None:
    """Remove a command from the finished commands. The caller must update its state and the counts."""
    if state.failed_follow_ups[command.resource].pop(command.index, None):
        return
    if command.operation_id in state.by_id:
        state.ended.remove(command)
        return
    copy = state.archive.hide(command)
    state.hash_sum = sum_of(state.hash_sum + hidden_hash(*copy) + command_hash_sum(command))
    state.by_id[command.operation_id] = command
    state.by_index.insert(command)


def amend(state: OutboxState, entry: Entry, command: CommandRecord, **fields: object) -> None:
    """Set any fields of a command but its state.

    No row is added to the history, where it would look like another ending.
    """
    if command.operation_id not in state.by_id:
        revive(state, command)
        command.finished_ns = entry.time_ns  # It is archived again, and the archive is ordered by this time.
        state.ended.append(command)
    if state.captures.active:
        state.captures.keep(command)
    expand(state, command)
    backlog, is_pending = state.backlogs[command.resource], command.state not in TERMINAL
    backlog.count(command, -is_pending)
    before = command_hash_sum(command)
    for name, value in fields.items():
        setattr(command, name, value)
    backlog.count(command, is_pending)
    state.hash_sum = sum_of(state.hash_sum - before + command_hash_sum(command))


def remarked(
    state: OutboxState, command: CommandRecord, note: str, *causes: Cause | tuple[Cause, str]
) -> list[HistoryRow]:
    """The command's history, with this note and these causes added to its last row."""
    *earlier, last = command.history
    note = f"{last.note}; {note}".removeprefix("; ") if note else last.note
    stated = state.stated(tuple(dict.fromkeys((*last.causes, *command.causes, *causes))))
    return [*earlier, last._replace(note=note, stated=stated)]


def dismiss(state: OutboxState, entry: Entry, follow_up: CommandRecord, note: str) -> None:
    """Let a failed follow-up go the way of other failed commands. Its retention starts now."""
    rows = remarked(state, follow_up, note, Cause.DISMISSED)
    amend(state, entry, follow_up, error=follow_up.error + DISMISSED, rows=rows, finished_ns=entry.time_ns)
    del state.failed_follow_ups[follow_up.resource][follow_up.index]
    state.ended.append(follow_up)
