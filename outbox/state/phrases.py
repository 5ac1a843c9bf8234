"""The phrases that stand for causes in what was stored below feature level 10. Nothing else may search for them.

Nodes of a cluster at such a level must write the same words, and draw the same conclusions from them. So neither the
phrases nor :func:`causes_in` can change.
"""

import re
from functools import lru_cache

from .causes import Cause, Causes
from .related_ids import replacement_id

ID_REUSED = "OPERATION_ID_REUSED"
SUPERSEDED = "LANE_SUPERSEDED"
LANE_FORGOTTEN = "LANE_FORGOTTEN"
KEY_REUSED = "its key was used for another request"
STORED_ANSWER = " (the resource's stored answer)"
ID_KNOWN = "the resource knew the id already, and answered from its record of an earlier request"
TOOK_OVER = "took over from token"
WORKER_LOST = "no answer from a worker"
CANCEL_ASKED = "asked to be cancelled"
BY_ENTRY = "cancelled by entry "
THROUGH_SOURCE = "cancelled through source"
EXPIRED = "its deadline passed"
REDRIVEN = "redriven"
RESOLVED = "resolved as"
DISMISSED = " (dismissed by an operator)"
CONTRADICTED = "contradicted by the late success of attempt "
UNRECORDED = "an attempt may have been applied without a record, for example before a restore"
CONFIRMED = "confirmed as not applied before incarnation "
PASSED = "not executed: a later command of its lane took effect before the restore"
DROPPED = "not executed: the resource may have had a later ending of its command before the restore"
RENAMED = "not executed yet: before the restore it was "
KEPT_SUCCESS = "it had succeeded before the restore"
ROW_LOST = "its row was lost"

_SLOW = "timed out after|HTTP 504"
_PATTERNS = {
    Cause.ID_REUSED: rf"\A{ID_REUSED}",
    Cause.KEY_REUSED: KEY_REUSED,
    Cause.SUPERSEDED: rf"\A{SUPERSEDED}",
    Cause.LANE_MOVED: f"{LANE_FORGOTTEN}|.{SUPERSEDED}",
    Cause.STORED_ANSWER: rf"{re.escape(STORED_ANSWER)}\z",
    Cause.ID_KNOWN: rf"\A{ID_KNOWN}\z",
    Cause.LEADER_LOST: TOOK_OVER,
    Cause.WORKER_LOST: rf"\A(?!.*(?:{_SLOW})).*{WORKER_LOST}",
    Cause.WORKER_SLOW: rf"\A(?=.*(?:{_SLOW})).*{WORKER_LOST}",
    Cause.CANCEL_ASKED: CANCEL_ASKED,
    Cause.BY_MACHINE: rf"\A{BY_ENTRY}",
    Cause.BY_SOURCE: f"{THROUGH_SOURCE} '([^']*)'",
    Cause.EXPIRED: rf"\A{EXPIRED} (?:before attempt [0-9]+|while it was in doubt; .*asked by its leader)(?:\z|; )",
    Cause.REDRIVEN: rf"\A{REDRIVEN}",
    Cause.RESOLVED_DONE: rf"\A{RESOLVED} done",
    Cause.RESOLVED_FAILED: rf"\A{RESOLVED} failed",
    Cause.DISMISSED: rf"{re.escape(DISMISSED)}\z",
    Cause.CONTRADICTED: f"{CONTRADICTED}(?:([0-9]+), with the result )?",
    Cause.UNRECORDED: rf"\A{UNRECORDED}\z",
    Cause.CONFIRMED: f"{CONFIRMED}([0-9]+): ",
    Cause.PASSED: PASSED,
    Cause.DROPPED: DROPPED,
    Cause.KEPT_SUCCESS: rf"{KEPT_SUCCESS}\z",
    Cause.ROW_LOST: ROW_LOST,
}


def replaced_note(successor: str) -> str:
    """The suffix for the error of a command that was replaced."""
    return f" (replaced by {successor})"


@lru_cache(maxsize=1024)
def causes_in(text: str, operation_id: str = "") -> Causes:
    """The causes of a note or an error that was stored without any. Only an error needs its command's id."""
    found: list[Cause | tuple[Cause, str]] = []
    for cause, pattern in _PATTERNS.items():
        found += ((cause, each[1] or "") if each.re.groups else cause for each in re.finditer(pattern, text, re.DOTALL))
    if operation_id and (successor := replacement_id(operation_id)) and text.endswith(replaced_note(successor)):
        found.append(Cause.REPLACED)
    if text.startswith(RENAMED):
        found += ((Cause.RENAMED, name) for name in text.removeprefix(RENAMED).split())
    return tuple(found)


def stated_or_in(stated: Causes | None, text: str, operation_id: str = "") -> Causes:
    return (causes_in(text, operation_id) if text else ()) if stated is None else stated


def error_for(causes: Causes, text: str, operation_id: str) -> str:
    """``text`` with the phrases for the causes of an ending, so that they hold in a log of any level."""
    starts = {Cause.ID_REUSED: ID_REUSED, Cause.SUPERSEDED: SUPERSEDED, Cause.LANE_MOVED: LANE_FORGOTTEN}
    starts |= {Cause.KEY_REUSED: KEY_REUSED, Cause.PASSED: PASSED, Cause.DROPPED: DROPPED, Cause.ROW_LOST: ROW_LOST}
    ends = {Cause.STORED_ANSWER: STORED_ANSWER, Cause.DISMISSED: DISMISSED}
    ends[Cause.REPLACED] = replaced_note(replacement_id(operation_id))
    start = "".join(f"{phrase}: " for cause, phrase in starts.items() if cause in causes)
    return start + text + "".join(phrase for cause, phrase in ends.items() if cause in causes)
