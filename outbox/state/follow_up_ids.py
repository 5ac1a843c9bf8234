"""The ids of follow-ups. They are replicated state, so a change to either form needs a new feature level.

A *stable* id depends on the command, its ending and its round (see ``rounds``), but on no log entry. A restored log
therefore gives an ending the id that the lost log gave it, and the follow-up's resource recognises the repeat.

A *positional* id depends on the log entry that ended the command, and so is new in every log. It is used below feature
level 8, and in the two cases that :func:`new_follow_up_id` names.
"""

import hashlib
from collections.abc import Iterator
from itertools import pairwise

from ...base.levels import STABLE_IDS_LEVEL
from .bookkeeping import HISTORY_ROWS_MAX
from .on_end import FOLLOW_UP_PREFIX, MACHINE, is_follow_up_id
from .operation_id import has_uuid_variant, time_in_id_ns
from .record import CommandRecord, HistoryRow
from .state import FollowUp, OutboxState

_TAG = "57ab1e1d"
"""Eight digits in the middle of every stable id, which tell it from a positional one."""
_TAG_AT = len(FOLLOW_UP_PREFIX) + 12
DEV_INCARNATIONS_FROM = 1 << 32
"""``fencepost dev`` makes the incarnation of each new log from the time. Its runs must not share follow-up ids."""
_TRIMMED_MAX = 8
"""A full history drops old rows. A follow-up is still found if up to this many earlier endings in the same state have
been dropped."""


def is_stable_id(operation_id: str) -> bool:
    return operation_id.startswith(_TAG, _TAG_AT) and is_follow_up_id(operation_id)


def stable_id(state: OutboxState, command: CommandRecord, ending: str, count: int) -> str:
    """The follow-up's id for a command that enters the state ``ending``, and has done so ``count`` times before."""
    text = f"{ending}:{count}:{_identity(state, command)}:{command.operation_id}"
    digits = hashlib.blake2b(text.encode(), digest_size=12).hexdigest()
    return f"{FOLLOW_UP_PREFIX}{digits[:12]}{_TAG}{digits[12:]}"


def _identity(state: OutboxState, command: CommandRecord) -> str:
    """A text that distinguishes the command from other commands that have had the same id.

    The text stays the same if the command is submitted again to a restored log.
    """
    name = command.operation_id
    if is_follow_up_id(name):
        # A follow-up's id is never reused. Its digest is left out, because the result that it reports may differ after
        # a restore.
        return ""
    if time_in_id_ns(name) and has_uuid_variant(name):
        return command.digest.hex()  # A UUIDv7 cannot be reused: it is refused once its command is forgotten.
    first = state.incarnations[0][1] if state.incarnations else 0
    return f"{command.digest.hex()}:{state.rounds.of(command.index)}:{first if first >= DEV_INCARNATIONS_FROM else 0}"


def _positional_id(state: OutboxState, command_id: str, ending: HistoryRow) -> str:
    """The hash includes the incarnation, because log indexes repeat after a restore."""
    text = f"{incarnation_of(state, ending)}:{ending.index}:{ending.time_ns}:{command_id}"
    return FOLLOW_UP_PREFIX + hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


def incarnation_of(state: OutboxState, made: HistoryRow | CommandRecord) -> int:
    """The incarnation that has made this ending or follow-up.

    A new leader gives indexes to inherited follow-ups before it records its own incarnation, so they count as made by
    the earlier one.
    """
    return next((number for since, number in reversed(state.incarnations) if since < made.index), 0)


def times_entered(command: CommandRecord, ending: str, before: HistoryRow) -> int:
    """How often the command had entered the state ``ending`` before this row of its history."""
    changes = (row for earlier, row in pairwise(command.rows) if row.state != earlier.state)
    return sum(row.state == ending and row.index < before.index for row in changes)


def new_follow_up_id(state: OutboxState, command: CommandRecord, resource: str) -> str:
    """The id of the follow-up for the ending that the command has just had.

    The id is positional in two cases. The first is a follow-up for the state machine, which must be delivered again
    after a restore, because the machine is restored too. The second is a stable id that is already in use, which
    happens if an earlier ending was trimmed from a long history.
    """
    row = command.rows[-1]
    if state.level >= STABLE_IDS_LEVEL and resource != MACHINE:
        name = stable_id(state, command, row.state, times_entered(command, row.state, row))
        if name not in state.index_queue and name not in state.commands:
            return name
    return _positional_id(state, command.operation_id, row)


def follow_up_id_of(state: OutboxState, command: CommandRecord, ending: HistoryRow) -> str:
    """The id of the follow-up that reports the history row ``ending``. That follow-up may not exist any more."""
    for name in _stable_candidates(state, command, ending) if state.level >= STABLE_IDS_LEVEL else ():
        # A follow-up has the same time as its ending. A candidate with a different time belongs to another ending.
        if isinstance(waiting := state.index_queue.get(name), FollowUp):
            if waiting.time_ns == ending.time_ns:
                return name
        elif (placed := state.commands.get(name)) and placed.submitted_ns == ending.time_ns:
            return name
    return _positional_id(state, command.operation_id, ending)


def _stable_candidates(state: OutboxState, command: CommandRecord, ending: HistoryRow) -> Iterator[str]:
    """The stable ids that the follow-up of ``ending`` can have.

    An id depends on the number of earlier endings, and a full history may have dropped some of those since.
    """
    count, trimmed = times_entered(command, ending.state, ending), len(command.rows) >= HISTORY_ROWS_MAX
    return (stable_id(state, command, ending.state, count + more) for more in range(1 + trimmed * _TRIMMED_MAX))
