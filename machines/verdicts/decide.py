"""The leader's rule: from the voters' reports to the next verdict (docs/contributing/machines.md).

No clock and no I/O.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from ...api.proposals.envelope import was_not_replayed
from ...raft.core.configuration import Configuration
from ...raft.core.quorum import VoteResult, quorum_value, vote_result
from ...raft.node.apply.verdicts import Abandoned, Scan, Split
from ..applying.marks import ENQUEUES, agree, as_told, has_result, is_known, without_result
from .messages import Outcomes, Report

Camp = dict[str, Report]
"""The voters that have the same outcome of one entry. The leader comes first if it is among them."""


class Tally(NamedTuple):
    """What the leader knows."""

    leader: str
    configuration: Configuration
    reports: Mapping[str, Report]
    """The latest of each voter that has sent one."""
    decided: int
    """Every entry up to this index has its outcome."""
    term_start: int
    """An entry before this index is from an earlier leader, which may have shown its result without recording it."""
    awaited: Collection[str] = ()
    """The connected voters that can still vote."""
    absent: Collection[str] = ()
    """The voters that are not connected, or are receiving a copy."""
    slow: Collection[str] = ()
    """The voters that have let the leader wait too long, and have not caught up since."""
    same_build: bool = True
    """Whether all voters run the same program. Otherwise a release is under way."""
    compares: bool = True
    """False for the entries of a time when the replicas were split."""
    compared_index: int = 0
    """A scan has confirmed the copies from before this index."""
    scans: Mapping[int, Scan] = {}
    abandoned: Collection[int] = ()
    abandoned_at: int = 0
    """The index of the latest abandonment. Compaction may have taken its entry out of ``abandoned``."""
    on_leader: bool = False
    """Whether only the leader runs the program. The program then cannot cause a tie, so a copy ends it for good."""


class Settle(NamedTuple):
    outcomes: Outcomes
    at_once: bool
    """Whether the results may be shown before the record is committed."""
    needed: Collection[str] | None = None
    """The smallest majority that has these outcomes. Empty if there is none, and None if no votes were counted."""


class Wait(NamedTuple):
    """The votes of ``nodes`` are missing for this entry. ``otherwise`` is what to do if they do not come in time."""

    entry: int
    nodes: Collection[str]
    otherwise: Settle | Abandoned | Split
    is_tie: bool = False
    """Whether the states differ, so that a wrong one may prevail without those votes."""


Decision = Settle | Abandoned | Split | Wait | None


def decide(tally: Tally) -> Decision:
    """Decide about the first entries after ``tally.decided``. None if nothing can be decided now."""
    reports, decided = tally.reports, tally.decided
    if not reports:
        return None
    if skipped := _skipped(tally):
        return skipped
    # What any node has applied must stand. That node had a verdict, needed none, or applied the entry to give a copy.
    # Of two nodes that are equally far, take the one with more marks, because a fresh copy has none.
    furthest = max(reports.values(), key=lambda each: (each.applied, -each.after))
    if furthest.applied > decided:
        is_firm = not furthest.is_provisional and len(originals(reports, tally.compared_index)) == len(reports)
        return Settle(_outcomes(tally, furthest, furthest.applied, firm=is_firm), not furthest.is_provisional)
    firsts = {node: first for node, each in reports.items() if (first := _first_vote(each, tally))}
    if not firsts:
        return None
    index = min(firsts.values())
    voted = {node: reports[node] for node, first in firsts.items() if first == index}
    failed = {
        node: each
        for node, each in voted.items()
        if index not in each.marks and each.failure.abandons and each.failure.error
    }
    if failed and is_majority(tally.configuration, failed):
        return _once_compared(tally, index, failed, voted, _abandoned(failed.values()))
    camps = _camps(tally, index, {node: each for node, each in voted.items() if index in each.marks})
    for camp in camps:
        if is_majority(tally.configuration, counted := _known(tally, index, camp) or camp):
            settle = _by_majority(tally, index, counted)
            # Callers get the leader's results, so its vote is worth waiting for.
            if tally.leader not in voted and tally.leader in tally.awaited and tally.leader not in tally.slow:
                return Wait(index, [tally.leader], settle)
            return _once_compared(tally, index, counted, voted, settle)
    if len(camps) + bool(failed) > 1:
        return _on_tie(tally, index, camps, failed, voted)
    return _by_minority(tally, index, camps[0] if camps else {}, failed, voted)


def _once_compared(tally: Tally, index: int, majority: Camp, voted: Camp, verdict: Settle | Abandoned) -> Decision:
    """A majority outvotes the leader only after its voters have applied all the entries that are decided.

    Until then they may have lost an earlier tie without knowing it, so that their votes rest on a wrong state. If such
    votes won, both sides would give way, and no state would be left to copy.
    """
    behind = [node for node, each in majority.items() if each.applied < tally.decided]
    if (
        tally.leader in majority
        or tally.leader not in voted
        or is_majority(tally.configuration, {*majority} - {*behind})
    ):
        return verdict
    return Wait(index, behind, verdict)


def _by_majority(tally: Tally, index: int, camp: Camp) -> Settle:
    """Settle this entry, and the following ones as far as a majority of the camp agrees on them."""
    reached = _agreement(tally, index, camp)
    through = quorum_value(tally.configuration, reached)
    agreeing = {node: each for node, each in camp.items() if reached[node] >= through}
    is_firm = is_majority(tally.configuration, originals(agreeing, tally.compared_index))
    # The nodes that apply at once anyway come first, and then those that are furthest.
    needed = sorted(camp, key=lambda node: (node != tally.leader, not camp[node].is_watched, -reached[node]))
    while is_majority(tally.configuration, needed[:-1]):
        needed.pop()
    # A leader shows a result before it is recorded only if the leader appended the entry and has that outcome itself.
    # ``_on_tie`` relies on this. During a release every result waits for its record, because a voter that restarts with
    # another program can change its vote.
    at_once = tally.same_build and tally.leader in camp and index > tally.term_start
    return Settle(_outcomes(tally, next(iter(camp.values())), through, firm=is_firm), at_once, needed)


def _on_tie(tally: Tally, index: int, camps: list[Camp], failed: Camp, voted: Camp) -> Decision:
    """The voters that have answered disagree, and no side has a majority."""
    # A voter that has not applied the earlier entries may have lost the last tie, and must then not win this one.
    unverified = [node for node, each in voted.items() if not each.is_verified or each.applied < tally.decided]
    # The leader's state would win the tie, so wait without a limit until it has verified its checksums.
    if tally.leader in unverified:
        return None
    configuration, outstanding = tally.configuration, {*tally.awaited}.difference(voted)
    silent, answered = outstanding.union(tally.absent), {*failed}.union(*(_known(tally, index, camp) for camp in camps))
    shown = []
    if index < tally.term_start and index not in tally.scans:
        # The leader that appended this entry may already have answered a caller, with the votes of nodes that are
        # silent now. Find the camps whose outcome it could have shown.
        own = [camp for camp in camps if any(each.is_verified and each.has_led for each in camp.values())]
        shown = [camp for camp in own or camps if is_majority(configuration, silent.union(camp))]
    if len(shown) > 1:
        return None
    # A success prevails over failures, because only a node that has succeeded can give the others its state.
    winners = min(
        shown or camps,
        key=lambda camp: (-len(camp), all(each.is_edited for each in camp.values()), tally.leader not in camp),
    )
    verdict: Settle | Split | Abandoned = Settle(
        _outcomes(tally, _reference(index, winners), index, firm=False), False, ()
    )
    have_all_answered = answered.issuperset({*configuration.voters, *configuration.outgoing})
    if len(camps) > 1 and tally.same_build and have_all_answered and not tally.on_leader:
        sides = " and on ".join(sorted(", ".join(sorted(side)) for side in (*camps, failed) if side))
        verdict = Split(f"{subject_of(index, tally.scans)} differs on {sides}")
    # If a sound voter cannot replay a recorded entry, abandon the entry, unless a caller may have its result already.
    sound = [each for node, each in failed.items() if node not in unverified and not each.is_edited]
    if not shown and (refusing := [each for each in sound if was_not_replayed(each.failure.error)]):
        verdict = _abandoned(refusing)
    # An absent voter is awaited only for the first tie, so that a program that always differs keeps running.
    missing = outstanding | silent.difference(tally.slow)
    return Wait(index, missing, verdict, is_tie=True) if missing or unverified else verdict


def _by_minority(tally: Tally, index: int, camp: Camp, failed: Camp, voted: Camp) -> Decision:
    """The voters that have answered agree, but they are too few. Either ``camp`` or ``failed`` is empty."""
    verdict: Settle | Abandoned
    outstanding = {*tally.awaited}.difference(voted)
    if camp:
        reference, able = _reference(index, camp), {node: voted[node] for node in voted if node in tally.awaited}
        through = max(index, min(_agreement(tally, index, {"": reference} | able).values()))
        verdict = Settle(_outcomes(tally, reference, through, firm=False), False, ())
    elif failed and not outstanding:  # Wait without a limit, since a success can take far longer than a failure.
        verdict = _abandoned(failed.values())
    else:
        return None
    # Wait for absent voters in two cases. An earlier leader may have answered a caller with their votes. Or they may
    # return with the entry in ``skip_entries``, and complete a majority that abandons it (see ``_skipped``).
    stuck = {node: each.failure for node, each in voted.items() if each.failure.entry == index}
    may_be_skipped = camp and not all(each.error for each in stuck.values())
    may_be_skipped = may_be_skipped and is_majority(tally.configuration, [*stuck, *tally.absent])
    needs_absent = (may_be_skipped or index < tally.term_start) and not is_majority(tally.configuration, camp)
    missing = outstanding.difference(tally.slow)
    return Wait(index, missing, verdict) if missing or (needs_absent and tally.absent) else verdict


def _skipped(tally: Tally) -> Abandoned | None:
    """Abandon an entry in ``skip_entries`` that a majority cannot get past, even if it is already settled."""
    # Count only recent reports. An older one may be stuck at an entry whose abandonment the leader has compacted.
    since, reports = max(tally.abandoned_at, tally.term_start), tally.reports
    for report in reports.values():
        if (index := report.failure.entry) and not report.failure.error and index not in tally.abandoned:
            stuck = [node for node, each in reports.items() if each.failure.entry == index and each.read_index >= since]
            if is_majority(tally.configuration, stuck):
                return _abandoned([report])
    return None


def _first_vote(report: Report, tally: Tally) -> int:
    """The first undecided entry about which the report says anything, or 0."""
    for index in report.marks:
        if index > tally.decided:
            return index
    index = report.failure.entry
    return index if index > tally.decided and index not in tally.abandoned else 0


def _camps(tally: Tally, index: int, reports: Camp) -> list[Camp]:
    """Group the nodes by their outcome. A node that does not know its mark joins every group."""
    ordered = {node: reports[node] for node in sorted(reports, key=lambda node: (node != tally.leader, node))}
    known, camps = _known(tally, index, ordered), dict[int, Camp]()
    # Compare results only if every node knows its result. A restart with another build loses the earlier ones.
    has_results = tally.same_build and all(has_result(each.marks[index]) for each in known.values())
    for node, each in known.items():
        camps.setdefault(each.marks[index] if has_results else without_result(each.marks[index]), {})[node] = each
    unknown = {node: each for node, each in ordered.items() if node not in known}
    return [camp | unknown for camp in camps.values()] or ([unknown] if unknown else [])


def _known(tally: Tally, index: int, camp: Camp) -> Camp:
    """The voters that know their mark. One with ``compare=False``, or restarted after a scan, does not."""
    return {node: each for node, each in camp.items() if tally.compares and is_known(each.marks[index])}


def _reference(index: int, camp: Camp) -> Report:
    return max(camp.values(), key=lambda each: is_known(each.marks[index]))


def _agreement(tally: Tally, index: int, reports: Camp) -> dict[str, int]:
    """For each of these nodes, up to which entry it has the outcomes of the first of them."""
    reference, *_ = reports.values()
    reached = {}
    for node, report in reports.items():
        reached[node] = min(report.staged, reference.staged)
        for at, mark in reference.marks.items() if tally.compares and report.marks != reference.marks else ():
            other = report.marks.get(at, mark)
            is_same = other == mark or (
                is_known(mark) == is_known(other) and agree(mark, other, same_build=tally.same_build)
            )
            if at > index and not is_same:
                reached[node] = min(reached[node], at - 1)
                break
    return reached


def _outcomes(tally: Tally, report: Report, through: int, *, firm: bool) -> Outcomes:
    marks = {index: mark for index, mark in report.marks.items() if tally.decided < index <= through}
    # During a split, record what callers were told, which is this leader's outcome of the entries of its own term.
    if not tally.compares:
        told_from = tally.term_start if report is tally.reports.get(tally.leader) else through + 1
        marks = {index: as_told(mark) if index >= told_from else mark & ENQUEUES for index, mark in marks.items()}
    elif not tally.same_build:
        marks = {index: without_result(mark) for index, mark in marks.items()}
    return Outcomes(tally.decided, max(tally.decided, report.after), through, marks, report.build, firm, 0)


def _abandoned(failed: Iterable[Report]) -> Abandoned:
    report = min(failed, key=lambda each: each.failure.error)
    return Abandoned(report.failure.entry, report.failure.error, report.failure.version, report.build)


def split_for(reports: Mapping[str, Report], voters: Collection[str], split_index: int) -> Split | None:
    """If every voter has another outcome than the log, nobody has a copy to give, so each goes on with its state."""
    if not all(node in reports and reports[node].differs_at > split_index for node in voters):
        return None
    return Split(f"no voter has a state that matches the log; on {min(voters)}, {reports[min(voters)].difference}")


def subject_of(index: int, scans: Mapping[int, Scan]) -> str:
    """What the mark of an entry stands for, in the words of a finding."""
    if (scan := scans.get(index)) is None:
        return f"the outcome of entry {index}"
    return f"the table {scan.table} at entry {index}" if scan.table else f"the schema at entry {index}"


def originals(reports: Mapping[str, Report], compared_index: int) -> list[str]:
    """The nodes whose states are no copies, or are copies that a scan has confirmed."""
    return [node for node, each in reports.items() if not each.copied_at or each.copied_at < compared_index]


def is_majority(configuration: Configuration, nodes: Iterable[str]) -> bool:
    return vote_result(configuration, dict.fromkeys(nodes, True)) is VoteResult.WON
