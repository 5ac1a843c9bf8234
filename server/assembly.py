"""Wires together the parts that every node has.

Standalone, embedded and simulated nodes are all :class:`WiredNode` objects. They differ only in their ports.
"""

from collections.abc import Mapping
from functools import partial
from importlib import metadata

import msgspec

from ..api.access.gate import Gate
from ..api.frames import Frames
from ..api.handlers.backup import BackupCalls
from ..api.handlers.binding import BindingCalls
from ..api.handlers.cancel_finisher import CancelFinisher
from ..api.handlers.cancellations import RecentCancellations
from ..api.handlers.checks import CheckCalls
from ..api.handlers.commands import CommandCalls
from ..api.handlers.credentials import CredentialCalls
from ..api.handlers.fences import FenceCalls, ModeCalls
from ..api.handlers.leases import HolderCalls
from ..api.handlers.levels import FeatureLevels
from ..api.handlers.log import LogCalls
from ..api.handlers.many import ManyCalls
from ..api.handlers.members import MemberCalls
from ..api.handlers.pauses import PauseCalls
from ..api.handlers.queries import NodeQueries
from ..api.handlers.readiness import readiness
from ..api.handlers.records import RecordCalls
from ..api.handlers.scopes import ScopeCalls
from ..api.handlers.transfer import TransferCalls
from ..api.router import CallRouter
from ..api.service import NodeService
from ..api.status import Check, Disk, Peer, RetentionWanted, Timing
from ..base.errors import NotLeader
from ..base.logs import get_logger
from ..base.principal import OPERATE, SUBMIT
from ..base.token import FIRST_INCARNATION
from ..leases.service.keeper import LeaseKeeper
from ..leases.service.quorum import Quorum
from ..machines.applying.endings import Deliveries, MachineResource
from ..machines.hosts.interface import Site
from ..machines.hosts.missing import ProposalGuard
from ..machines.hosts.staging import REPLAYING, Staging
from ..machines.proposal_calls import ProposalCalls
from ..machines.proposals import ProposalService
from ..machines.replays.watch import ReplayWatch
from ..machines.shared_log import staging_of
from ..machines.verdicts.operator import MachineCalls
from ..machines.verdicts.wiring import Verdicts
from ..outbox.capabilities import Capabilities
from ..outbox.dispatch.coordinator import EffectsCoordinator
from ..outbox.dispatch.definition import Definition
from ..outbox.health.node_facts import NodeFacts
from ..outbox.resource import Resource
from ..outbox.service.admission import Admission
from ..outbox.service.change_feed import ChangeFeed
from ..outbox.service.command_counts import CommandCounts
from ..outbox.service.command_log import CommandLog
from ..outbox.service.events import RecentEvents
from ..outbox.service.purging import DiskPurger
from ..outbox.service.snapshot_pacing import SnapshotPacer
from ..outbox.service.submissions import ClientService
from ..outbox.state.on_end import MACHINE
from ..outbox.status import Cause, ResourceActivation
from ..raft.core.configuration import Configuration
from ..raft.core.entry import EntryKind
from ..raft.core.level import KnownLevels
from ..raft.core.messages import NodeReport, Stalled
from ..raft.core.step import Raft
from ..raft.node.apply.digests import Mismatch
from ..raft.node.apply.divergence import DivergenceWatch
from ..raft.node.budget import WorkQueue
from ..raft.node.calls import require_leader
from ..raft.node.log_reader import LogReader
from ..raft.node.loop import RaftLoop
from ..raft.node.measures import NodeMeasures
from ..raft.node.reads import LocalReads
from ..raft.node.snapshots import SnapshotKeeper
from ..sources.agreement.repairs import RepairCalls
from ..sources.agreement.store import CounterpartStore
from ..sources.coordinator import Source, SourceCoordinator
from ..sources.lookup import RowCalls
from ..storage.directory.usage import DataSize
from ..transport.wire.founders import founder_name
from ..transport.wire.handshake import LocalNode
from ..transport.wire.history import is_imported
from .drill.allowing import DrillCalls
from .drill.permits import Drill
from .drill.sources import guarded
from .health import HealthMonitor
from .history import HistoryKeeper, may_found
from .hold.releasing import ReleaseCalls
from .hold.rows import HeldRows
from .hold.state import Hold
from .instances import InstanceRecorder
from .loading import Loaded, load
from .node_watch import NodeWatch
from .peer_addresses import AddressRecorder, PeerAddresses
from .ports import Ports, Settings
from .priority.relief import Relief
from .priority.targets import Targets
from .priority.watch import PriorityWatch
from .write_policy import Writes

