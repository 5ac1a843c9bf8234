"""A node's read-only queries."""

import os
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec import UNSET
from msgspec.structs import asdict

from ...base.errors import NotLeader
from ...base.replies import Token
from ...base.token import FencingToken
from ...base.values import json_or_text
from ...outbox.health.node_facts import NodeFacts
from ...outbox.state.causes import kind_of
from ...outbox.state.codec import ONLY_TO_CANCEL_NS
from ...outbox.state.command_state import CommandState
from ...outbox.state.filters import Filter, is_scheduled
from ...outbox.state.follow_ups import find_command, follow_ups_of, origin_of, overtaken_by
from ...outbox.state.listing import scan
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.on_end import is_follow_up_id
from ...outbox.state.operator_requests import may_be_discarded
from ...outbox.state.receipt import enqueuing_entry, was_invalid
from ...outbox.state.record import TERMINAL, CommandRecord, HistoryRow
from ...outbox.state.revival import may_be_revived, replaced_by
from ...outbox.state.uncertainty import Doubt, incarnation_start, may_have_been_applied
from ...outbox.status import Finding, ResourceStatus
from ...raft.core.configuration import Configuration
from ...raft.core.events import Role
from ...raft.core.level import SUPPORTED_LEVEL
from ...raft.core.progress import Progress, ProgressState
from ...raft.node.loop import RaftLoop
from ...raft.reports import Consistency
from .. import status as api
from ..cluster import Activation, Election, Events, GetEvents, Stage
from ..commands import (
    LIST_LIMIT_MAX,
    BriefCommand,
    CommandDetail,
    CommandPage,
    CommandSummary,
    FollowUpLink,
    GetCommand,
    ListCommands,
    Transition,
)
from ..findings import node_facts
from ..members import ListMembers, Member, MemberList, Membership
from ..method import serves
from .command_call import no_such_command

LIST_BYTES_MAX = 1 << 20
"""A page ends once its results and errors reach this size, so that it fits in a frame."""
LIST_SCAN_MAX = 50_000
"""A page ends once its search has taken about this many microseconds, and ``next_after`` says where to go on."""
_FILTERS = ("resource", "effect", "lane", "prefix", "search", "error", "since_ns", "until_ns", "scheduled")


