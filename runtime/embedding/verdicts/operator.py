"""The methods ``machine.*``. They use the docket, and so they work on a leader whose own machine applies nothing."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ....api.handlers.levels import FeatureLevels
from ....api.machine import (
    AbandonedEntry,
    AdmittedProgram,
    Comparison,
    DismissFindings,
    GetMachine,
    KeepState,
    MachineFindings,
    MachineStatus,
    MemberProgram,
    ShrinkMachine,
    ShrinkRequested,
    StateKept,
    UpgradeMachine,
    VersionAllowed,
)
from ....api.method import serves
from ....base.errors import FencepostError, LeadershipLost, NotFound, NotLeader, WrongState
from ....base.levels import VERDICTS_LEVEL
from ....base.replies import Reply
from ....outbox.health.facts import NodeFacts
from ....raft.core.entry import Entry, EntryKind
from ....raft.core.events import Refused
from ....raft.core.level import UpgradeRefused
from ....raft.node.apply.cluster import encode_change
from ....raft.node.apply.verdicts import AllowVersion, Dismiss, Keep, Shrink, Verdict
from ....raft.node.calls import PendingCall, refused_as, require_leader, unknown
from ....raft.node.loop import RaftLoop
from ....raft.node.waiters.proposals import ProposalSink
from .court import Court
from .docket import Docket
from .gate import HELD

_STATUS = "fencepost machine status"
_COMMIT_POLL_S = 0.01


@dataclass
class MachineCalls:
    loop: RaftLoop
    court: Callable[[], Court | None]
    levels: FeatureLevels
    leader_address: Callable[[str], str]
    cluster_id: str
    versions: Mapping[str, int]
    """Of the other members' machines."""
    reports: Callable[[], Sequence[NodeFacts]]

    def _leading_court(self) -> Court:
        require_leader(self.loop, self.leader_address)
        if (court := self.court()) is None:
            raise NotFound("the leader runs no application's state machine", next_step="fencepost status")
        if court.docket.read_index < self.loop.raft.term_start_index:
            raise NotLeader("this node was elected, but is not ready to lead yet")
        if court.docket.record.admitted is None:  # Otherwise the log has that level, applied or not.
            self.levels.require("managing the state machine", VERDICTS_LEVEL)
        return court

    @serves(GetMachine)
    def status(self, request: GetMachine) -> MachineStatus:
        court = self._leading_court()
        record, program, comparison = court.docket.record, None, None
        if admitted := record.admitted:
            program = AdmittedProgram(court.gate.version, admitted.library, admitted.rules, admitted.votes)
        if record.pass_ns:
            comparison = Comparison(record.pass_ns, record.scan is not None, record.compared_index == record.pass_index)
        members = self._members(court)
        versions, found = court.gate.status(), _findings(court, self.reports())
        return MachineStatus(self.cluster_id, program, versions, members, found, comparison, record.shrink_index)

    def _members(self, court: Court) -> list[MemberProgram]:
        members, ballots, reports = court.members, court.judge.ballots(), court.stalls.reports()
        versions = {**self.versions, self.loop.raft.node_id: court.gate.status().supported}
        known, absent = members.known(), members.disconnected()
        latest = court.docket.record.shrink_index
        rewrites = {each.node: each.rewrite for each in self.reports() if each.rewrite and each.rewrite.index == latest}
        return [
            MemberProgram(
                node=node,
                connected=node not in absent,
                version=versions.get(node, 0),
                build=known[node].build if node in known else "",
                sqlite=known[node].library if node in known else "",
                difference=ballots[node].difference if node in ballots else "",
                stalled=reports[node].reason if node in reports else "",
                rewrite=rewrites.get(node),
            )
            for node in sorted({self.loop.raft.node_id, *members.others()})
        ]

    @serves(DismissFindings)
    def dismiss(self, request: DismissFindings, reply: Reply[MachineFindings]) -> None:
        court = self._leading_court()
        found = _findings(court, self.reports())
        # An entry that is abandoned meanwhile comes after these, and so its finding stays.
        indexes = [each.index for each in (*found.abandoned, found.failed_migration) if each]
        indexes += [each.entry for each in found.changed_results.values()]
        if found.split:
            indexes.append(court.docket.record.split_index)
        self._record(court, Dismiss(max(indexes)) if indexes else None, request.limit_s, reply, found)

    @serves(UpgradeMachine)
    def upgrade(self, request: UpgradeMachine, reply: Reply[VersionAllowed]) -> None:
        court = self._leading_court()
        status, common, failed = court.gate.status(), court.gate.common_version(), court.docket.record.failed_migration
        is_failed = failed is not None and failed.version > status.version
        reasons = [f"{node} {reason}" for node, reason in status.held_back_by.items() if reason != HELD]
        if reasons and (common == status.version or is_failed):
            raise UpgradeRefused(
                f"the machine stays at version {status.version}: {'; '.join(reasons)}", next_step=_STATUS
            )
        verdict = None if request.dry_run or common == status.version else AllowVersion(common)
        self._record(court, verdict, request.limit_s, reply, VersionAllowed(status.version, common))

    @serves(KeepState)
    def keep(self, request: KeepState, reply: Reply[StateKept]) -> None:
        court, node = self._leading_court(), request.node
        members = {each.node: each for each in self._members(court)}
        if node not in members:
            raise NotFound(f"the cluster has no member {node!r}", next_step=_STATUS)
        if reason := self._why_not_kept(court, members[node]):
            raise WrongState(f"the state of {node} cannot be kept: {reason}", next_step=_STATUS)
        if not court.docket.record.split and not any(each.difference for each in members.values()):
            raise WrongState("the replicas are not split, and no member has given way", next_step=_STATUS)
        kept = StateKept(node, [each for each in members if each != node])
        self._record(court, None if request.dry_run else Keep(node), request.limit_s, reply, kept)

    @serves(ShrinkMachine)
    def shrink(self, request: ShrinkMachine, reply: Reply[ShrinkRequested]) -> None:
        court = self._leading_court()
        if not court.members.own.library:
            raise WrongState("only the file of a SqliteMachine can be shrunk", next_step=_STATUS)
        self._record(court, Shrink(), request.limit_s, reply, ShrinkRequested())

    def _why_not_kept(self, court: Court, member: MemberProgram) -> str:
        """A node that has given way still has its own state, until a copy arrives."""
        ballot, admitted = court.judge.ballots().get(member.node), court.docket.record.admitted
        if member.node not in self.loop.raft.configuration.voters:
            return "it is not a voter, so it cannot lead and give out copies"
        if not member.connected:
            return "it is not connected"
        if not court.members.has_machine(member.node):
            return "it has no state machine"
        if ballot is None:
            return member.stalled or ("it has not reported its state yet" if admitted and admitted.votes else "")
        return "" if ballot.able or ballot.differs_at else member.stalled or "it has no state that it can use"

    def _record(self, court: Court, verdict: Verdict | None, timeout_s: float, reply: Reply[Any], body: Any) -> None:
        """Reply with ``body`` once the verdict, if there is one, is committed."""
        if verdict is None:
            return reply(body, None)
        call = PendingCall(self.loop, reply, timeout_s, _unknown)
        sink = call.contained_sink(_OnCommit(self.loop, court.docket, call, body, self.leader_address))
        return self.loop.propose_internal(EntryKind.CLUSTER, (encode_change(verdict),), sink, (None,))