_LOG = get_logger("fencepost")

VERSION = metadata.version("fencepost")
RECORD_S = 1.0
"""After a plain handler has returned, a planned stop waits at least this long for its outcome to commit."""
HAND_OVER_TIMEOUT_S = 1.5
"""How long a planned stop waits for a new leader. If none takes over, a normal election follows."""


class WiredNode:
    """A node recovered from its data directory and wired, but not started. Raises the storage errors of recovery."""

    replays: ReplayWatch | None = None
    """This is None unless a ``Server`` runs the application's state machine."""
    raft: Raft
    levels: FeatureLevels
    service: NodeService
    submissions: ClientService
    proposals: ProposalService
    priorities: PriorityWatch

    def __init__(self, ports: Ports, settings: Settings, loaded: Loaded | None = None) -> None:
        self.settings = settings
        self.clock = ports.clock
        self.tls_status, self.records = ports.tls_status, ports.records
        self._configuration_checks = ports.configuration_checks
        directory = self.directory = ports.directory
        staging = self.staging = staging_of(ports.machine)
        loaded = loaded or load(ports, settings)
        older = loaded.recovered.older
        self._recover(ports, loaded)
        self.writer = ports.log_writer(self.log_store)
        loop = self.loop = RaftLoop(
            raft=self.raft, log_store=self.writer, applier=self.applier, clock=self.clock, loop=ports.event_loop
        )
        self.history = HistoryKeeper(directory, loop, self._disconnect, self._links)
        # Processes that run on copies of one data directory have the same boot count. This random id tells them apart.
        process = directory.entropy(4).hex()
        known_levels = KnownLevels(directory.level)
        self.identity = LocalNode(
            directory.cluster_id,
            directory.incarnation,
            directory.node_id,
            directory.instance_id,
            settings.client_address,
            directory.voters,
            directory.boot,
            process,
            known_levels,
            settings.peer_address,
            history=self.history.history,
            has_machine=ports.machine is not None,
            machine_version=staging.applier.program.version if staging else 0,
            machine_kind=_machine_kind(staging, is_log=ports.records is not None) if staging else "",
            program=msgspec.msgpack.encode(staging.applier.program.abilities()) if staging else b"",
        )
        definitions = ports.definitions()
        self.runtime = ports.runtime()
        self.drill = Drill(
            directory,
            lambda: self.applier.cluster.counterparts,
            lambda: self.effects.resources,
            lambda: {name: each.connect for name, each in self.sources.sources.copy().items()},
        )
        self.hold = Hold(directory, self.applier.cluster, self.drill)
        self.effects = EffectsCoordinator(
            node_id=directory.node_id,
            holder=f"{directory.node_id}/{directory.instance_id}/{directory.boot}/{process}",
            incarnation=directory.incarnation,
            node_loop=loop,
            machine=self.machine,
            pauses=lambda: self.applier.cluster.pauses,
            outcomes_awaited=lambda: (
                self.submissions.is_outcome_awaited() or self.proposals.is_outcome_awaited() or ports.program_waits()
            ),
            retention=settings.retention,
            foreign_on_end=settings.foreign_on_end,
            runtime=self.runtime,
            clock=self.clock,
            randomness=ports.randomness,
            loop=ports.event_loop,
            permits=self.hold,
        )
        loop.join_writes(self.effects.before_write)
        self.effects.redefine(definitions)
        self.effects.replacements.advance(None)  # No call is running yet, so this adds every resource.
        self.transport = loop.transport = ports.transport(self.identity, loop)
        # A restored node does not count as founded alone, because its file may list the earlier incarnation's members.
        is_first = directory.incarnation == FIRST_INCARNATION or is_imported(directory.identity.origin)
        alone = is_first and directory.voters == (directory.node_id,)
        self.peers = PeerAddresses(
            self.raft, settings.peers, self.transport.set_peers, lambda: self.drill.is_on, was_founded_alone=alone
        )
        self.peers.warn()
        self.peers.follow()
        self.entries = loop.entries = LogReader(store=self.log_store, runner=ports.runner("entries"), loop=loop)
        self.snapshots = loop.snapshots = SnapshotKeeper(
            store=self.snapshot_store,
            applier=self.applier,
            runner=ports.runner("snapshots"),
            loop=loop,
            send=self.transport.send,
            while_loading=ports.while_loading,
        )
        self.divergence = loop.divergence = DivergenceWatch(loop, self.transport.send, self._gives_way)
        loop.listen(Stalled, self.divergence.peer_stalled)
        self.events = RecentEvents(
            directory.node_id,
            self.clock.time_ns,
            self.effects.stale_refusals,
            lambda name: self.effects.measures[name].refused,
        )
        self.measures = NodeMeasures(loop)
        instances = InstanceRecorder(
            directory, loop, self.transport.identities, known_levels.peers, self.transport.disconnect
        )
        self.levels = FeatureLevels(
            loop,
            known_levels,
            initial_level=settings.initial_level,
            record=directory.record_level,
            founder=lambda: founder_name(directory.node_id, directory.instance_id, self.clock.time_ns()),
            founded=self.history.founded,
            instances=instances.unrecorded,
            links=self._links,
            leader_address=self.transport.client_address,
        )
        self.leases = LeaseKeeper(loop, self.lease_machine, directory.incarnation)
        loop.observe(self.leases)
        address, has_machine = self.transport.client_address, self.identity.has_machine
        self.handover = TransferCalls(loop, self.effects, address, lambda: self.priorities.successor())
        self._guard = ProposalGuard(self.raft, self.handover, has_machine, self.transport.identities.has_machine)
        site = Site(loop, directory, self.snapshot_store, ports.runner)
        verdicts = self.verdicts = (
            Verdicts(site, staging, self.transport, self.handover, ports.randomness) if staging else None
        )
        self.service = self._service(ports)
        # A raw proposal could truncate a ``Log``, so it needs the role ``operate``. The role ``submit`` can only use
        # the log's own methods.
        right = OPERATE if ports.records else SUBMIT
        self.gate = Gate(loop, self.service, self.router, self.lease_machine, right, ports.access_changed)
        loop.observe(self.history)
        loop.observe(self.levels)
        loop.observe(self.hold)
        loop.observe(instances)
        loop.observe(self.gate)
        loop.observe(SnapshotPacer(loop, self.machine, lambda: staging.host.snapshot_bytes if staging else 0))
        loop.observe(DiskPurger(loop, self.machine, self.log_store, self.snapshots))
        loop.observe(AddressRecorder(loop, self.transport.sightings))
        log = CommandLog(loop, settings.log_commands, self._is_replaced)
        # The order matters: clients are answered before effects start, so clients can send more while the effects run.
        answering = self.submissions, self.service.frames
        for observer in (self.peers, *answering, self.effects, self.divergence, self.measures, self.events, log):
            loop.observe(observer)
        sources = {name: guarded(self.drill, name, each) for name, each in ports.sources.items()}
        self.sources: SourceCoordinator = SourceCoordinator(
            sources, directory.cluster_id, self.effects, self.service, loop, self.machine, self._records
        )
        for part in (self.sources, *(verdicts.observers if verdicts else ())):
            loop.observe(part)
        nodes = self._nodes = NodeWatch(loop, self.transport, self._own_facts, settings.stall_after_ns)
        loop.listen(NodeReport, nodes.heard)
        self.priorities = PriorityWatch(
            loop,
            self.transport,
            self.handover,
            Targets(loop, self.effects, self.sources),
            priority=ports.priority,
            readiness=lambda: self.readiness({}),  # Only a leader's readiness depends on its resources.
            own_facts=self._queries.own_facts,
            reports=nodes.of_peers,
            drain_s=settings.drain_timeout_ns / 1e9,
        )
        loop.observe(self.priorities)
        loop.observe(Relief(loop, self.effects, self.handover, nodes.reports))
        loop.observe(nodes)
        self.health = HealthMonitor(
            loop,
            self.machine,
            self.effects,
            self.sources,
            history=self.history.status,
            strangers=self.peers.strangers,
            cluster_id=directory.cluster_id,
            admission=self.submissions.admission,
            nodes=nodes,
            verdicts=verdicts,
            stall_after_ns=settings.stall_after_ns,
            of_log=ports.records.findings if ports.records else tuple,
            amend=self.hold.amend,
        )
        loop.observe(self.health.progress)
        loop.observe(self.health)
        self.command_counts = CommandCounts()
        listeners = (self.submissions, self.effects, self.command_counts, self.health.progress, log)
        self.changes = ChangeFeed(*(each.commands_changed for each in listeners))
        loop.observe(self.changes)
        if verdicts is not None:
            verdicts.start(older.cluster_entries if older else (), self.machine.take)
        if ports.proposals and isinstance(target := self.resources.get(MACHINE), MachineResource):
            calls = self._admits, self.effects.delivered
            append = (
                verdicts.sequencer.propose_internal if verdicts else partial(loop.propose_internal, EntryKind.EMBEDDED)
            )
            target.deliveries = Deliveries(loop, append, self.machine, ports.proposals, *calls)

    def _is_replaced(self, operation_id: str) -> bool:
        return self.records is not None and self.records.is_replaced(operation_id)

    def _own_facts(self) -> NodeFacts:
        facts = self._queries.own_facts()
        facts.out_of_descriptors = self.directory.shortage.advice()
        facts.rivals = self.history.history.rivals()
        facts.rewrite = self.staging.host.rewrite if self.staging else None
        facts.changed_result = self.replays.difference if self.replays else None
        if self.verdicts is not None:
            self.verdicts.checker.repair.add_to(facts)
            self.verdicts.results.add_to(facts)
        self.priorities.add_to(facts)
        return facts

    def _gives_way(self, outvoted: Mismatch) -> bool:
        """Start the repair of an outvoted machine on disk, which no restart would rebuild. False for others."""
        if not (self.verdicts and self.staging and self.staging.keeps_files and outvoted.kind == EntryKind.EMBEDDED):
            return False
        difference = f"its digest after entry {outvoted.index} is not that of {', '.join(outvoted.holders)}"
        self.verdicts.checker.outvoted(outvoted.index, difference)
        return True

    def _admits(self, proposal: bytes) -> bool:
        return self._guard.admits(proposal) and (self.verdicts is None or self.verdicts.admits(proposal))

    @property
    def resources(self) -> dict[str, Resource]:
        """The adapters that are in use."""
        return self.effects.resources

    def reconfigure(
        self, settings: Settings, definitions: Mapping[str, Definition | None], sources: Mapping[str, Source | None]
    ) -> None:
        """Apply a reload. ``definitions`` and ``sources`` hold only the changes; None means removed."""
        self.settings = settings
        self.peers.configure(settings.peers)
        self.effects.redefine(definitions)
        self.sources.redefine({name: each and guarded(self.drill, name, each) for name, each in sources.items()})
        self.loop.wake()

    def _recover(self, ports: Ports, loaded: Loaded) -> None:
        directory, options, recovered = self.directory, self.settings.options, loaded.recovered
        self.snapshot_store, self.log_store = loaded.snapshot_store, loaded.log_store
        self.machine, self.lease_machine, self.applier = loaded.outbox, loaded.leases, loaded.applier
        if (snapshot := self.snapshot_store.newest()) is not None:
            self.applier.adopt(loaded.prepared, snapshot.last_index)
            loaded.prepared.discard()
        self.raft = ports.core(
            node_id=directory.node_id,
            configuration=Configuration(tuple(sorted(directory.voters))),
            hard_state=recovered.hard_state,
            entries=recovered.entries,
            commit_index=recovered.commit_index,
            options=options,
            between=ports.randomness.between,
            now=self.clock.monotonic_ns(),
            snapshot=snapshot,
            snapshot_is_whole=self.staging is None or self.staging.host.adopted_is_whole,
            previous_index=recovered.previous_index,
            previous_term=recovered.previous_term,
            older=recovered.older,
            excluded=bool(directory.identity.excluded),
            may_found=may_found(directory.identity.origin),
            first_entry_data=lambda: self.levels.first_entry_data(),
            floor_entry_data=lambda: self.levels.floor_entry_data(),
        )

    def _service(self, ports: Ports) -> NodeService:
        loop, effects, options = self.loop, self.effects, self.settings.options
        address = self.transport.client_address
        identity = {
            "node_id": self.identity.node_id,
            "cluster_id": self.identity.cluster_id,
            "incarnation": self.identity.incarnation,
            "version": VERSION,
        }
        queries = self._queries = NodeQueries(
            loop=loop,
            machine=self.machine,
            node_id=self.identity.node_id,
            cluster_id=self.identity.cluster_id,
            incarnation=self.identity.incarnation,
            version=VERSION,
            boot=self.identity.boot,
            retention_wanted=RetentionWanted(*self.settings.retention),
            timing=Timing(options.heartbeat_interval, options.election_timeout),
            definitions_digest=lambda: self.settings.definitions_digest,
            configuration=ports.configuration_status,
            history=self.history.status,
            state_machine=self.identity.has_machine,
            machine_version=lambda: self.verdicts.gate.status() if self.verdicts else None,
            log=lambda cursors: self.records.status(cursors) if self.records else None,
            stalled=lambda: self.staging.stalled_with_error() if self.staging else loop.applier.stalled,
            stuck_queries=lambda: self.staging.host.stuck_queries if self.staging else [],
            links=self._links,
            resources=effects.status,
            readiness=lambda: self.readiness(effects.activations()),
            sources=lambda: self.sources.status(),
            findings=lambda: self.health.findings(),
            priorities=lambda: self.priorities.status(),
            now_ns=effects.shown_time_ns,
            waiting_reason=effects.waiting_reason,
            explanation=effects.explanation,
            earliest_try_ns=effects.earliest_try_ns,
            leader_address=address,
            addresses=self._addresses,
            tls=self.tls_status,
            disk=self.disk_status,
            data_bytes=DataSize(self.directory, self.staging.host.file_bytes if self.staging else dict, loop.now),
            silent_s=lambda peer: self._nodes.silent_s(peer),
            happened=self.events.since,
        )
        reader = ports.runner("reading")
        self.export = BackupCalls(
            loop, reader, identity=identity, session_prefix=self.identity.process, leader_address=address
        )
        rows = RowCalls(lambda: self.sources, lambda: require_leader(loop, address))
        self._records = CounterpartStore(self.directory, loop, self.machine, effects, self.levels, self.lease_machine)
        quorum = Quorum(self.leases, address)
        machine_versions = self.transport.identities.machine_versions
        records = RecordCalls(loop, ports.records.answer if ports.records else None, address)
        loop.observe(records)
        held = HeldRows(lambda: self.sources, rows)
        recent = RecentCancellations(loop)
        single = CommandCalls(loop, self.machine, lambda: effects.acting, address, held.find, held.cancel, recent)
        many = ManyCalls(single)
        loop.observe(CancelFinisher(loop, self.machine, lambda: effects.acting is not None, many.cancel))
        handlers = (
            *(FenceCalls(effects), ModeCalls(effects.managed, effects.runtime, effects.authority, permits=self.hold)),
            *(queries, self.levels, self.handover, self.export, ports.machine),
            *ports.handlers,
            *(single, many, recent),
            CheckCalls(
                *(loop, self.machine, lambda: self.submissions, self.identity.incarnation),
                resources=lambda: effects.resources,
            ),
            rows,
            records,
            BindingCalls(effects, rows.require_leader),
            DrillCalls(self.drill, effects, lambda: self.sources, rows.require_leader),
            ReleaseCalls(lambda: self.sources, rows.require_leader, effects.managed),
            RepairCalls(
                *(self._records, rows.require_leader, lambda: self.sources, queries.may_have_been_applied),
                is_replaced=self._is_replaced,
            ),
            MemberCalls(
                *(loop, effects, address, self._addresses, self.levels.known),
                machines=self.transport.identities.machines,
                is_connected=self.transport.identities.is_connected,
                machine_version=lambda: self.directory.identity.machine_version,
                stateless=lambda: self.verdicts.stateless() if self.verdicts else {},
            ),
            CredentialCalls(self.applier.cluster, self.levels),
            PauseCalls(
                self.applier.cluster,
                self.levels,
                lambda: require_leader(loop, address),
                effects.has_resource,
                effects.pause_report,
            ),
            ScopeCalls(self.leases, quorum),
            HolderCalls(self.leases, quorum),
            LogCalls(loop, reader, self.log_store.read),
            ProposalCalls(loop, ports.proposals, self._guard, lambda: self.levels.level, address),
            MachineCalls(
                loop,
                self.verdicts,
                address,
                self.identity.cluster_id,
                machine_versions,
                lambda: self._nodes.reports(),
            ),
        )
        reads = LocalReads(loop, address)
        self.router = CallRouter(reads, handlers, WorkQueue(loop), self._halt, self._hold)
        return self._write_service(ports, reads)

    def _write_service(self, ports: Ports, reads: LocalReads) -> NodeService:
        loop, applier = self.loop, ports.proposals
        frames, policy = Frames(loop, self.transport.client_address), Writes(loop, lambda: self.sources)
        admission = Admission(
            self.machine, self.effects.limits, lambda effect: applier.feeds.get(effect, {}) if applier else {}
        )
        self.submissions = ClientService(
            loop=loop,
            machine=self.machine,
            incarnation=self.identity.incarnation,
            frames=frames,
            admission=admission,
            policy=policy,
            reads=reads,
        )
        self.proposals = ProposalService(
            loop=loop,
            frames=frames,
            policy=policy,
            applier=applier,
            admits=self._admits,
            append=self.verdicts.sequencer.propose if self.verdicts else partial(loop.propose, EntryKind.EMBEDDED),
            admission=admission,
        )
        return NodeService(frames, self.submissions, self.proposals, self.router, reads)

    def _halt(self) -> Cause | None:
        """Why the cluster is halted. None on a follower, which may not have learned yet that the halt has ended."""
        if self.sources.may_halt():
            raise NotLeader("this node was elected, but has yet to compare its log with the sources")
        return self.sources.halt() if self.loop.raft.leader == self.loop.raft.node_id else None

    def _hold(self) -> Cause | None:
        """Why the cluster is held. None on a follower, which may not have learned of the release yet."""
        return self.hold.hold if self.loop.raft.leader == self.loop.raft.node_id else None

    def _disconnect(self, why: str) -> None:
        self.peers.follow()
        self.transport.disconnect(why)

    def _addresses(self) -> dict[str, str]:
        """Each member's peer address: the address at which it is connected, or else its recorded address."""
        # Without a connected peer, prefer the configured address for this node. The recorded one may be that of another
        # machine, on which a backup was made.
        alone = self.identity.peer_address and not any(link.connected for link in self.transport.links().values())
        return {
            **self.peers.current(),
            self.identity.node_id: self.identity.peer_address,
            **dict(self.raft.configuration.addresses),
            **({self.identity.node_id: self.identity.peer_address} if alone else {}),
            **{node: sighting.address for node, sighting in self.transport.sightings().items()},
        }

    def _links(self) -> dict[str, Peer]:
        return {
            peer: Peer(link.connected, link.client_address, link.dropped, link.queued_bytes, link.last_error)
            for peer, link in self.transport.links().items()
        }

    def readiness(self, resources: Mapping[str, ResourceActivation]) -> dict[str, Check]:
        """The readiness checks. ``resources`` is the result of ``effects.activations()``."""
        draining, low = self.service.draining, self.log_store.status().low
        keeps_pace, shortage = self.gate.is_current(), self.directory.shortage.advice()
        checks = readiness(
            self.loop,
            resources,
            draining=draining,
            keeps_pace=keeps_pace,
            disk_low=low,
            shortage=shortage,
            is_held=bool(self.hold.hold),
        )
        checks |= self.staging.host.checks() if self.staging else {}
        if self.staging and self.staging.is_replaying and checks["applied"].ok:
            checks["applied"] = Check(False, REPLAYING)
        return checks | self.history.readiness() | self._configuration_checks()

    def disk_status(self) -> Disk:
        log = self.log_store.status()
        segments = log.segment - log.first_segment + 1
        times = self.log_store.sync_times
        sync_ms = round(times.typical_s * 1000, 3)
        shortage = (self.staging.host.refusal if self.staging else "") or self.log_store.space.shortage
        counts = log.syncs, log.written_bytes, segments
        return Disk(log.free_bytes, log.low or bool(shortage), log.reserve_held, *counts, sync_ms, times.slow, shortage)

    def _waits_for_handler(self) -> bool:
        """Whether a handler is running on a thread. The process waits for it anyway, so the node stays to record it."""
        return self.settings.waits_for_threads and any(
            isinstance(each, Capabilities) and each._runs_on_thread() for each in self.resources.values()
        )

    async def drain(self) -> None:
        """Begin a planned stop: refuse new work, finish running effects, hand over leadership. Each step is bounded."""
        # A plain handler may take long, so keep accepting commands while one runs, or clients would time out.
        if not (was_running := self._waits_for_handler()):
            self.service.stop_admitting()
        wait_s = timeout_s = self.settings.drain_timeout_ns / 1e9
        while not await self.effects.drain(wait_s):
            if not ((is_running := self._waits_for_handler()) or was_running):
                _LOG.warning("drain_timed_out", seconds=timeout_s)
                break
            was_running, wait_s = is_running, RECORD_S
        self.service.stop_admitting()
        await self.sources.stamp_before_stop()
        if self.verdicts is not None:
            await self.verdicts.before_stop()
        if self.raft.configuration.voters != (self.identity.node_id,):
            await self.handover.hand_over(HAND_OVER_TIMEOUT_S)


def _machine_kind(staging: Staging, *, is_log: bool) -> str:
    if staging.applier.program.engine is not None:
        return "log" if is_log else "sqlite"
    return staging.host.kind
