"""Decides which verdicts are acceptable in a story. It uses the nodes' programs and files, not their own opinions."""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Sequence
from math import inf, log2
from typing import NamedTuple

from .rules import FLIPPED, Flaws, History

LOGIC = {"logic", "fee", "random"}
"""The traits that change what a payment writes."""
ALIKE = {"result", "digest", "reworded"}
"""The traits that give no node a reason to stall, whichever nodes have them."""
ABSENT_S = 4
"""A voter that is away for less than this still counts as voting against an edited file, because the leader waits for
it in a tie."""
CONFIRMED_S = 5
"""Once all voters have been present for this long, a scan has confirmed a copy."""
SPLIT_WITHIN_S = 10
"""A split may be based on votes that are up to this old."""
PAUSE_S = 0.5
"""The first pause between two copies, which is one election timeout."""
SPARE_COPIES = 2
"""How many copies are tolerated beyond what the doubling pauses allow. A node resets its pauses when it learns of a
member's restart, and it may learn of that late."""


class Voter(NamedTuple):
    name: str
    traits: frozenset[str] = frozenset()
    flaws: Flaws = frozenset()
    is_present: bool = True
    is_ready: bool = True
    is_stalled: bool = False
    is_behind: bool = False
    """Whether the leader has compacted entries that this node lacks, so that its own state cannot catch up."""

    def program(self, traits: set[str]) -> Hashable:
        return self.name if "random" in self.traits else self.traits & traits

    @property
    def edits(self) -> Flaws:
        """The flaws that come from editing the file. A flipped bit is excluded, because checksums detect it."""
        return self.flaws - {FLIPPED}


