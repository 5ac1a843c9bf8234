"""The leader's rule: from the voters' ballots to the next verdict (docs/reference/machines.md). No clock and no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from ....raft.core.configuration import Configuration
from ....raft.core.messages import Ballot, Outcomes
from ....raft.core.quorum import VoteResult, quorum_value, vote_result
from ....raft.node.apply.verdicts import Abandoned, Scan, Split
from ..applying.marks import ENQUEUES, agree, is_known, without_result
from .origins import is_at_fault, origin


class Tally(NamedTuple):
    """What the leader knows."""

    leader: str
    configuration: Configuration
    ballots: Mapping[str, Ballot]
    """The latest of each voter that has sent one."""
    awaited: Collection[str]
    """The connected voters that can still vote."""
    slow: Collection[str]
    """Those of them that have let the leader wait too long. Only an abandonment still waits for them."""
    absent: Collection[str]
    """The voters that are not connected, or are receiving a copy."""
    same_build: bool
    compares: bool
    """False for the entries of a time when the replicas were split."""
    decided: int
    abandoned: Collection[int]
    term_start: int
    scans: Mapping[int, Scan]
    abandoned_at: int = 0
    """The index of the latest abandonment. Compaction may have taken its entry out of ``abandoned``."""


class Settle(NamedTuple):
    outcomes: Outcomes
    at_once: bool
    """Whether the results may be shown before the record is committed."""
    needed: Collection[str] | None = None
    """The voters on which a firm verdict rests, if there was one. None if no votes were taken."""


class Wait(NamedTuple):
    """More votes are needed for this entry. ``otherwise`` is what to do if they do not come in time."""

    entry: int
    otherwise: Settle | Abandoned | Split
    is_tie: bool
    """Whether the states differ, so that a wrong one may prevail without those votes."""


def decide(tally: Tally) -> Settle | Abandoned | Split | Wait | None:
    """Decide about the first entries after ``tally.decided``. None if there is nothing to decide."""
    ballots, decided = tally.ballots, tally.decided
    if not ballots:
        return None
    if skipped := _skipped(tally):
        return skipped
    # A node applies only what is settled, needs no votes, or went into a copy that a majority needed.
    # A node that has just installed a copy has no marks, so of two that are equally far, the one with more is taken.
    furthest = max(ballots.values(), key=lambda each: (each.applied, -each.after))
    if furthest.applied > decided:
        return Settle(_outcomes(tally, furthest, furthest.applied, firm=furthest.firm), at_once=furthest.firm)
    votes = {node: first for node, each in ballots.items() if (first := _first_vote(each, tally))}
    if not votes:
        return None
    index = min(votes.values())
    voted = {node: ballots[node] for node, first in votes.items() if first == index}
    failed = [node for node, each in voted.items() if index not in each.marks and each.abandons and each.error]
    if failed and _is_majority(tally, failed):
        return _abandoned(voted[node] for node in failed)
    camps = _camps(tally, index, {node: each for node, each in voted.items() if index in each.marks})
    for camp in camps:
        if _is_majority(tally, counted := _independent(index, camp)):
            reached = _agreement(tally, index, counted)
            outcomes = _outcomes(
                tally, next(iter(counted.values())), quorum_value(tally.configuration, reached), firm=True
            )
            return Settle(outcomes, tally.same_build, _needed(tally, reached))
    return _without_majority(tally, index, camps, failed, voted.keys())


def _without_majority(
    tally: Tally, index: int, camps: list[dict[str, Ballot]], failed: list[str], voted: Collection[str]
) -> Settle | Abandoned | Split | Wait | None:
    verdict: Settle | Abandoned | Split
    # An absent voter matters if it could break a tie, or if it may have shown a result under an earlier leader.
    outstanding = {*tally.awaited}.difference(voted)
    # Nodes of one build that have the same state also fail alike.
    fails_oddly = failed and camps and tally.same_build and tally.compares and not _is_majority(tally, camps[0])
    is_tie = len(camps) > 1 or bool(fails_oddly)
    # It also matters if it may return with the entry in ``skip_entries``, and so void a result that was shown.
    # As in ``_skipped``, one voter that skips the entry is enough, if the rest of the majority is stuck there too.
    stuck = {node: each for node in voted if (each := tally.ballots[node]).failed_index == index}
    may_be_skipped = any(not each.error for each in stuck.values()) and _is_majority(tally, [*stuck, *tally.absent])
    needs_absent = is_tie or (may_be_skipped and bool(camps)) or index < tally.term_start
    outvoting = _outvoting(tally, index, camps, voted) if is_tie else {}
    if outvoting and tally.same_build:
        verdict = Settle(_outcomes(tally, next(iter(outvoting.values())), index, firm=True), True, list(outvoting))
    elif is_tie and tally.same_build:
        sides = " and on ".join(map(", ".join, filter(None, [*camps, failed])))
        verdict = Split(f"{subject_of(index, tally.scans)} differs on {sides}")
    elif camps:
        # A success prevails over failures, because only a node that has succeeded can give the others its state.
        camp = outvoting or max(camps, key=lambda each: (len(_independent(index, each)), tally.leader in each))
        reference = max(camp.values(), key=lambda each: is_known(each.marks[index]))
        others = {node: each for node, each in tally.ballots.items() if node in tally.awaited and node in voted}
        through = max(index, min(_agreement(tally, index, {"": reference} | others).values()))
        is_majority = _is_majority(tally, camp) and len(camps) == 1
        verdict = Settle(_outcomes(tally, reference, through, firm=False), is_majority and tally.same_build, ())
        needs_absent &= not is_majority
    elif failed and not outstanding:  # A failure comes at once and a success can take long, so no time limit is fair.
        verdict = _abandoned(tally.ballots[node] for node in failed)
    else:
        return None
    is_open = outstanding.difference(tally.slow) or (needs_absent and tally.absent)
    return Wait(index, verdict, is_tie) if is_open else verdict


def _skipped(tally: Tally) -> Abandoned | None:
    """An entry in ``skip_entries`` that no majority can get past. The operator's word counts even if it is settled."""
    # An older ballot may be stuck at an entry that the log has abandoned since, and that the leader has forgotten.
    since = max(tally.abandoned_at, tally.term_start)
    for ballot in tally.ballots.values():
        if (index := ballot.failed_index) and not ballot.error and index not in tally.abandoned:
            stuck = [
                node for node, each in tally.ballots.items() if each.failed_index == index and each.read_index >= since
            ]
            if _is_majority(tally, stuck):
                return _abandoned([ballot])
    return None


