"""What a node does while it cannot apply entries (``Phase.STALLED`` and ``Phase.MISSING``).

This is about an entry that the log will not abandon, and about a state that is missing or wrong.

An entry that fails here may come from a newer program, on which it works. Stopping could then cost the cluster its
majority, so the node goes on voting and storing entries, and tells the other members. It stops with the application's
error once its vote no longer helps: a majority has applied the command without it, or the entry fails on every voter.

A stalled node still takes part in elections, because it may have the longest log. As the leader it brings another
voter's log up to date, and then hands over.

A node that only lags reports that too. As the leader, it hands over to a voter that does not lag.
"""

from collections.abc import Callable, Mapping
from functools import partial

from ...api.cluster import TransferLeader
from ...api.handlers.transfer import TransferCalls
from ...base.logs import get_logger
from ...base.units import SECOND
from ...raft.core.events import Role, RoleChange
from ...raft.core.messages import Stalled
from ...raft.node.apply.staging import Phase
from ...raft.ports import Randomness
from ..applying.applier import CannotApply
from ..hosts.lag import LAG_TIMEOUTS
from ..peer_reports import PeerReports
from .decide import is_majority
from .messages import Report
from .parts import Part, Shared
from .sequencer import Sequencer

_LOG = get_logger("fencepost.node")

REPORT_LIFE_TIMEOUTS = 3
"""A report counts for this many election timeouts. Without a leader, a node's loop may rest for two."""
REWRITE_LAG_NS = 60 * SECOND
"""For how long a leader that rewrites its file or runs a trial may lag before it hands over. It may be hanging."""


