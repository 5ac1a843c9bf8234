"""The leader's side of the votes: it gathers the ballots, asks ``decide``, and announces and records the verdicts."""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice

from ....base.logs import get_logger
from ....raft.core.events import Role, RoleChange, Spare
from ....raft.core.messages import Ballot, Outcomes
from ....raft.core.quorum import quorum_value
from ....raft.node.apply.verdicts import Abandoned, Settled, Split, Verdict
from ....raft.node.loop import RaftLoop
from ....raft.node.observers import LoopObserver
from ...peer_reports import PeerReports
from ...ports import PeerNetwork
from ..applying.marks import Marks, behind, pack
from .decide import Settle, Tally, Wait, decide, split_for
from .docket import Docket
from .members import Members
from .recorder import Recorder
from .stalling import REPORT_LIFE_TIMEOUTS
from .witness import Witness

_LOG = get_logger("fencepost.embedding")

PATIENCE_TIMEOUTS = 3
"""For how many election timeouts the leader waits for a vote. It then ignores that voter until it catches up."""
TIE_TIMEOUTS = 10
"""The same if the vote could decide between states that differ."""
RECORD_HEARTBEATS = 2
"""Outcomes that were announced are recorded after this many heartbeats."""
_RECORD_BYTES_OF_MARK = 24