def _findings(court: Court, reports: Sequence[NodeFacts]) -> MachineFindings:
    record = court.docket.record
    failed, migration = record.failed_migration, None
    if failed and failed.version > court.gate.version:
        migration = AbandonedEntry(failed.index, failed.error or "it is listed in skip_entries", failed.version)
    abandoned = [AbandonedEntry(each.index, each.error) for each in record.abandoned]
    changed = {each.node: each.changed_result for each in reports if each.changed_result}
    return MachineFindings(abandoned, record.abandoned_count, migration, record.split, dict(sorted(changed.items())))


def _unknown() -> FencepostError:
    return unknown("the change was committed", _STATUS)


@dataclass
class _OnCommit(ProposalSink):
    """The loop reports only what it has applied, so this watches the docket."""

    loop: RaftLoop
    docket: Docket
    call: PendingCall
    body: Any
    leader_address: Callable[[str], str]

    def accepted(self, keys: Sequence[Any], first_index: int, term: int) -> None:
        if self.docket.read_index < first_index:
            self.call.later(_COMMIT_POLL_S, lambda: self.accepted(keys, first_index, term))
        elif self.loop.leads_in(term) or self.loop.raft.log.term_at(first_index) == term:
            self.call.answer(self.body)
        else:
            self.unknown(keys)

    def refused(self, keys: Sequence[Any], code: str, leader: str) -> None:
        self.call.fail(refused_as(Refused(code, leader, ""), self.leader_address, "run the command again"))

    def applied(self, keys: Sequence[Any], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self.call.answer(self.body)

    def lost(self, keys: Sequence[Any]) -> None:
        self.call.fail(LeadershipLost("the leader changed; nothing was changed", next_step="run the command again"))

    def unknown(self, keys: Sequence[Any]) -> None:
        self.call.fail(_unknown())