@dataclass(kw_only=True)
class NodeQueries:
    """``status``, ``command.get``, ``command.list``, ``member.list`` and ``events``."""

    loop: RaftLoop
    machine: OutboxMachine
    node_id: str
    cluster_id: str
    incarnation: int
    version: str
    boot: int
    retention_wanted: api.RetentionWanted
    timing: api.Timing
    definitions_digest: Callable[[], str]
    configuration: Callable[[], api.ConfigurationStatus]
    history: Callable[[], api.HistoryStatus]
    state_machine: bool
    machine_version: Callable[[], api.MachineVersion | None]
    log: Callable[[Sequence[str]], api.LogStatus | None]
    stalled: Callable[[], str]
    stuck_queries: Callable[[], list[str]]
    links: Callable[[], dict[str, api.Peer]]
    resources: Callable[[], dict[str, ResourceStatus]]
    readiness: Callable[[], dict[str, api.Check]]
    now_ns: Callable[[], int]
    waiting_reason: Callable[[CommandRecord], str]
    explanation: Callable[[CommandRecord], str]
    earliest_try_ns: Callable[[CommandRecord], int | None]
    leader_address: Callable[[str], str]
    addresses: Callable[[], Mapping[str, str]]
    """Peer addresses by node id."""
    tls: Callable[[], api.Tls]
    disk: Callable[[], api.Disk]
    data_bytes: Callable[[], int]
    silent_s: Callable[[str], float | None]
    """For how long a member has been away, in any term; None if it is not known to have run."""
    happened: Callable[[int], list[Any]]
    """Returns this node's local events that follow the given event number."""
    sources: Callable[[], dict[str, api.SourceStatus]]
    findings: Callable[[], list[Finding]]
    priorities: Callable[[], dict[str, api.Priority]]

    def __post_init__(self) -> None:
        self._started_at = self.loop.now()

    @serves(api.GetStatus)
    def status(self, request: api.GetStatus) -> api.Status:
        raft = self.loop.raft
        peers = self.links()
        findings = self.findings()  # This comes first, because it updates the health of resources and sources.
        resources = self.resources()
        for node, progress in raft.progress.items():
            if peer := peers.get(node):
                peer.match_index, peer.replicating = progress.match_index, progress.state is ProgressState.REPLICATE
                peer.snapshot = _snapshot_progress(progress)
                peer.last_contact_s = self._last_contact_s(progress)
        election = self.machine.elections[-1] if self.machine.elections else None
        return api.Status(
            node_id=self.node_id,
            cluster_id=self.cluster_id,
            incarnation=self.incarnation,
            version=self.version,
            supported_level=SUPPORTED_LEVEL,
            boot=self.boot,
            definitions_digest=self.definitions_digest(),
            configuration=self.configuration(),
            retention_wanted=self.retention_wanted,
            timing=self.timing,
            history=self.history(),
            state_machine=self.state_machine,
            machine=self.machine_version(),
            log=None if request.probe else self.log(request.cursors),
            stalled=self.stalled(),
            stuck_queries=self.stuck_queries(),
            role=raft.role.value,
            term=raft.current_term,
            leader=raft.leader,
            last_leader=self._last_leader(),
            leader_client_address=self.leader_address(raft.leader) if raft.leader else "",
            confirmed=raft.role is Role.LEADER and self.loop.holds_lease(),
            commit_index=raft.commit_index,
            last_index=raft.log.last_index,
            applied_index=self.loop.applier.last_applied,
            feature_level=self.loop.applier.cluster.level,
            writes=raft.write_sequence,
            voters=list(raft.configuration.voters),
            outgoing=list(raft.configuration.outgoing),
            learners=list(raft.configuration.learners),
            joint=raft.configuration.is_joint,
            transfer_to="" if raft.transfer is None else raft.transfer.target,
            priorities=self.priorities(),
            first_index=raft.log.first_index,
            snapshot_index=raft.stored_snapshot_index,
            snapshot_error="" if self.loop.snapshots is None else self.loop.snapshots.error,
            peers=peers,
            tls=self.tls(),
            disk=self.disk(),
            data_bytes=None if request.probe else self.data_bytes(),
            clock=self.loop.cluster_time.status(),
            resources=resources,
            sources=self.sources(),
            findings=findings,
            readiness=self.readiness(),
            undefined={
                name: len(waiting)
                for name, waiting in self.machine.pending.items()
                if waiting and name not in resources
            },
            last_election=None if election is None else self._election(election),
            longest_loop_lag_ms=self.loop.longest_lag_ns / 1e6,
            state_digest=self._state_digest(),
            outbox=self._outbox(),
            uptime_s=(self.loop.now() - self._started_at) / 1e9,
            pid=os.getpid(),
        )

    def own_facts(self) -> NodeFacts:
        return node_facts(
            self.node_id,
            definitions_digest=self.definitions_digest(),
            retention=self.retention_wanted,
            timing=self.timing,
            state_machine=self.state_machine,
            disk=self.disk(),
            snapshot_error="" if self.loop.snapshots is None else self.loop.snapshots.error,
            stuck_queries=self.stuck_queries(),
            state_digest=self._state_digest(),
            configuration=self.configuration(),
            tls=self.tls(),
        )

    @serves(ListMembers)
    def member_list(self, request: ListMembers) -> MemberList:
        raft = self.loop.raft
        configuration = raft.configuration
        addresses, links = self.addresses(), self.links()
        members = []
        for node in configuration.members:
            progress = raft.progress.get(node)
            own = node == raft.node_id
            members.append(
                Member(
                    node=node,
                    part=_part(configuration, node),
                    leader=node == raft.leader,
                    address=addresses.get(node, ""),
                    connected=None if own else node in links and links[node].connected,
                    match_index=raft.durable_index if own else progress.match_index if progress else None,
                    behind=raft.log.last_index - progress.match_index if progress else None,
                    last_contact_s=self._last_contact_s(progress),
                    silent_s=self.silent_s(node) if progress and not progress.heard else UNSET,
                )
            )
        return MemberList(
            members=members,
            incarnation=self.incarnation,
            configuration=Membership.of(configuration),
            configuration_index=raft.configuration_index,
            committed=raft.configuration_index <= raft.commit_index,
        )

    def _last_contact_s(self, progress: Progress | None) -> float | None:
        return (self.loop.raft.now - progress.contact_at) / 1e9 if progress and progress.heard else None

    def _outbox(self) -> api.Outbox:
        machine = self.machine
        return api.Outbox(
            operations=len(machine.commands),
            forgotten=machine.forgotten,
            retention_ns=machine.retention.age_limit_ns,
            retention_count=machine.retention.ended_max,
            reuse_after_ns=machine.retention.reuse_after_ns,
            done_watermark=machine.done_watermark,
            forgotten_ids_ns=machine.forgotten_ids_ns,
            cluster_time_ns=machine.cluster_time_ns,
        )

    def _state_digest(self) -> api.StateDigest | None:
        """The latest digest, or None if states are not compared."""
        if (watch := self.loop.divergence) is None:
            return None
        ledger = watch.ledger
        index, digests = ledger.newest or (0, {})
        shown = {str(kind): digest.hex() for kind, digest in digests.items()}
        return api.StateDigest(index, shown, ledger.agreed_index, ledger.differences, watch.differs_from())

    def _last_leader(self) -> api.LastLeader | None:
        """The previous leader, while there is no current one."""
        last = self.loop.executor.last_leader
        if last is None or self.loop.raft.leader:
            return None
        return api.LastLeader(last[0], (self.loop.now() - last[1]) / 1e9)

    @staticmethod
    def _election(record: Any) -> Election:
        election = record.election
        stages = [Stage(stage.stage, stage.seconds) for stage in election.stages]
        return Election(record.index, record.time_ns, election.node, Token.of(election.token), stages)

    @serves(GetCommand)
    def command_get(self, request: GetCommand) -> CommandDetail:
        operation_id = request.id
        command = find_command(self.machine, operation_id)
        confirmed = request.consistency is not Consistency.STALE
        if command is None and not confirmed and not self._knows_every_command():
            # "Not found" may make the caller resubmit under a new id, so that answer must be certain. A follower, an
            # isolated leader or a leader that has not caught up may simply not know the command yet.
            raise NotLeader(
                f"no command {operation_id!r} is applied on node {self.node_id}, "
                "which is not the leader or is still catching up",
                next_step="retry, or try another node",
            )
        if command is None:
            raise no_such_command(self.machine, operation_id)
        return CommandDetail(
            **asdict(self._summary(command)),
            payload=command.payload.decode("utf-8", "replace"),
            metadata=dict(command.metadata),
            deadline_ns=command.deadline_ns or None,
            next_try_ns=command.next_try_ns or None,
            may_have_been_applied=self.may_have_been_applied(command),
            redrivable=(command.state is CommandState.DEAD or may_be_revived(command, self.machine.level))
            and not (overtaken_by(self.machine, command) or was_invalid(command.receipt)),
            enqueued_by=enqueuing_entry(command.receipt),
            waiting_reason="" if command.state in TERMINAL else self.waiting_reason(command),
            explanation="" if command.state in TERMINAL else self.explanation(command),
            earliest_try_ns=self.earliest_try_ns(command),
            history=[_transition(row) for row in command.history],
            follow_ups=[
                FollowUpLink(each.operation_id, CommandState(row.state), each.resource, each.effect, each.state)
                for row, each in follow_ups_of(self.machine, command)
            ],
        )

    def _knows_every_command(self) -> bool:
        """Whether this node holds the leader's lease and has applied all entries of earlier terms."""
        return self.loop.holds_lease() and self.loop.applier.last_applied >= self.loop.term_start_index()

    def _summary(self, command: CommandRecord) -> CommandSummary:
        return CommandSummary(
            id=command.operation_id,
            resource=command.resource,
            effect=command.effect,
            lane=command.lane or None,
            state=command.state,
            index=command.index,
            term=command.term,
            place=command.lane_position,
            attempt=command.attempt,
            failures=command.failures,
            token=_token(command.token),
            submitted_ns=command.submitted_ns,
            finished_ns=command.finished_ns or None,
            result=json_or_text(command.result),
            error=command.error or None,
            not_before_ns=_not_before_ns(command),
            scheduled=command.not_before_ns > 0 and is_scheduled(command, self.now_ns()),
            cancel_asked_ns=command.cancel_ns or None,
            follows=origin_of(command),
            discardable=may_be_discarded(self.machine, command),
            replaced_by=replaced_by(command) or None,
        )

    def may_have_been_applied(self, command: CommandRecord) -> bool:
        term = self.loop.raft.current_term
        start = incarnation_start(self.machine, self.incarnation, term, self.loop.cluster_time_ns())
        doubt = may_have_been_applied(self.machine, command, term, start)
        return doubt not in (Doubt.NONE, Doubt.LOST_ID)  # The field is about the attempts of this command only.

    @serves(ListCommands)
    def command_list(self, request: ListCommands) -> CommandPage:
        limit = max(1, min(request.limit or 100, LIST_LIMIT_MAX))
        given = {name: getattr(request, name) for name in _FILTERS}
        wanted = Filter(states=request.wanted_states, now_ns=self.now_ns(), **given)
        found: list[CommandRecord] = []
        counts = Counter[str]()
        next_after = last = size = spent = 0
        for index, command, cost in scan(
            self.machine, wanted, request.after_index, newest_first=request.order == "newest"
        ):
            if len(found) == limit or spent >= LIST_SCAN_MAX or size >= LIST_BYTES_MAX:
                next_after = last
                break
            last, spent = index, spent + cost
            if command is not None and request.count:
                counts[command.state] += 1
                if command.state is CommandState.FAILED and replaced_by(command):
                    counts["replaced"] += 1
                elif command.not_before_ns and is_scheduled(command, wanted.now_ns):
                    counts["scheduled"] += 1
            elif command is not None:
                found.append(command)
                size += len(command.result) + len(command.error)
                if is_follow_up_id(command.operation_id):
                    size += len(command.payload) // 16  # Its summary has to parse the payload.
        if request.count:
            return CommandPage([], next_after, counts=dict(counts))
        if request.brief:
            return CommandPage([], next_after, list(map(self._brief, found)))
        return CommandPage(list(map(self._summary, found)), next_after)

    def _brief(self, command: CommandRecord) -> BriefCommand:
        return BriefCommand(
            command.operation_id, command.resource, command.lane or None, command.state, command.index,
            command.lane_position, command.attempt, _not_before_ns(command), command.cancel_ns or None,
            may_be_discarded(self.machine, command),
        )  # fmt: skip

    @serves(GetEvents)
    def events(self, request: GetEvents) -> Events:
        elections = [self._election(record) for record in self.machine.elections if record.index > request.after_index]
        activations = [_activation(record) for record in self.machine.activations if record.index > request.after_index]
        return Events(elections, activations, self.happened(request.after_number))