class Judge(LoopObserver):
    def __init__(
        self, loop: RaftLoop, docket: Docket, witness: Witness, members: Members, network: PeerNetwork
    ) -> None:
        self._loop, self._docket, self._witness, self._members = loop, docket, witness, members
        self._send = network.send
        self._recorder = Recorder(loop, docket)
        self._heard = PeerReports[Ballot](loop, network, REPORT_LIFE_TIMEOUTS * loop.raft.options.election_timeout)
        self._look_at = 0
        self._is_deciding = False
        self._spare = frozenset[str]()
        self._begin()

    def _begin(self) -> None:
        self._decided = self._needs_record = self._record_at = 0
        self._unrecorded: list[Outcomes] = []
        self._waiting = (0, 0)
        """The entry whose votes are awaited, and since when."""
        self._ignored: set[str] = set()
        self._is_urgent = self._has_majority = False
        self._awaits_record = False
        """Whether a verdict is on its way into the log, or has had to wait for another. Nothing may overtake it."""
        self._staged: dict[str, int] = {}

    def role_changed(self, change: RoleChange) -> None:
        self._begin()
        self._spare_all_but(self._loop.raft.peers)

    def heard(self, peer: str, ballot: Ballot) -> None:
        self._heard.put(peer, ballot)
        if ballot.staged >= self._decided:
            self._ignored.discard(peer)
        self.staged(peer, ballot.staged, is_usual=ballot.able and not ballot.failed_index)

    def staged(self, node: str, index: int, *, is_usual: bool) -> None:
        """Counting the votes takes long. While majorities decide, it can wait until a majority has more to say."""
        self._staged[node] = index
        if is_usual and self._has_majority:
            if quorum_value(self._loop.raft.configuration, self._staged) > self._decided:
                self.look()
        elif index > self._decided or not is_usual:
            self.look()

    def ballots(self) -> dict[str, Ballot]:
        """The latest ballot of each member that has sent one, including this node."""
        return self._heard.current() | {self._loop.raft.node_id: self._witness.ballot(self._decided)}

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
        return not self._may_decide() or self._needs_record <= self._docket.record.settled

    def _may_decide(self) -> bool:
        raft, docket = self._loop.raft, self._docket
        return raft.role is Role.LEADER and docket.read_index >= raft.term_start_index and bool(docket.record.admitted)

    # -- deciding -----------------------------------------------------------------------------------

    def look(self) -> None:
        if self._is_deciding or not self._may_decide():  # Announcing a verdict can stage the next batch.
            return
        if self._awaits_record and not self._recorder.is_ready:
            return
        self._is_deciding, self._awaits_record = True, False
        try:
            self._decided = max(self._decided, self._docket.record.settled)
            while self._follow(decide(tally := self._tally()), tally):
                pass
        finally:
            self._is_deciding = False
        self._record()

    def _tally(self) -> Tally:
        raft, members, ballots = self._loop.raft, self._members, self.ballots()
        voters, absent = members.voters(), members.disconnected()
        awaited = [
            node
            for node in voters
            if not (node in absent or raft.waits_for_copy(node))
            and (ballots[node].able if node in ballots else members.has_machine(node))
        ]
        # A copy that is on its way needs no verdict, so its follower may soon break a tie, as an absent voter may.
        receiving = [node for node, each in raft.progress.items() if each.sending.snapshot]
        # A ballot from before the latest abandonment may count on that entry.
        entry, record = self._docket.last_abandonment
        for node, each in ballots.items() if entry > self._decided else ():
            if each.read_index < record and each.staged >= entry:
                marks = {index: mark for index, mark in each.marks.items() if index < entry}
                ballots[node] = each._replace(staged=entry - 1, marks=marks, failed_index=0)
        voted = {node: ballots[node] for node in voters if node in ballots}
        return Tally(
            leader=raft.node_id,
            configuration=raft.configuration,
            ballots=voted,
            awaited=awaited,
            slow=self._ignored,
            absent=[node for node in voters if node in absent or node in receiving],
            same_build=len(members.builds(voters)) == 1 and not any(each.inherits for each in voted.values()),
            # After an operator has chosen a state, votes on earlier entries can still arrive from the other states.
            compares=not self._docket.record.split and self._decided >= self._docket.record.split_index,
            decided=self._decided,
            abandoned=self._docket.abandoned,
            term_start=raft.term_start_index,
            scans=self._docket.scans,
            abandoned_at=self._docket.abandoned_at,
        )

    def _follow(self, decision: Settle | Abandoned | Split | Wait | None, tally: Tally) -> bool:
        """Returns whether more may be left to decide."""
        if isinstance(decision, Wait):
            now = self._loop.now()
            if self._waiting[0] != decision.entry:
                self._waiting = decision.entry, now
            timeouts = TIE_TIMEOUTS if decision.is_tie else PATIENCE_TIMEOUTS
            if now < self._waiting[1] + timeouts * self._loop.raft.options.election_timeout:
                return False
            reached = {node: max(each.staged, each.failed_index) for node, each in tally.ballots.items()}
            self._ignored |= {node for node in tally.awaited if reached.get(node, 0) < decision.entry}
            self._ignored.discard(tally.leader)
            decision = decision.otherwise
        if isinstance(decision, Settle):
            self._settle(decision)
            ahead = {node: max(each.staged, each.failed_index) for node, each in tally.ballots.items()}
            reach = quorum_value(tally.configuration, ahead) if self._has_majority else max(ahead.values())
            return reach > self._decided
        if decision is not None:
            self._awaits_record = True
            self._record(decision)
        return False

    def _settle(self, settle: Settle) -> None:
        # The voters may have read more than this node, whose own log can be behind what is committed.
        if settle.needed is not None:
            self._spare_all_but(settle.needed if settle.at_once and settle.outcomes.firm else self._loop.raft.peers)
        outcomes = settle.outcomes._replace(read_index=self._loop.raft.commit_index, spare=self._spare)
        self._decided, self._has_majority = outcomes.through, outcomes.firm
        if outcomes.marks or self._witness.last_command > self._needs_record:
            if self._needs_record <= self._docket.record.settled:
                self._record_at = self._loop.now() + RECORD_HEARTBEATS * self._loop.raft.options.heartbeat_interval
            self._needs_record = outcomes.through
        self._keep(outcomes)
        if not settle.at_once:
            self._needs_record, self._is_urgent = outcomes.through, True
        elif (admitted := self._docket.record.admitted) and admitted.votes:
            for peer in filter(self._members.has_machine, self._loop.raft.peers):
                self._send(peer, outcomes)
            self._witness.told(self._loop.raft.node_id, outcomes)

    def _spare_all_but(self, needed: Collection[str]) -> None:
        """A spare follower still votes, only later. So if a needed one fails, that delays one batch."""
        watched = [node for node, each in self._heard.current().items() if each.is_watched]
        if (spare := frozenset(self._loop.raft.peers).difference(needed, watched)) != self._spare:
            self._spare = spare
            self._loop.feed(Spare(self._loop.now(), spare))

    # -- recording ----------------------------------------------------------------------------------

    def _keep(self, outcomes: Outcomes) -> None:
        """An idle machine's log goes on with other entries, and a list of empty ranges would grow without end."""
        if self._unrecorded and not outcomes.marks and outcomes.known_after <= outcomes.after:
            self._unrecorded[-1] = self._unrecorded[-1]._replace(through=outcomes.through)
        else:
            self._unrecorded.append(outcomes)

    def _record(self, *others: Verdict) -> None:
        if not self._recorder.is_ready:
            return
        settled = self._docket.record.settled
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
        """Join the oldest ranges for as long as they have one build, and fit in an entry."""
        first, *rest = self._unrecorded
        marks: Marks = dict(first.marks)
        after, through, firm = max(first.known_after, settled), first.through, first.firm
        for each in rest:
            if each.known_after > each.after or (each.build != first.build and each.marks):
                break
            marks |= each.marks
            through, firm = each.through, firm and each.firm
        marks = behind(marks, after)
        if len(marks) > (fitting := max(self._loop.raft.options.entry_bytes_max // _RECORD_BYTES_OF_MARK - 10, 1)):
            marks = dict(islice(marks.items(), fitting))
            through = max(marks)
        return Settled(after, through, pack(after, marks), first.build, firm)

    def _look_at_differences(self) -> None:
        docket = self._docket
        if not self._may_decide():
            return
        if split := split_for(self.ballots(), self._members.voters(), docket.record.split_index):
            self._record(split)
        elif skipped := [index for index in self._witness.skipped if index not in docket.abandoned]:
            self._record(*(Abandoned(index, "") for index in skipped))
