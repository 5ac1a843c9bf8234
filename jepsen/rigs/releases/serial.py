"""What ``apply_on="leader"`` promises, beyond the rules of every run. Nothing here is excused.

The journal gives the serial order of the payments. Each run of ``apply`` makes a unique stamp, which shows from which
run an answer, a row or a mail has come.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from .majorities import Majorities, Voter
from .program import FIRED, SET, SHAKY_CENTS
from .rules import NOT_REPLAYED, Flaws, History, Payment, State

ODD_MAY_STAND = "odd node lost in a tie"
_DECLINED = re.compile(r"declined at position (\d+) with balance (-?\d+)")


class Promises(Majorities):
    """With ``apply_on="leader"``, no release makes nodes differ. Only the nodes in ``suspects`` may give way."""

    def __init__(self, history: History, now: Callable[[], float], *, may_split: bool) -> None:
        super().__init__(history, now)
        self.may_split = may_split
        """Whether every node still runs a program that stores random values."""
        self.suspects: set[str] = set()
        """The nodes whose file or SQL function the story has spoiled, until they have healed."""
        self.odd: set[str] = set()
        """The suspects on which the SQL function ``echo`` returns a wrong value."""

    def look(self, voters: Sequence[Voter], *, is_split: bool = False) -> None:
        """Widen what is allowed while the nodes outside ``odd`` are no majority.

        An entry may then be abandoned, and the sound nodes that have replayed it give way. If an odd node is lost at
        that time, it may already have answered a caller, using the vote of a node that is now absent. Its rows must
        then be kept.
        """
        others = [each for each in voters if each.name not in self.odd]
        able = [each for each in others if each.is_present and each.is_ready and not each.is_behind]
        if self.odd and 2 * len(able) <= len(voters):
            self.suspects.update(each.name for each in others)
            if any(each.name in self.odd and not each.is_present for each in voters):
                self._history.causes.add(ODD_MAY_STAND)

    def split(self, reason: str) -> None:
        if self.may_split:
            self._history.causes.add("split without a majority")
        else:
            self._history.problems.append(f"the replicas are split: {reason}")

    def stranded(self) -> None:
        if not self.may_split:
            self._history.problems.append("the operator must choose a state")

    def overruled(self, message: str) -> None:
        if not (self.may_split or self.suspects):
            self._history.problems.append(f"a sound node is overruled: {message}")

    def copied(self, name: str, before: Flaws, after: Flaws, *, had_given_way: bool) -> None:
        if had_given_way and not self.may_split and name not in self.suspects:
            self._history.problems.append(f"{name} has given way and taken a copy, although it was sound")


def disorders(history: History, final: State) -> Iterator[str]:
    """Each answer, row, mail and timer must come from the one run of its payment that has counted."""
    if [row.position for row in final.journal] != list(range(1, len(final.journal) + 1)):
        yield "a row was computed from one that the journal lacks"
    # Before the switch, the salt is a number or nothing, and a receipt has no stamp.
    salts = {row.id: rest[0] for row, rest in zip(final.journal, final.rest, strict=True)}
    stamps = {name: salt if isinstance(salt, str) else "" for name, salt in salts.items()}
    if ODD_MAY_STAND in history.causes:  # An odd function adds its node's name to the stamp.
        stamps = {name: stamp.partition(" on ")[0] for name, stamp in stamps.items()}
    for payment in history.payments:
        if problem := _problem_of(payment, stamps.get(payment.id), history, final):
            yield f"{problem}: {payment}; the journal has the stamp {stamps.get(payment.id)!r}"
    timers = Counter(final.timers)
    for name in sorted({each.split()[0] for each in timers}):
        if (times := (timers[f"{name} {SET}"], timers[f"{name} {FIRED}"])) != (1, 1) or name not in stamps:
            yield f"the timer of {name} was set {times[0]} times and has fired {times[1]} times"


def _problem_of(payment: Payment, stamp: str | None, history: History, final: State) -> str:
    if len(payment.details) > 1:
        return "a retry got the answer of another run"
    if NOT_REPLAYED in payment.refusals and payment.cents != SHAKY_CENTS:
        return "sound SQL was not replayed"
    if stamp is not None and payment.details - {stamp}:
        return "the answer is not from the run that has written the row"
    if stamp is not None and history.stamps_mailed.get(payment.id) != {stamp}:
        return "the mail is not from the run that has written the row"
    if seen := _DECLINED.search("".join(payment.details)):
        position, balance = map(int, seen.groups())
        if position > len(final.journal) or final.balances_at(position)[payment.account] != balance:
            return "it was declined on a state that has never existed"
    return ""