class Majorities:
    def __init__(self, history: History, now: Callable[[], float]) -> None:
        self._history, self._now = history, now
        self._voters: Sequence[Voter] = ()
        self.shaken: set[str] = set()
        """The nodes that the story has given a reason to stall, other than an edit. Only their stalls are believed."""
        self._present_s: dict[str, float] = {}
        self._copied_s: dict[str, float] = defaultdict(lambda: -inf)
        self._divided_s = -inf
        """The last time at which no majority of the voters, present or absent, had the same logic and rows."""
        self._unequal_s = -inf
        """The last time at which two voters differed in logic or rows. Random values are ignored, as no answer has
        one."""
        self._may_have_lost = False
        """Whether an edited state may have won a vote. This stays true until all voters are ready and none has the
        edit, because the edited file itself may already have been replaced."""
        self._repairs: dict[str, list[float]] = defaultdict(list)
        """The times at which each node took a copy after giving way, since its pauses were last reset."""

    def look(self, voters: Sequence[Voter], *, is_split: bool = False) -> None:
        """Call this regularly, and whenever a program or a file has changed."""
        now, history, self._voters = self._now(), self._history, voters
        self._present_s |= {each.name: now for each in voters if each.is_present}
        if not all(each.is_present for each in voters):
            self._copied_s |= {name: now for name, at_s in self._copied_s.items() if now < at_s + CONFIRMED_S}
        programs = {each.traits - ALIKE for each in voters}
        if len(programs) > 1 or any(each & {"random", "skip"} for each in programs):
            self.shaken.update(each.name for each in voters)
        else:
            self.shaken.difference_update(each.name for each in voters if each.is_ready and FLIPPED not in each.flaws)
        # Each table is compared separately. If two nodes have edits in different tables, each table still has a
        # majority.
        for table in ("accounts", "journal"):
            sides = [(each.program(LOGIC), *sorted(flaw for flaw in each.edits if table in flaw)) for each in voters]
            if not self._has_majority(sides):
                self._divided_s = now
        if len({(each.traits & LOGIC - {"random"}, each.edits) for each in voters}) > 1:
            self._unequal_s = now
        if is_split and now < self._unequal_s + SPLIT_WITHIN_S:
            history.excuses.add("split")
        self._look_at_votes([each for each in voters if not (each.is_behind or self._lacks_state(each))])
        if not self._has_majority([None for each in voters if not self._has_given_way(each)]):
            self.pauses_end()  # Without a majority, the leader lets the nodes that gave way take copies at once.

    def _look_at_votes(self, able: Sequence[Voter]) -> None:
        """``able`` are the voters that could reach the next entry with their own state."""
        now, history = self._now(), self._history
        awaited = [each for each in able if now < self._present_s.get(each.name, -inf) + ABSENT_S]
        for edit in {edit for each in self._voters for edit in each.edits}:
            if not self._majority_among([each for each in awaited if edit not in each.flaws]):
                history.may_win.add(edit)
        self._may_have_lost &= not all(each.is_ready for each in self._voters)
        self._may_have_lost |= any(each.flaws & history.may_win for each in self._voters)
        if self.shaken or any(each.flaws for each in self._voters):
            majority = self._majority_among([each for each in able if each.is_present])
            # An entry is settled by the first votes that form a majority, so any node with an unconfirmed copy may have
            # cast a deciding vote.
            if not majority or any(now < self._copied_s[each.name] + CONFIRMED_S for each in majority):
                history.causes.add("no firm majority")

    def _has_majority(self, sides: Sequence[Hashable]) -> bool:
        return 2 * max(Counter(sides).values(), default=0) > len(self._voters)

    def _majority_among(self, voters: Sequence[Voter]) -> list[Voter]:
        """The group among ``voters`` that agrees on every entry and is a majority of the cluster; empty if none is."""
        sides: dict[Hashable, list[Voter]] = defaultdict(list)
        for each in voters:
            sides[each.program({*LOGIC, "raising", "skip"}), each.flaws].append(each)
        return next((side for side in sides.values() if 2 * len(side) > len(self._voters)), [])

    def _has_given_way(self, voter: Voter) -> bool:
        """Whether the node is stalled, and the story explains that."""
        return voter.is_stalled and bool(voter.name in self.shaken or voter.flaws or self._may_have_lost)

    def _lacks_state(self, voter: Voter) -> bool:
        return FLIPPED in voter.flaws or self._has_given_way(voter)

    def split(self, reason: str) -> None:
        """The leader is about to record a split."""
        if self._now() < self._divided_s + SPLIT_WITHIN_S:
            self._history.causes.add("split without a majority")
        elif all(map(self._has_given_way, self._voters)):
            self._history.causes.add("split against the log")
            self._history.excuses.add("split")
        else:
            self._history.problems.append(f"a split although a majority computes the same outcomes: {reason}")

    def stranded(self) -> None:
        """A finding asks the operator to choose a state, because no voter has one to give."""
        if sound := [each.name for each in self._voters if not self._lacks_state(each)]:
            self._history.problems.append(f"the operator must choose a state although {sound} should have one")
        self._history.excuses.add("keep")

    def overruled(self, message: str) -> None:
        if "no firm majority" not in self._history.causes:
            self._history.problems.append(f"false alarm, since a majority without copies has always voted: {message}")

    def copied(self, name: str, before: Flaws, after: Flaws, *, had_given_way: bool) -> None:
        now, history = self._now(), self._history
        self._copied_s[name] = now
        has_lost = had_given_way and before < after and name not in self.shaken
        if has_lost:
            history.causes.add("a sound node has lost")
        for edit in after - before:
            history.spread_by.setdefault(edit, "tie" if has_lost else "copy")
        if had_given_way:
            (times := self._repairs[name]).append(now)
            # The pause between copies doubles, so their number may grow only with the logarithm of the time.
            if len(times) > 1 + log2(1 + (now - times[0]) / PAUSE_S) + SPARE_COPIES:
                history.problems.append(f"{name} has taken {len(times)} copies in {now - times[0]:.1f} s")

    def pauses_end(self) -> None:
        self._repairs.clear()
