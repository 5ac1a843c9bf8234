"""The methods ``machine.*``. They use the lookahead, and so they work on a leader whose own machine applies nothing."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec.structs import replace

from ...api.handlers.levels import ChangeCall
from ...api.machine import (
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
from ...api.method import serves
from ...base.errors import FencepostError, NotFound, NotLeader, WrongState
from ...base.replies import Reply
from ...base.units import SECOND
from ...outbox.health.machine import after_split
from ...outbox.health.node_facts import NodeFacts
from ...raft.core.entry import EntryKind
from ...raft.core.level import UpgradeRefused
from ...raft.node.apply.cluster import encode_change
from ...raft.node.apply.verdicts import Abandoned, AllowVersion, Dismiss, Keep, Shrink, Split, Verdict
from ...raft.node.calls import PendingCall, require_leader, unknown
from ...raft.node.loop import RaftLoop
from .decide import is_majority
from .drift import described, differing_tables, latest_hashes
from .gate import HELD
from .lookahead import Lookahead
from .wiring import Verdicts

_STATUS = "fencepost machine status"
_POLL_S = 0.01
SCAN_WAIT_S = 10.0
"""For how long a dismissal or a choice waits for the scan of split replicas."""


@dataclass
class MachineCalls:
    loop: RaftLoop
    verdicts: Verdicts | None
    leader_address: Callable[[str], str]
    cluster_id: str
    versions: Mapping[str, int]
    """The versions of the other members' machines."""
    reports: Callable[[], Sequence[NodeFacts]]

    def _leading(self) -> Verdicts:
        require_leader(self.loop, self.leader_address)
        if (verdicts := self.verdicts) is None:
            raise NotFound("the leader runs no application's state machine", next_step="fencepost status")
        if verdicts.lookahead.read_index < self.loop.raft.term_start_index:
            raise NotLeader("this node was elected, but is not ready to lead yet")
        return verdicts

    @serves(GetMachine)
    def status(self, request: GetMachine) -> MachineStatus:
        verdicts = self._leading()
        record, program, comparison = verdicts.lookahead.record, None, None
        if admitted := record.admitted:
            program = AdmittedProgram(
                verdicts.gate.version, admitted.library, admitted.rules, admitted.votes, _place(admitted.on_leader)
            )
        if record.pass_ns:
            comparison = Comparison(record.pass_ns, record.scan is not None, record.compared_index == record.pass_index)
        parts = program, verdicts.gate.status(), self._members(verdicts), _findings(verdicts, self.reports())
        return MachineStatus(self.cluster_id, *parts, comparison, record.shrink_index, self._differences(verdicts))

    def _is_scanned(self, verdicts: Verdicts) -> bool:
        return verdicts.compares and bool(self.loop.raft.peers)

    def _facts(self) -> dict[str, NodeFacts]:
        return {each.node: each for each in self.reports()}

    def _differences(self, verdicts: Verdicts) -> tuple[str, ...]:
        record, facts = verdicts.lookahead.record, self._facts()
        if not record.split:
            reports = sorted(verdicts.decider.reports().items())
            return tuple(f"on {node}, {each.difference}" for node, each in reports if each.difference)
        hashes = latest_hashes(facts, record.split_index)
        lines = list(differing_tables(hashes))
        if unknown := [node for node in verdicts.members.voters() if node not in hashes]:
            lines.append(f"no scan has compared the rows of {', '.join(unknown)} yet")
        return (*lines, *(described(node, facts[node].drift) for node in sorted(facts)))

    def _after_scan(
        self, timeout_s: float, reply: Reply[Any], go_on: Callable[[Verdicts, PendingCall], None], *, waits: bool = True
    ) -> None:
        """Call ``go_on`` once the scan that follows a split or restart has ended, or after a short wait for it."""
        call = PendingCall(self.loop, reply, timeout_s, _unknown)
        ends_at = self.loop.now() + min(timeout_s / 2, SCAN_WAIT_S) * SECOND * waits

        def look() -> None:
            verdicts = self._leading()
            record, reports = verdicts.lookahead.record, verdicts.decider.reports()
            able = {node for node in verdicts.members.voters() if node not in reports or reports[node].able}
            awaited = able.difference(verdicts.members.disconnected(), latest_hashes(self._facts(), record.split_index))
            if record.split and awaited and self._is_scanned(verdicts) and self.loop.now() < ends_at:
                return call.later(_POLL_S, look)
            return go_on(verdicts, call)

        call.contained(look)()

    def _members(self, verdicts: Verdicts) -> list[MemberProgram]:
        members, reports, stalls = verdicts.members, verdicts.decider.reports(), verdicts.stalls.reports()
        versions = {**self.versions, self.loop.raft.node_id: verdicts.gate.status().supported}
        known, absent = members.known(), members.disconnected()
        latest = verdicts.lookahead.record.shrink_index
        rewrites = {each.node: each.rewrite for each in self.reports() if each.rewrite and each.rewrite.index == latest}
        return [
            MemberProgram(
                node=node,
                connected=node not in absent,
                version=versions.get(node, 0),
                build=known[node].build if node in known else "",
                sqlite=known[node].library if node in known else "",
                difference=reports[node].difference if node in reports else "",
                stalled=stalls[node].reason if node in stalls else "",
                rewrite=rewrites.get(node),
                apply_on=_place(known[node].on_leader) if node in known else "",
            )
            for node in sorted({self.loop.raft.node_id, *members.others()})
        ]

    @serves(DismissFindings)
    def dismiss(self, request: DismissFindings, reply: Reply[MachineFindings]) -> None:
        self._after_scan(request.limit_s, reply, self._dismiss)

    def _dismiss(self, verdicts: Verdicts, call: PendingCall) -> None:
        found, split_index = _findings(verdicts, self.reports()), verdicts.lookahead.record.split_index
        # An entry that is abandoned meanwhile has a higher index, so its finding is not dismissed unseen.
        indexes = [each.index for each in (*found.abandoned, found.failed_migration) if each]
        accepting = self._accepting(verdicts, found)
        indexes += [each.entry for each in found.overruled.values()]
        # Leave out states that contradict what callers were told. Only an operator may choose one of those.
        facts = {node: each for node, each in self._facts().items() if not (each.drift and each.drift.count)}
        hashes, again = latest_hashes(facts, split_index), []
        sides = ([node for node in hashes if hashes[node] == each] for each in hashes.values())
        has_majority = any(is_majority(self.loop.raft.configuration, side) for side in sides)
        if found.split and (has_majority or not self._is_scanned(verdicts)):
            indexes.append(split_index)
        elif found.split and not (indexes or accepting):
            why = "; ".join(self._differences(verdicts))
            remedy = after_split(on_leader=verdicts.lookahead.record.on_leader)
            raise WrongState(
                f"no majority is known to have the same rows and all that was acknowledged: {why}",
                next_step=f"wait for a scan that is under way; or {remedy}",
            )
        # A dismissal ends all findings up to its index, including the split. So the split is recorded again.
        elif found.split:
            found, again = replace(found, split=""), [Split(found.split)]
        self._record(verdicts, [*accepting, *([Dismiss(max(indexes))] if indexes else []), *again], call, found)

    def _accepting(self, verdicts: Verdicts, found: MachineFindings) -> list[Verdict]:
        """The records that accept a replay's new results. Raises while another voter can serve the first ones."""
        raft, members, changed = self.loop.raft, self._members(verdicts), found.changed_results
        records: list[Verdict] = [Dismiss(entry) for entry in sorted({each.entry for each in changed.values()})]
        if not (held := [each.node for each in members if each.node in changed and each.stalled]):
            return records
        voters = [each for each in members if each.node in raft.configuration.voters and each.connected]
        if sound := [each.node for each in voters if each.node not in verdicts.stateless()]:
            raise WrongState(
                f"the replay differs on {', '.join(held)}, but not on {', '.join(sound)}, so they would disagree",
                next_step=f"start the earlier release there, or copy the state:  fencepost machine keep {sound[0]}",
            )
        if not (candidates := [each.node for each in voters if each.node in held]):
            raise WrongState("no connected voter has a state with which to go on", next_step=_STATUS)
        keeper = raft.node_id if raft.node_id in candidates else candidates[0]
        # Otherwise a member that is absent would go on with the first results, and the log's marks would still count.
        if verdicts.compares or len(held) < len(members) or len(records) > 1:
            records[:0] = [Keep(keeper), *verdicts.gate.after_keep()]
        if (failure := verdicts.failure) and keeper == raft.node_id and failure.index == changed[keeper].entry:
            records.insert(0, Abandoned(failure.index, failure.error, failure.version))
        return records

    @serves(UpgradeMachine)
    def upgrade(self, request: UpgradeMachine, reply: Reply[VersionAllowed]) -> None:
        verdicts = self._leading()
        status, common = verdicts.gate.status(), verdicts.gate.common_version()
        failed = verdicts.lookahead.record.failed_migration
        is_failed = failed is not None and failed.version > status.version
        reasons = [f"{node} {reason}" for node, reason in status.held_back_by.items() if reason != HELD]
        if reasons and (common == status.version or is_failed):
            raise UpgradeRefused(
                f"the machine stays at version {status.version}: {'; '.join(reasons)}", next_step=_STATUS
            )
        records = [] if request.dry_run or common == status.version else [AllowVersion(common)]
        call = PendingCall(self.loop, reply, request.limit_s, _unknown)
        self._record(verdicts, records, call, VersionAllowed(status.version, common))

    @serves(KeepState)
    def keep(self, request: KeepState, reply: Reply[StateKept]) -> None:
        self._after_scan(request.limit_s, reply, partial(self._keep, request), waits=request.dry_run)

    def _keep(self, request: KeepState, verdicts: Verdicts, call: PendingCall) -> None:
        node = request.node
        members = {each.node: each for each in self._members(verdicts)}
        if node not in members:
            raise NotFound(f"the cluster has no member {node!r}", next_step=_STATUS)
        if reason := self._why_not_kept(verdicts, members[node]):
            raise WrongState(f"the state of {node} cannot be kept: {reason}", next_step=_STATUS)
        is_apart = any(each.changed_result or (each.overruled and each.overruled.is_apart) for each in self.reports())
        differs = is_apart or any(each.difference for each in members.values())
        if not verdicts.lookahead.record.split and not differs:
            raise WrongState("the replicas are not split, and no member has given way", next_step=_STATUS)
        facts, report = self._facts().get(node), verdicts.decider.reports().get(node)
        loss = described(node, facts.drift if facts else None) if verdicts.lookahead.record.split else ""
        if report and report.differs_at:
            loss = f"the state of {node} differs at entry {report.differs_at}, and may lack what was acknowledged since"
        kept = StateKept(node, [each for each in members if each != node], self._differences(verdicts), loss)
        self._record(verdicts, [] if request.dry_run else [Keep(node), *verdicts.gate.after_keep()], call, kept)

    @serves(ShrinkMachine)
    def shrink(self, request: ShrinkMachine, reply: Reply[ShrinkRequested]) -> None:
        verdicts = self._leading()
        if not verdicts.members.own.library:
            raise WrongState("only the file of a SqliteMachine can be shrunk", next_step=_STATUS)
        self._record(verdicts, [Shrink()], PendingCall(self.loop, reply, request.limit_s, _unknown), ShrinkRequested())

    def _why_not_kept(self, verdicts: Verdicts, member: MemberProgram) -> str:
        """Why this member's state cannot be kept, or empty. One that has given way can be, until its copy arrives."""
        report, admitted = verdicts.decider.reports().get(member.node), verdicts.lookahead.record.admitted
        if member.node not in self.loop.raft.configuration.voters:
            return "it is not a voter, so it cannot lead and give out copies"
        if not member.connected:
            return "it is not connected"
        if not verdicts.members.has_machine(member.node):
            return "it has no state machine"
        if report is None:
            return member.stalled or ("it has not reported its state yet" if admitted and admitted.votes else "")
        return "" if report.able or report.differs_at else member.stalled or "it has no state that it can use"

    def _record(self, verdicts: Verdicts, records: Sequence[Verdict], call: PendingCall, body: Any) -> None:
        """Reply with ``body`` once the records, if there are any, are committed."""
        if not records:
            return call.answer(body)
        sink = call.contained_sink(_OnCommit(call, lambda _: body, self.leader_address, self.loop, verdicts.lookahead))
        return self.loop.propose_internal(EntryKind.CLUSTER, list(map(encode_change, records)), sink, records)