class StallWatch(Part):
    def __init__(
        self,
        shared: Shared,
        survives: Callable[[CannotApply], bool],
        transfers: TransferCalls,
        randomness: Randomness,
        sequencer: Sequencer,
        votes: Callable[[], Mapping[str, Report]],
    ) -> None:
        super().__init__(shared)
        self._sequencer, self._votes = sequencer, votes
        loop, self._network = shared.loop, shared.members.network
        self._survives, self._transfers, self._randomness = survives, transfers, randomness
        self._logged = ""
        self._report_at = self._hand_over_at = self._untroubled_at = self._excused_until = 0
        self._last_index_at_start = loop.raft.log.last_index
        self._heard = PeerReports[Stalled](
            loop, self._network, REPORT_LIFE_TIMEOUTS * loop.raft.options.election_timeout
        )
        self._stopping = False
        self._appended_by_itself = False
        """Whether this process put the failing entry into the log, and no member has said that it has applied it."""

    def heard(self, peer: str, report: Stalled) -> None:
        self._heard.put(peer, report)
        self._loop.wake()
        applier = self._loop.applier
        if not report.reason and report.failed_index:
            self._appended_by_itself = False
        elif report.reason and 0 < report.failed_index <= applier.last_applied and not applier.stalled:
            self._network.send(peer, report._replace(reason=""))

    def _trouble(self) -> str:
        phase, reason = self._loop.applier.condition
        return "" if phase is Phase.LOADING else reason or self._sequencer.trouble

    def reports(self) -> dict[str, Stalled]:
        """The members that are stalled or lag, including this node."""
        loop, found = self._loop, {peer: report for peer, report in self._heard.current().items() if report.reason}
        if reason := self._trouble():
            index = self._staging.failure.index if self._staging.failure else 0
            found[loop.raft.node_id] = Stalled(reason, index, index <= self._last_index_at_start, self._stopping)
        return found

    def role_changed(self, change: RoleChange) -> None:
        # A new leader waits for a round of answers before it hands over, to learn who could take over.
        self._hand_over_at = max(self._hand_over_at, self._loop.now() + self._loop.raft.options.heartbeat_interval)

    def before_turn_ends(self, now: int) -> None:
        loop = self._loop
        reason, failure = loop.applier.stalled, self._staging.failure
        if failure is not None and self._survives(failure):
            failure = None
        if reason and reason != self._logged:
            cause = failure and failure.__cause__
            _LOG.error("applying_stalled", applied_index=loop.applier.last_applied, reason=reason, exc_info=cause)
            self._appended_by_itself = failure is not None and 0 < loop.raft.term_start_index < failure.index
        self._logged = reason
        if not self._trouble():
            if self._report_at:
                self._tell(Stalled("", 0, False, False))
            self._untroubled_at, self._report_at, self._excused_until = now, 0, now + REWRITE_LAG_NS
            return
        if failure is not None and not failure.version and self._majority_has_applied(failure):
            loop.soon(partial(self._stop, failure))
        elif failure is not None and not self._stopping and self._fails_on_every_voter(failure):
            self._stopping, self._report_at = True, now
            # The other members get a moment to hear of it, and to send their own reports.
            wait_ns = loop.raft.options.heartbeat_interval if self._peers() else 0
            loop.event_loop.call_later(wait_ns / 1e9, loop.guarded(self._stop), failure)
        if now >= self._report_at:
            self._report_at = now + loop.raft.options.heartbeat_interval
            self._tell(self.reports()[loop.raft.node_id])
        if not reason and self._is_excused(now):  # After a rewrite or a long trial, allow the leader time to catch up.
            self._untroubled_at = now + LAG_TIMEOUTS * loop.raft.options.election_timeout
        # Wait first, so that members that lag for the same reason, such as a long migration, can say so.
        has_lagged = now >= self._untroubled_at + loop.raft.options.election_timeout
        cannot_lead = (
            reason or has_lagged or self._sequencer.trouble or loop.applier.last_applied < loop.raft.term_start_index
        )
        if loop.raft.role is Role.LEADER and cannot_lead and now >= self._hand_over_at:
            self._hand_over(now)

    def _is_excused(self, now: int) -> bool:
        """Whether the next leader would lag too, because it also rewrites its file, or would repeat the trial."""
        rewrite, trial = self._staging.host.rewrite, self._staging.trial
        if trial is None:
            return rewrite is not None and rewrite.state == "running" and now < self._excused_until
        # Allow twice as long as a trial that was given up has needed. Otherwise every leader in turn would hand over
        # before a slow proposal has ended.
        limit_ns = max(REWRITE_LAG_NS, 2 * self._sequencer.longest_lost_ns)
        return bool(trial.migration) or now < self._staging.trial_began + limit_ns

    def _tell(self, report: Stalled) -> None:
        for peer in filter(self._network.identities.machine_versions.get, self._peers()):
            self._network.send(peer, report)

    def _peers(self) -> list[str]:
        return [node for node in self._loop.raft.configuration.members if node != self._loop.raft.node_id]

    def _hand_over(self, now: int) -> None:
        raft, stalled = self._loop.raft, self.reports()
        heard = [peer for peer in raft.voting_peers if raft.progress[peer].heard]
        # Do not hand over to a node whose file was edited, because it could begin no trials either.
        if self._sequencer.is_on:
            heard = [peer for peer in heard if not ((vote := self._votes().get(peer)) and vote.is_edited)]
        if able := [peer for peer in heard if peer not in stalled and not raft.waits_for_copy(peer)]:
            self._hand_over_at = now + raft.options.election_timeout
            # Choose by chance, so that a voter that cannot take over is not chosen for ever.
            target = able[self._randomness.between(0, len(able) - 1)]
            self._transfers.transfer_leader(TransferLeader(target), lambda body, error: None)

    # -- stopping -----------------------------------------------------------------------------------

    def _connected(self) -> set[str]:
        return {self._loop.raft.node_id, *(peer for peer, link in self._network.links().items() if link.connected)}

    def _majority_has_applied(self, failure: CannotApply) -> bool:
        past = {
            peer
            for peer, each in self._heard.current().items()
            if not each.reason and each.failed_index == failure.index
        }
        return bool(past := past & self._connected()) and is_majority(self._loop.raft.configuration, past)

    def _failing(self, failure: CannotApply) -> dict[str, Stalled]:
        return {node: report for node, report in self.reports().items() if report.failed_index == failure.index}

    def _fails_on_every_voter(self, failure: CannotApply) -> bool:
        voters, failing, connected = {*self._members.voters()}, self._failing(failure), self._connected()
        if self._appended_by_itself:  # Only then are absent voters ignored, since one might be a newer leader.
            voters &= connected
        # Wait until each voter can be told, or that voter would never learn why the others have gone.
        told = connected.intersection(failing)
        return any(report.stopping for report in failing.values()) or (bool(voters) and voters <= told)

    def _stop(self, failure: CannotApply) -> None:
        self._stopping = self._staging.failure is failure  # A snapshot may have taken the node past the entry.
        if self._stopping and not self._loop.stopped:
            error = failure.__cause__ or failure
            if not failure.version:
                error.add_note(f"while entry {failure.index} was applied; the node stops before it")
                error.add_note(self._remedy(failure))
            elif failure.copy_helps:
                what = f"the migration to version {failure.version} failed at entry {failure.index}"
                error.add_note(f"{what}; correct the migration and start the node again")
            self._loop.fail(error)

    def _remedy(self, failure: CannotApply) -> str:
        """Advise skipping the command only if no other node can have applied it."""
        raft, failing = self._loop.raft, self._failing(failure)
        skip = f"correct the program, or start every node with Node(..., skip_entries=[{failure.index}])"
        members = {*raft.configuration.members, *raft.configuration_at(failure.index)[1].members}
        if members <= failing.keys() and not any(report.replayed for report in failing.values()):
            return skip
        if members == {raft.node_id}:
            return f"{skip}, which discards the proposal even if an earlier program applied it"
        return "correct the program, or deploy the one that made the proposal; it may have been acknowledged"
