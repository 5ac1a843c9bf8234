"""What has happened to each line of a bulk run, and the counts of the whole run."""

import asyncio
import math
from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from ...base import errors
from ...base.errors import CommandFailed, FencepostError, Outcome
from ...client.lanes import REFUSALS
from ...outbox.state.causes import Cause
from ...outbox.state.phrases import causes_in
from ..scheduled import NotDue
from .layout import Skipped

PROBLEMS_MAX = 1000
_SKIPPED_CHARACTERS = 80


class Fate(StrEnum):
    """What happened to one input line. Every line that is read gets exactly one of these values."""

    DONE = "done"
    REPLAYED = "replayed"
    """The cluster already had this command."""
    FAILED = "failed"
    """The command was committed, and its execution is known to have failed."""
    REFUSED = "refused"
    """Not executed, and resubmitting it unchanged will not help."""
    NOT_SUBMITTED = "not_submitted"
    """Not executed; it can be resubmitted."""
    UNKNOWN = "unknown"
    """It is not known whether the command was committed or executed. Submitting the same line again is safe."""

    @property
    def words(self) -> str:
        return self.value.replace("_", " ")

    @classmethod
    def of(cls, error: FencepostError) -> Fate:
        """The fate of a line whose submission has raised this error."""
        if error.outcome is Outcome.UNKNOWN:
            return cls.UNKNOWN
        return cls.REFUSED if isinstance(error, REFUSALS) else cls.NOT_SUBMITTED


UNSURE_STATES = (Fate.UNKNOWN.words, Fate.NOT_SUBMITTED.words)
"""With these states in a results file, the cluster may or may not have the row's command."""


class Status(NamedTuple):
    """A command's state, with its result as JSON text and its error."""

    state: str
    result: str = ""
    error: str = ""


class LineOutcome(NamedTuple):
    """How one line has ended."""

    line: int
    operation_id: str
    fate: Fate
    error: FencepostError | None = None
    status: Status | None = None
    """None if the cluster has not given the state of the line's command."""
    is_earlier: bool = False
    """Whether an earlier run or line has submitted the command."""

    @property
    def was_replaced(self) -> bool:
        """Whether the line's command has failed, and another one has taken its place."""
        return self.status is not None and bool(
            self.status.error and Cause.REPLACED in causes_in(self.status.error, self.operation_id)
        )


class Unconfirmed(errors.OutcomeUnknown):
    """The resume file has an outcome for a command that the cluster does not know."""


def repeat_text(first_line: int) -> str:
    return f"it repeats line {first_line}, and runs only once; if it is meant as a second command, give it its own id"


def concerns_one_line(error: FencepostError) -> bool:
    """Any other error concerns the cluster or the connection, and stops the run."""
    return isinstance(error, (*REFUSALS, CommandFailed, Unconfirmed, NotDue))