def _findings(verdicts: Verdicts, reports: Sequence[NodeFacts]) -> MachineFindings:
    record = verdicts.lookahead.record
    failed, migration = record.failed_migration, None
    if failed and failed.version > verdicts.gate.version:
        migration = AbandonedEntry(failed.index, failed.error or "it is listed in skip_entries", failed.version)
    abandoned = [AbandonedEntry(each.index, each.error) for each in record.abandoned]
    reports = sorted(reports, key=lambda each: each.node)
    changed = {each.node: each.changed_result for each in reports if each.changed_result}
    overruled = {each.node: each.overruled for each in reports if each.overruled}
    return MachineFindings(abandoned, record.abandoned_count, migration, record.split, changed, overruled)


def _place(on_leader: bool) -> str:
    return "leader" if on_leader else "all"


def _unknown() -> FencepostError:
    return unknown("the change was committed", _STATUS)


@dataclass
class _OnCommit(ChangeCall):
    """Waits for a record to commit by watching the lookahead, because a stalled node never applies the record."""

    loop: RaftLoop
    lookahead: Lookahead

    def accepted(self, keys: Sequence[Any], first_index: int, term: int) -> None:
        if self.lookahead.read_index < first_index:
            self.call.later(_POLL_S, lambda: self.accepted(keys, first_index, term))
        elif self.loop.leads_in(term) or self.loop.raft.log.term_at(first_index) == term:
            self.call.answer(self.answer(True))
        else:
            self.unknown(keys)