def subject_of(index: int, scans: Mapping[int, Scan]) -> str:
    """What the mark of an entry stands for, in the words of a finding."""
    if (scan := scans.get(index)) is None:
        return f"the outcome of entry {index}"
    return f"the table {scan.table} at entry {index}" if scan.table else f"the schema at entry {index}"


def _first_vote(ballot: Ballot, tally: Tally) -> int:
    """The first undecided entry about which the ballot says anything, or 0."""
    for index in ballot.marks if ballot.votes else ():
        if index > tally.decided:
            return index
    is_open = ballot.failed_index > tally.decided and ballot.failed_index not in tally.abandoned
    return ballot.failed_index if is_open else 0


def _camps(tally: Tally, index: int, ballots: Mapping[str, Ballot]) -> list[dict[str, Ballot]]:
    """Group the nodes by their outcome. One that does not know its mark joins every group."""
    camps: list[dict[str, Ballot]] = []
    unknown = {node: each for node, each in ballots.items() if not (tally.compares and is_known(each.marks[index]))}
    for node in sorted(ballots.keys() - unknown.keys()):
        mark = ballots[node].marks[index]
        for camp in camps:
            if all(agree(mark, each.marks[index], same_build=tally.same_build) for each in camp.values()):
                camp[node] = ballots[node]
                break
        else:
            camps.append({node: ballots[node]})
    return [camp | unknown for camp in camps] or ([unknown] if unknown else [])