@dataclass(slots=True)
class Summary:
    stop_on_error: bool = False
    submitted: int = 0
    resumed: int = 0
    """Lines skipped because of the resume file."""
    conflicts: int = 0
    """Refused lines whose id belongs to another command, or has expired."""
    scheduled: int = 0
    """Replayed lines whose command has not run, because it is scheduled for later."""
    replaced: int = 0
    """Lines whose command has replaced another one in this run."""
    failed_earlier: int = 0
    """Lines whose command has failed, and was submitted by an earlier run or line."""
    repeated: int = 0
    """The lines that equal an earlier one."""
    known: Counter[str] = field(default_factory=Counter)
    """In a dry run, the lines whose command the cluster already has, by the command's state. It omits ``repeated``."""
    formatted_numbers: list[str] = field(default_factory=list)
    """The columns that have values such as ``12,50``."""
    ambiguous_dates: list[str] = field(default_factory=list)
    """The columns that have values such as ``04/01/2027``."""
    sums: dict[str, dict[str, str]] = field(default_factory=dict)
    skipped: int = 0
    """A spreadsheet's titles, totals and notes. They are not among the lines."""
    skipped_rows: list[dict[str, Any]] = field(default_factory=list)
    total: int | None = None
    """How many lines the input has, if that is known."""
    reroutes: int = 0
    """How often the client switched to another node."""
    longest_reroute_s: float = 0.0
    """The longest delay that a switch to another node caused."""
    stopped: str = ""
    """Why the run stopped early, if it did."""
    interrupted: bool = False
    unread: int | None = 0
    """The lines that the run did not get to, or None if their number is not known."""
    fates: Counter[Fate] = field(default_factory=Counter)
    problems: list[dict[str, Any]] = field(default_factory=list)
    first_error: FencepostError | None = None
    """The first error that stopped the run."""
    is_cancelled: bool = False
    """Whether someone has cancelled a selection of the run's rows."""
    withdrawn: int | None = None
    """How many more the run has then cancelled itself, or None if it could not."""
    last_line: float = math.inf
    """The last line that may be sent."""
    has_stopped: asyncio.Event = field(default_factory=asyncio.Event)

    def stop(self, why: str, last_line: int = 0, error: FencepostError | None = None) -> None:
        if not self.stopped:
            self.stopped, self.last_line, self.first_error = why, last_line, error
            self.has_stopped.set()

    def stop_as_cancelled(self) -> None:
        if not self.is_cancelled:  # This overrides an invalid line, before which the run would go on sending.
            self.is_cancelled, self.stopped = True, ""
            self.stop("because someone has cancelled a selection of its rows")

    def count(self, ending: LineOutcome, *, stops: bool = False) -> None:
        """An invalid line stops only the lines after it, whereas an outage stops all lines."""
        line, operation_id, fate, error, _, is_earlier = ending
        self.fates[fate] += 1
        self.failed_earlier += is_earlier and fate is Fate.FAILED
        if error is None:
            return
        self.conflicts += isinstance(error, errors.OperationIdReused | errors.OperationIdExpired)
        if len(self.problems) < PROBLEMS_MAX:
            problem = {
                "line": line,
                "id": operation_id,
                "fate": fate.value,
                "code": error.code,
                "message": error.message,
            }
            self.problems.append(problem | ({"replayed": True} if is_earlier else {}))
        if not concerns_one_line(error):
            self.stop(f"at line {line}: {error.code}", error=error)
        elif stops or self.stop_on_error:
            self.stop(f"at line {line}: {error.code}", line)

    def skip(self, line: int, row: Skipped) -> None:
        self.skipped += 1
        if len(self.skipped_rows) < PROBLEMS_MAX:
            self.skipped_rows.append({"line": line, "as": row.what, "text": row.text[:_SKIPPED_CHARACTERS]})

    def close(self, read: int, *, interrupted: bool) -> None:
        """``read`` is how many lines have been taken from the input. The results file has at least those."""
        self.interrupted = interrupted
        if interrupted or self.stopped:
            self.unread = None if self.total is None else max(self.total - self.fates.total(), 0)
            self.fates[Fate.NOT_SUBMITTED] += max((self.total or read) - self.fates.total(), 0)

    def as_dict(self) -> dict[str, Any]:
        return {
            "lines": self.fates.total(),
            "submitted": self.submitted,
            **{fate.value: self.fates[fate] for fate in Fate},
            "conflicts": self.conflicts,
            "resumed": self.resumed,
            "scheduled": self.scheduled,
            "replaced": self.replaced,
            "failed_earlier": self.failed_earlier,
            "repeated": self.repeated,
            "skipped": self.skipped,
            "skipped_rows": self.skipped_rows,
            "sums": self.sums,
            "formatted_numbers": self.formatted_numbers,
            "ambiguous_dates": self.ambiguous_dates,
            "reroutes": self.reroutes,
            "longest_reroute_s": round(self.longest_reroute_s, 6) if self.reroutes else None,
            "stopped": self.stopped or None,
            "cancelled": self.is_cancelled,
            "withdrawn": self.withdrawn,
            "interrupted": self.interrupted,
            "unread": self.unread,
            "problems": sorted(self.problems, key=lambda problem: int(problem["line"])),
        }

    @property
    def exit_code(self) -> int:
        """The exit code for the most serious result of any line.

        In order: 8 if the run was cancelled, which a script must not repeat; 5 for an unknown outcome; 3 or 4 for an
        unavailable cluster; 6 for an id conflict; 8 for a failed command; and 2 for a refused line.
        """
        if self.is_cancelled:
            return 8
        if self.fates[Fate.UNKNOWN]:
            return 5
        if self.first_error is not None:
            return self.first_error.exit_code
        if self.conflicts:
            return 6
        if self.fates[Fate.FAILED]:
            return 8
        if self.fates[Fate.REFUSED]:
            return 2
        return 4 if self.fates[Fate.NOT_SUBMITTED] else 0
