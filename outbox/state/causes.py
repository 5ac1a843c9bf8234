"""Why a command has changed. Every decision reads these causes, and notes and errors are only displayed.

Those texts come from handlers, targets and operators, who could otherwise steer a command by their choice of words.
"""

from enum import StrEnum


class Cause(StrEnum):
    """A fact about a history row, an attempt's outcome or a kept ending. The values are stored, and never reused."""

    # What the resource has answered.
    ID_REUSED = "id-reused"
    """Its ledger has applied another command under the id."""
    KEY_REUSED = "key-reused"
    """The target says that the idempotency key was used for another request, which may have been executed."""
    SUPERSEDED = "superseded"
    """Its ledger has refused the command, because the lane has applied a later one."""
    LANE_MOVED = "lane-moved"
    """The lane has applied a later command, and nothing shows whether it has applied this one."""
    STORED_ANSWER = "stored-answer"
    """The refusal is only the repeat of an earlier request's answer."""
    ID_KNOWN = "id-known"
    """The success is that of an earlier use of the id."""
    UNKNOWN_FIELD = "unknown-field"
    """The payload has a field that the handler's type lacks."""

    # Why an attempt has had no answer.
    LEADER_LOST = "leader-lost"
    WORKER_LOST = "worker-lost"
    WORKER_SLOW = "worker-slow"
    """The leader or a load balancer has stopped waiting for the worker."""

    # What somebody has asked for.
    CANCEL_ASKED = "cancel-asked"
    """The cancellation could not end the command at once."""
    BY_MACHINE = "by-machine"
    BY_SOURCE = "by-source"
    """A source's row has cancelled the command. The subject is the source's name."""
    EXPIRED = "expired"
    REDRIVEN = "redriven"
    RESOLVED_DONE = "resolved-done"
    RESOLVED_FAILED = "resolved-failed"
    DISMISSED = "dismissed"
    """An operator has discarded a failed follow-up."""
    REPLACED = "replaced"
    CONTRADICTED = "contradicted"
    """An attempt has succeeded after the command's ending. The subject is its number."""

    # What follows from a restore or a failover.
    UNRECORDED = "unrecorded"
    """An attempt may have been applied without a record in this log."""
    CONFIRMED = "confirmed"
    """An operator's word that the lost time gave the command no effect. The subject is the incarnation after it."""
    PASSED = "passed"
    """A later command of the lane took effect before the restore."""
    DROPPED = "dropped"
    """The follow-up's resource may have had a later ending. A dropped follow-up gets none of its own."""
    RENAMED = "renamed"
    """The subject is an id that the follow-up had before the restore."""
    KEPT_SUCCESS = "kept-success"
    """The command was redriven only to take the success that a source has kept."""
    ROW_LOST = "row-lost"


type Causes = tuple[Cause | tuple[Cause, str], ...]
"""Causes, some of them with a subject."""


def subjects(causes: Causes, cause: Cause) -> list[str]:
    return [each[1] for each in causes if isinstance(each, tuple) and each[0] is cause]


def without(causes: Causes, cause: Cause) -> Causes:
    return tuple(each for each in causes if each is not cause)


def kind_of(each: Cause | tuple[Cause, str]) -> Cause:
    return each[0] if isinstance(each, tuple) else each


def extended(stated: Causes | None, *more: Cause) -> Causes | None:
    """An entry's causes and those of its rule. An entry that states none makes a row that states none."""
    return None if stated is None else (*more, *stated)
