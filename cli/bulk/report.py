"""Prints the problems of a bulk run as they occur, and its summary."""

from collections import Counter
from collections.abc import Iterable
from decimal import Decimal

from ...base.errors import OperationIdReused
from ...base.values import shown
from ...outbox.state.command_state import CommandState
from ..output import Renderer
from .summary import Fate, LineOutcome, Summary

PROBLEMS_SHOWN = 20
_REPEATS_SHOWN = 5
_SKIPPED_SHOWN = 10

_ALWAYS_SHOWN = ("lines", "submitted", *(fate.value for fate in Fate), "conflicts", "resumed")
_SHOWN_IF_ANY = ("replaced", "failed_earlier", "repeated", "skipped")
_TO_REPLACE = "if a row's command has failed, correct the row and pass --replace failed"
_TO_GO_ON = "to go on, correct or remove the rows that must not run, and submit the file with --replace cancelled"


class Report:
    def __init__(self, render: Renderer, summary: Summary, cancel: str, *, replaces: bool) -> None:
        """``cancel`` ends the sentence that says how to cancel what the run has submitted."""
        self._render, self._summary, self._cancel, self._replaces = render, summary, cancel, replaces
        self._shown: Counter[str] = Counter()
        self._not_shown = 0
        self._may_replace = False
        self._outages: set[str] = set()

    def problem(self, ending: LineOutcome) -> None:
        """Call this for each line that ended with an error, or whose command has failed or has an error."""
        is_conflict = isinstance(ending.error, OperationIdReused)
        self._may_replace |= is_conflict or (
            (ending.fate is Fate.FAILED or not ending.error) and not ending.was_replaced
        )
        if (error := ending.error) is None:
            return
        if ending.fate is Fate.NOT_SUBMITTED:
            # All lines in flight get the same cluster error: show it once.
            if error.code in self._outages:
                return
            self._outages.add(error.code)
        fate = f"{ending.fate.words} earlier" if ending.is_earlier else ending.fate.words
        self.warn(ending.line, ending.operation_id, f"{fate}: {error.code}: {error.message}")

    def warn(self, line: int, operation_id: str, text: str) -> None:
        if self._render.machine:
            return
        if self._shown.total() >= PROBLEMS_SHOWN or self._shown[text] >= _REPEATS_SHOWN:
            self._not_shown += 1
        else:
            self._shown[text] += 1
            self._render.warning(f"line {line}{' ' if operation_id else ''}{operation_id}: {text}")

    def show_check(self, unchecked: list[str], *, knows_ids: bool) -> None:
        """The summary of a dry run. Its valid lines include those that would be ``replayed``."""
        summary, found = self._summary, self._summary.as_dict()
        repeated, replayed, in_doubt = summary.repeated, summary.known.total(), summary.known[CommandState.IN_DOUBT]
        valid = summary.fates[Fate.DONE] - repeated
        counts = {"lines": found["lines"], "valid": valid, "repeated": repeated, "refused": found["refused"]}
        counts |= {"conflicts": found["conflicts"], "new": valid - replayed, "replayed": replayed}
        if not knows_ids:
            counts |= {"new": None, "replayed": None}
        others: tuple[str, ...] = (
            "replaced",
            "failed_earlier",
            "formatted_numbers",
            "ambiguous_dates",
            "stopped",
            "interrupted",
        )
        others += ("skipped", "skipped_rows", "sums")
        body = (
            counts
            | {key: found[key] for key in (*others, "unread", "problems")}
            | {"in_doubt": in_doubt, "unchecked": unchecked}
        )
        footer = self._remarks("would only be replayed", "valid")
        if in_doubt:
            footer.append(
                f"in doubt: {in_doubt} of the replayed commands; a real run stops there until they are resolved"
            )
        for each in unchecked:  # TSV output has no footer, so it gets warnings instead.
            (self._render.warning if self._render.format == "tsv" else footer.append)(f"not checked: {each}")
        footer += [*self._next_step(), "this was a dry run: nothing was submitted"]
        self._warn_of_more()
        self._render.show("BulkCheck", body, self._columns(counts), footer=footer)

    def show_summary(self) -> None:
        summary = self._summary
        footer = self._remarks("were only replayed", "done or replayed")
        if summary.scheduled:
            footer.append(f"scheduled for later, and not run yet: {summary.scheduled} of the replayed commands")
        if summary.reroutes:
            times = "once" if summary.reroutes == 1 else f"{summary.reroutes} times"
            footer.append(f"the leader changed {times}; the longest pause was {summary.longest_reroute_s:.1f} s")
        is_open = summary.is_cancelled or (summary.fates[Fate.UNKNOWN] and (summary.interrupted or summary.stopped))
        if summary.withdrawn is not None:
            footer.append(f"the run has cancelled the rest of the rows that it had sent: {summary.withdrawn}")
        elif is_open:
            footer.append(f"commands that were committed still run; if the file is wrong{self._cancel}")
        if summary.is_cancelled:
            footer.append(_TO_GO_ON)
        elif summary.fates[Fate.UNKNOWN] or summary.first_error or summary.interrupted:
            footer.append("run the same command again: operation ids make it safe")
        footer += self._next_step()
        footer += sorted({f"see: fencepost explain {problem['code']}" for problem in summary.problems})
        self._warn_of_more()
        self._render.show("BulkSummary", summary.as_dict(), self._columns(_ALWAYS_SHOWN), footer=footer)

    def _warn_of_more(self) -> None:
        if self._not_shown:
            self._render.warning(f"{self._not_shown} more; -o json or --results lists them")

    def _columns(self, counts: Iterable[str]) -> list[str]:
        keys = [*counts]
        if self._render.format == "table":  # TSV gets no optional columns, because scripts read it by position.
            keys += [key for key in _SHOWN_IF_ANY if getattr(self._summary, key) and key not in keys]
        return [key.replace("_", " ") for key in keys]

    def _remarks(self, replayed: str, accepted: str) -> list[str]:
        summary = self._summary
        skipped = summary.skipped_rows[:_SKIPPED_SHOWN]
        remarks = [f"skipped line {each['line']}, {each['as']}: {shown(each['text'])}" for each in skipped]
        if summary.skipped > len(skipped):
            remarks.append(f"skipped {summary.skipped - len(skipped)} more; -o json or --results lists them")
        names = ", ".join(map(repr, summary.formatted_numbers + summary.ambiguous_dates))
        if names and not summary.stopped:
            remarks.append(f"converted to plain numbers and dates: {names}")
        for name, sums in summary.sums.items():
            of = " in the lines that were read" * (summary.unread != 0)
            part = f", of which {sums['accepted']} is {accepted}" * (Decimal(sums["all"]) != Decimal(sums["accepted"]))
            remarks.append(f"sum of {name!r}{of}: {sums['all']}{part}")
        if summary.failed_earlier:
            remarks.append(f"the lines that failed earlier {replayed}, not executed again")
        if self._may_replace and not (self._replaces or summary.is_cancelled):
            remarks.append(_TO_REPLACE)
        if summary.stopped or summary.interrupted:
            what = "interrupted" if summary.interrupted else f"stopped {summary.stopped}"
            count = f"{summary.unread} " if summary.unread else ""
            remarks.append(what if summary.unread == 0 else f"{what}; {count}later lines were not read")
        return remarks

    def _next_step(self) -> list[str]:
        error = self._summary.first_error
        return [f"  {line}" for line in (*error.tried, error.next_step) if line] if error else []