def _activation(record: Any) -> Activation:
    resource, token, holder = record.activation.resource, Token.of(record.activation.token), record.activation.holder
    return Activation(record.index, record.time_ns, resource, token, holder, record.returned, record.in_doubt)


def _not_before_ns(command: CommandRecord) -> int | None:
    return command.not_before_ns if 0 < command.not_before_ns < ONLY_TO_CANCEL_NS else None


def _token(token: FencingToken | None) -> Token | None:
    return None if token is None else Token.of(token)


def _snapshot_progress(progress: Progress) -> api.SnapshotProgress | None:
    """The snapshot that a follower is being sent, and how much of it the follower has."""
    sent = progress.snapshot
    return None if sent is None else api.SnapshotProgress(sent.last_index, sent.size_bytes, progress.snapshot_offset)


def _part(configuration: Configuration, node: str) -> str:
    """Whether a member is a voter or a learner. In a joint configuration a voter may be incoming or outgoing."""
    if node in configuration.voters:
        return "voter" if not configuration.is_joint or node in configuration.outgoing else "incoming voter"
    return "outgoing voter" if node in configuration.outgoing else "learner"


def _transition(row: HistoryRow) -> Transition:
    causes = [*dict.fromkeys(kind_of(each).value for each in row.causes)]
    return Transition(row.index, row.time_ns, str(row.state), row.attempt, _token(row.token), row.note, causes)
