"""The leader's side of the votes: it gathers the reports, asks ``decide``, and announces and records the verdicts."""

from collections.abc import Collection
from itertools import islice

from ...base.logs import get_logger
from ...raft.core.events import Role, RoleChange, Spare
from ...raft.core.quorum import quorum_value
from ...raft.node.apply.verdicts import Abandoned, Settled, Split, Verdict
from ..applying.marks import Marks, behind, pack
from ..peer_reports import PeerReports
from .checker import Checker
from .decide import Decision, Settle, Tally, Wait, decide, is_majority, split_for
from .messages import Failure, Outcomes, Report
from .parts import Part, Shared
from .recorder import Recorder
from .rejoining import Rejoining
from .stalling import REPORT_LIFE_TIMEOUTS

_LOG = get_logger("fencepost.embedding")

PATIENCE_TIMEOUTS = 3
"""For how many election timeouts the leader waits for a vote. It then ignores that voter until it catches up."""
TIE_TIMEOUTS = 10
"""For how many election timeouts it waits in a tie. A follower has this long to verify its checksums."""
RECORD_HEARTBEATS = 2
"""Outcomes that were announced are recorded after this many heartbeats."""
_RECORD_BYTES_OF_MARK = 24


class Decider(Part):
    def __init__(self, shared: Shared, checker: Checker) -> None:
        super().__init__(shared)
        loop, self._checker, self._recorder = shared.loop, checker, Recorder(shared.loop, shared.lookahead)
        life_ns = REPORT_LIFE_TIMEOUTS * loop.raft.options.election_timeout
        self._heard = PeerReports[Report](loop, shared.members.network, life_ns)
        self._look_at = 0
        self._is_deciding = False
        self._spare = frozenset[str]()
        """The followers that the last majority did not need. They may collect entries before they stage them."""
        self._begin()

    def _begin(self) -> None:
        self.rejoining = Rejoining(self._loop, self._members)
        self.lacks_voters = False
        """Whether too few voters have a state and keep up, so that a minority would have to settle the next entry."""
        self._decided = 0
        """Every entry up to this index has its outcome. The log's records follow a moment later."""
        self._unrecorded: list[Outcomes] = []
        """The outcomes up to ``_decided`` that no committed record has yet, in order."""
        self._needs_record = self._record_at = 0
        """The index up to which the log needs a record of outcomes, and when that record is due."""
        self._is_urgent = False
        """Whether callers wait for that record, so that it is appended at once."""
        self._awaits_record = False
        """Whether a verdict is on its way into the log, or has had to wait for another. Nothing may overtake it."""
        self._staged: dict[str, int] = {}
        """How far each node has staged. This is much cheaper to count than the reports."""
        self._has_majority = False
        """Whether a majority has settled the last entry, as it usually does."""
        self._waiting = (0, 0)
        """The entry for which the leader waits, and since when."""
        self._slow: set[str] = set()
        """The voters that have let the leader wait too long. They are not awaited until they have caught up."""

    def role_changed(self, change: RoleChange) -> None:
        self._begin()
        self._spare_all_but(self._loop.raft.peers)

    def heard(self, peer: str, report: Report) -> None:
        self._heard.put(peer, report)
        self.staged(peer, report.staged, is_usual=report.able and not report.failure.entry)

    def staged(self, node: str, index: int, *, is_usual: bool) -> None:
        """Note a node's progress. Counting votes is slow, so it usually waits until a majority has got further."""
        self._staged[node] = index
        if index >= self._decided:
            self._slow.discard(node)
        if is_usual and self._has_majority:
            if quorum_value(self._loop.raft.configuration, self._staged) > self._decided:
                self.look()
        elif index > self._decided or not is_usual:
            self.look()

    def reports(self) -> dict[str, Report]:
        """The latest report of each member that has sent one, including this node."""
        return self._heard.current() | {self._loop.raft.node_id: self._checker.report(self._decided)}

    def full_members(self) -> list[str]:
        return [node for node, each in self._heard.current().items() if each.is_full]

    def before_turn_ends(self, now: int) -> None:
        if self._loop.raft.role is not Role.LEADER:
            return
        if now >= self._look_at:
            self._look_at = now + self._loop.raft.options.heartbeat_interval // 2
            self.look()
            self._look_at_differences()
        elif self._awaits_record:
            self.look()
        if self._is_urgent:
            self._record()

    def record_now(self) -> bool:
        """Record what is decided. Returns whether the log has all of it, or this node cannot bring that about."""
        self.look()
        self._record_at = 0
        self._record()
        return not self._may_decide() or self._needs_record <= self._lookahead.record.settled

    def _may_decide(self) -> bool:
        raft, ahead = self._loop.raft, self._lookahead
        return raft.role is Role.LEADER and ahead.read_index >= raft.term_start_index and bool(ahead.record.admitted)

    # -- deciding -----------------------------------------------------------------------------------

    def look(self) -> None:
        if self._is_deciding or not self._may_decide():  # An announcement can call this again.
            return
        if self._awaits_record and not self._recorder.is_ready:
            return
        self._is_deciding, self._awaits_record = True, False
        try:
            self._decided = max(self._decided, self._lookahead.record.settled)
            while self._follow(decide(tally := self._tally()), tally):
                pass
        finally:
            self._is_deciding = False
        self._record()

    def _tally(self) -> Tally:
        raft, members, reports = self._loop.raft, self._members, self.reports()
        voters, absent = members.voters(), members.disconnected()
        awaited = [
            node
            for node in voters
            if not (node in absent or raft.waits_for_copy(node))
            and (reports[node].able if node in reports else members.has_machine(node))
        ]
        # A voter that is receiving a copy counts as absent, because it may be back in time to break a tie.
        receiving = [node for node, each in raft.progress.items() if each.sending.snapshot]
        # A node that had not yet read the latest abandonment may have executed that entry. Ignore its votes from there
        # on.
        entry, record = self._lookahead.last_abandonment
        for node, each in reports.items() if entry > self._decided else ():
            if each.read_index < record and each.staged >= entry:
                marks = {index: mark for index, mark in each.marks.items() if index < entry}
                reports[node] = each._replace(staged=entry - 1, marks=marks, failure=Failure())
        return Tally(
            leader=raft.node_id,
            configuration=raft.configuration,
            reports={node: reports[node] for node in voters if node in reports},
            awaited=awaited,
            slow=self._slow,
            absent=[node for node in voters if node in absent or node in receiving],
            same_build=len(members.builds(voters)) == 1,
            # After an operator has chosen a state, votes on earlier entries can still arrive from the other states.
            compares=not self._lookahead.record.split and self._decided >= self._lookahead.record.split_index,
            compared_index=self._lookahead.record.compared_index,
            decided=self._decided,
            abandoned=self._lookahead.abandoned,
            term_start=raft.term_start_index,
            scans=self._lookahead.scans,
            abandoned_at=self._lookahead.abandoned_at,
            on_leader=self._lookahead.record.on_leader,
        )

    def _follow(self, decision: Decision, tally: Tally) -> bool:
        """Act on a decision, and return whether more may be left to decide."""
        if isinstance(decision, Wait):
            if self._waiting[0] != decision.entry:
                self._waiting = decision.entry, self._loop.now()
            timeouts = TIE_TIMEOUTS if decision.is_tie else PATIENCE_TIMEOUTS
            if self._loop.now() < self._waiting[1] + timeouts * self._loop.raft.options.election_timeout:
                return False
            self._slow.update(decision.nodes)
            decision = decision.otherwise
        if isinstance(decision, Settle):
            self._settle(decision)
            ahead = {node: max(each.staged, each.failure.entry) for node, each in tally.reports.items()}
            reach = quorum_value(tally.configuration, ahead) if self._has_majority else max(ahead.values())
            return reach > self._decided
        if decision is not None:
            self._awaits_record = True
            self._record(decision)
        return False

    def _settle(self, settle: Settle) -> None:
        if settle.needed is not None:
            needed = () if self._checker.runs_ahead else settle.needed
            self._spare_all_but(needed if settle.at_once else self._loop.raft.peers)
        # Name the commit index, because the voters may have read more of the log than this node has.
        outcomes = settle.outcomes._replace(read_index=self._loop.raft.commit_index, spare=self._spare)
        self._decided, self._has_majority = outcomes.through, settle.at_once or bool(settle.needed)
        if outcomes.marks or self._staging.last_proposal > self._needs_record:
            if self._needs_record <= self._lookahead.record.settled:
                self._record_at = self._loop.now() + RECORD_HEARTBEATS * self._loop.raft.options.heartbeat_interval
            self._needs_record = outcomes.through
        self._keep(outcomes)
        if not settle.at_once:
            self._needs_record, self._is_urgent = outcomes.through, True
        elif (admitted := self._lookahead.record.admitted) and admitted.votes:
            self._members.send(filter(self._members.has_machine, self._loop.raft.peers), outcomes)
            self._checker.told(self._loop.raft.node_id, outcomes)

    def _spare_all_but(self, needed: Collection[str]) -> None:
        """Make the other followers spare. They still vote, only later, so a needed one's failure delays one batch."""
        watched = [node for node, each in self._heard.current().items() if each.is_watched]
        if (spare := frozenset(self._loop.raft.peers).difference(needed, watched)) != self._spare:
            self._spare = spare
            self._loop.feed(Spare(self._loop.now(), spare))

    # -- recording ----------------------------------------------------------------------------------

    def _keep(self, outcomes: Outcomes) -> None:
        """Keep outcomes until they are recorded. Empty ranges are merged, or an idle machine's would pile up."""
        if self._unrecorded and not outcomes.marks and outcomes.known_after <= outcomes.after:
            self._unrecorded[-1] = self._unrecorded[-1]._replace(through=outcomes.through)
        else:
            self._unrecorded.append(outcomes)

    def _record(self, *others: Verdict) -> None:
        if not self._recorder.is_ready:
            return
        settled = self._lookahead.record.settled
        self._unrecorded = [each for each in self._unrecorded if each.through > settled]
        self._is_urgent &= self._needs_record > settled
        is_due = self._is_urgent or others or self._loop.now() >= self._record_at
        records = [self._next_record(settled)] if is_due and self._needs_record > settled else []
        if records or others:
            self._recorder.append(*records, *others, urgent=self._is_urgent or bool(others))
            self._record_at = self._loop.now() + RECORD_HEARTBEATS * self._loop.raft.options.heartbeat_interval
        for each in others:
            if isinstance(each, Split):
                _LOG.error("replicas_split", reason=each.what, next_step="fencepost explain STATE_DIVERGED")

    def _next_record(self, settled: int) -> Settled:
        """Merge the oldest unrecorded outcomes into one record, while they have one ``build`` and ``firm``, and fit."""
        first, *rest = self._unrecorded
        marks: Marks = dict(first.marks)
        after, through = max(first.known_after, settled), first.through
        for each in rest:
            if each.known_after > each.after or (each.marks and (each.build, each.firm) != (first.build, first.firm)):
                break
            marks |= each.marks
            through = each.through
        marks = behind(marks, after)
        if len(marks) > (fitting := max(self._loop.raft.options.entry_bytes_max // _RECORD_BYTES_OF_MARK - 10, 1)):
            marks = dict(islice(marks.items(), fitting))
            through = max(marks)
        return Settled(after, through, pack(after, marks), first.build, first.firm)

    def _look_at_differences(self) -> None:
        lookahead = self._lookahead
        if not self._may_decide():
            return
        self.rejoining.look(reports := self.reports(), self._staging.last_proposal)
        out = {node for node, each in reports.items() if not each.able} | self._slow
        able = {*self._members.voters()}.difference(out, self._members.disconnected())
        self.lacks_voters = bool(out) and not is_majority(self._loop.raft.configuration, able)
        if split := split_for(reports, self._members.voters(), lookahead.record.split_index):
            self._record(split)
        elif skipped := [index for index in self._checker.skipped if index not in lookahead.abandoned]:
            self._record(*(Abandoned(index, "") for index in skipped))