def _independent(index: int, camp: Mapping[str, Ballot]) -> dict[str, Ballot]:
    """Leave out each copy whose state comes from the same node as another's, and those that do not know their mark."""
    known = {node: each for node, each in camp.items() if is_known(each.marks[index])}
    by_origin = {origin(node, camp): node for node in known}
    return {node: camp[node] for node in by_origin.values()} or dict(camp)


def _outvoting(tally: Tally, index: int, camps: list[dict[str, Ballot]], voted: Collection[str]) -> dict[str, Ballot]:
    """The majority, copies included, from which one voter differs that must be the one at fault. Empty if none."""
    for camp in camps:
        known = {node: each for node, each in camp.items() if is_known(each.marks[index])}
        odd = [node for node in voted if node not in camp]
        if len(odd) != 1 or not _is_majority(tally, known):
            continue
        # Nodes of two builds are not split, so for them the likelier explanation has to do.
        if is_at_fault(odd[0], known, tally.ballots, if_unsure=not tally.same_build):
            return known
    return {}


def _agreement(tally: Tally, index: int, ballots: Mapping[str, Ballot]) -> dict[str, int]:
    """For each of these nodes, up to which entry it has the outcomes of the first of them."""
    reference, *_ = ballots.values()
    reached = {}
    for node, ballot in ballots.items():
        reached[node] = min(ballot.staged, reference.staged)
        for at, mark in reference.marks.items() if tally.compares and ballot.marks != reference.marks else ():
            other = ballot.marks.get(at, mark)
            is_same = other == mark or (
                is_known(mark) == is_known(other) and agree(mark, other, same_build=tally.same_build)
            )
            if at > index and not is_same:
                reached[node] = min(reached[node], at - 1)
                break
    return reached


def _needed(tally: Tally, reached: Mapping[str, int]) -> list[str]:
    """The nodes that apply at once anyway come first, and then those that are furthest."""
    nodes = sorted(reached, key=lambda node: (node != tally.leader, not tally.ballots[node].is_watched, -reached[node]))
    while _is_majority(tally, nodes[:-1]):
        nodes.pop()
    return nodes


def _outcomes(tally: Tally, ballot: Ballot, through: int, *, firm: bool) -> Outcomes:
    marks = {index: mark for index, mark in ballot.marks.items() if tally.decided < index <= through}
    if not tally.compares:
        marks = {index: mark & ENQUEUES for index, mark in marks.items()}
    elif not tally.same_build:
        marks = {index: without_result(mark) for index, mark in marks.items()}
    build = "" if ballot.inherits else ballot.build
    return Outcomes(tally.decided, max(tally.decided, ballot.after), through, marks, build, firm, 0)


def _abandoned(failed: Iterable[Ballot]) -> Abandoned:
    ballot = min(failed, key=lambda each: each.error)
    return Abandoned(ballot.failed_index, ballot.error, ballot.failed_version, ballot.build)


def _is_majority(tally: Tally, nodes: Iterable[str]) -> bool:
    return vote_result(tally.configuration, dict.fromkeys(nodes, True)) is VoteResult.WON


def split_for(ballots: Mapping[str, Ballot], voters: Collection[str], split_index: int) -> Split | None:
    """Whether the nodes that have given way must go on with their own states."""
    differing = {node: each for node, each in sorted(ballots.items()) if each.differs_at > split_index}
    for node, each in differing.items():
        if each.disputes:
            return Split(f"on {node}, {each.difference}")
    # A node that had given way is able again once it reads that its state is kept.
    unable = {node for node, each in ballots.items() if not each.able and each.read_index >= split_index}
    if differing and unable.issuperset(voters):
        node, each = next(iter(differing.items()))
        return Split(f"no voter has a state that matches the log; on {node}, {each.difference}")
    return None
