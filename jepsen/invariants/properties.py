"""Records the events of a simulated world and dispatches them to the properties.

Properties must not trust the code that they check. So this module keeps its own model of each node's log and disk,
built only from the writes and syncs that it observes (``observed``), and one global record of leaders and committed
entries (``ledger``). The order of updates matters: a hook that announces a new leader or a first commit runs before the
ledger is updated, so that a property can compare the news with what was known before.
"""

from collections.abc import Callable
from typing import Any

from ...base.token import FencingToken
from ...outbox.requests import Answer
from ...raft.core.entry import Entry
from ...raft.core.events import Actions, Durable, Event, Propose, Receive, Role, Tick
from ...raft.core.invariants import Summary
from ...raft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    ClockQuery,
    ClockReading,
    Message,
    NodeReport,
    Stalled,
    StateDigest,
)
from ..sim.memory_resource import MemoryStore
from ..sim.observer import Observer
from ..sim.on_disk.store import Stored, newest_content
from ..sim.resource import OutsideResource, ResourceCall
from ..sim.table import Database
from ..sim.users.jobs import Invocation, Job, Reply
from .ledger import Commit, Ledger
from .observed import Leadership, ObservedNode, runs_of
from .outbox.activation_barrier import ActivationBarrier
from .outbox.answers import TrueAnswers
from .outbox.apart import RunApart
from .outbox.bounded_concurrency import BoundedConcurrency
from .outbox.effects import EffectCommitted, EffectOnce, FirstResult, LaneOrder, OutcomeRecorded
from .outbox.enqueued import EndingOnce, ExactCommands, TrueCancellation
from .outbox.fence import MarkDurable, StaleMeansHigher, TokenElected, TokenOrder
from .outbox.follow_ups import OneFollowUp
from .outbox.losses import LostRowsWait, TrueLosses
from .outbox.requests import CancelHolds, EndingsSurvive, SubmissionOrder, TimelyCancelWins
from .outbox.rows import NothingVanishes
from .outbox.rules import OutboxRules
from .outbox.stamps import StampOrder
from .outbox.throttling import PauseHolds, RateHolds
from .property import HOOKS, DiskFate, Property
from .raft.acknowledged import Acknowledged
from .raft.authority import Authority
from .raft.committed_by_quorum import CommittedByQuorum
from .raft.committed_for_ever import CommittedForEver
from .raft.configuration import ConfigurationInForce
from .raft.core import Core
from .raft.durable_before_said import DurableBeforeSaid
from .raft.election_safety import ElectionSafety
from .raft.equal_state import EqualState
from .raft.leader_append_only import LeaderAppendOnly
from .raft.leader_completeness import LeaderCompleteness
from .raft.lease import Lease
from .raft.log_matching import LogMatching
from .raft.machine_on_disk import MachineOnDisk
from .raft.majority_time import MajorityTime
from .raft.monotone import Monotone
from .raft.one_change_in_flight import OneChangeInFlight
from .raft.reads import Reads
from .raft.snapshot_equals_replay import SnapshotEqualsReplay
from .raft.state_machine_safety import StateMachineSafety
from .watch import is_settled, note_contact, state_of, watched
lazy from ..sim.node import SimNode
lazy from ..sim.world import World

NODE_PROPERTIES: tuple[type[Property], ...] = (
    Core,
    Monotone,
    LogMatching,
    ElectionSafety,
    LeaderAppendOnly,
    StateMachineSafety,
    CommittedByQuorum,
    CommittedForEver,
    LeaderCompleteness,
    DurableBeforeSaid,
    ConfigurationInForce,
    OneChangeInFlight,
    SnapshotEqualsReplay,
    EqualState,
    MachineOnDisk,
    Acknowledged,
    Lease,
    Reads,
    MajorityTime,
    Authority,
    ActivationBarrier,
    OutboxRules,
    OneFollowUp,
    ExactCommands,
    EndingOnce,
    TrueCancellation,
    BoundedConcurrency,
    TrueAnswers,
    PauseHolds,
    RateHolds,
    CancelHolds,
    EndingsSurvive,
    RunApart,
    TimelyCancelWins,
    SubmissionOrder,
    NothingVanishes,
    StampOrder,
    TrueLosses,
    LostRowsWait,
)
RESOURCE_PROPERTIES: tuple[type[Property], ...] = (
    TokenOrder,
    EffectOnce,
    EffectCommitted,
    OutcomeRecorded,
    TokenElected,
    LaneOrder,
    FirstResult,
    MarkDurable,
    StaleMeansHigher,
)
"""The properties that are also checked on the records of real clusters."""

_ROUTINE = (Receive, Tick, Durable, Propose)


class Properties(Observer):
    """Observes a world from its start. A violation ends the run."""

    def __init__(self, world: World) -> None:
        self.world = world
        ledger = self.ledger = Ledger(world)
        self.reference = ledger.reference
        self.all: list[Property] = []
        self.jobs: dict[Job, None] = {}
        """All client jobs, in order."""
        self.steps_fully_checked = 0
        """The number of Raft steps that were passed to all properties. The remaining steps changed nothing, and got
        only the cheap checks in the module ``watch``.
        """
        self._hooks: dict[str, list[Callable[..., None]]] = {hook: [] for hook in HOOKS}
        for kind in (*NODE_PROPERTIES, *RESOURCE_PROPERTIES):
            self.add(kind(ledger))
        self._nodes = ledger.nodes
        self.known_before: dict[str, MemoryStore] = {}
        """The initial contents of resources that did not start empty."""
        for resource in world.resources.values():
            if resource.store.fences or resource.store.operations or resource.lost_effects:
                self.known_before[resource.name] = resource.backup()
                self._notify("resource_restored", resource)

    def add(self, added: Property) -> None:
        """Register another property."""
        self.all.append(added)
        for hook, callback in self._hooks.items():
            if getattr(type(added), hook) is not getattr(Property, hook):
                callback.append(getattr(added, hook))

    def begin_incarnation(self, kept_index: int, kept_term: int, *, forced: bool) -> None:
        """Start a new record of leaders and committed entries after the cluster was lost and recovered. Properties are
        created anew unless they set :attr:`Property.spans_incarnations`.
        """
        ledger = self.ledger = self.ledger.successor(kept_index, kept_term, forced=forced)
        self.reference, self._nodes, self.jobs = ledger.reference, ledger.nodes, {}
        properties, self.all, self._hooks = self.all, [], {hook: [] for hook in HOOKS}
        for each in properties:
            each.ledger = ledger
            self.add(each if each.spans_incarnations else type(each)(ledger))
        self._notify("incarnation_began", kept_index)

    def _notify(self, hook: str, *arguments: Any) -> None:
        for callback in self._hooks[hook]:
            callback(*arguments)

    # -- nodes come and go --------------------------------------------------------------------------

    def node_started(self, node: SimNode) -> None:
        seen = self._nodes.get(node.name)
        if seen is None:
            seen = self._nodes[node.name] = ObservedNode(node)
        first = seen.boot == 0
        seen.begin(node)
        if first:
            self._adopt(seen)
        self._notify("started", seen)
        seen.pending.clear()
        seen.settled = is_settled(node.raft)
        node.raft.step = watched(seen, self._check_step)  # type: ignore[method-assign, assignment]  # Wraps this one node's step.

    def _adopt(self, seen: ObservedNode) -> None:
        """Add to the checker's committed log the entries that were already committed on this node's disk before the
        run.
        """
        raft, ledger, image = seen.raft, self.ledger, seen.asked
        # A machine on disk has executed only committed entries, and can be ahead of the stored commit index.
        executed = max(Stored(newest_content(seen.node.host.disk)).bookmarks, default=0)
        committed = max(raft.commit_index, executed if executed <= raft.log.last_index else 0)
        if committed <= ledger.last_index:
            return
        if image.previous_index > ledger.last_index:
            # This node has compacted entries that the checker never saw. Make the checker's record of the committed log
            # begin at the node's snapshot.
            ledger.begin_at(image.previous_index, image.previous_term)
            self.reference.begin_at(seen.applied, seen.node.applier)
        elif seen.applied > self.reference.start_index and seen.applied > ledger.base and not self.reference.applied:
            self.reference.begin_at(seen.applied, seen.node.applier)
        entries = image.slice(ledger.last_index + 1, committed)
        if entries:
            ledger.extend(entries, entries[-1].term)
        ledger.adopted_to = ledger.last_index

    def node_ended(self, node: SimNode, why: str) -> None:
        seen = self._nodes[node.name]
        seen.up = False
        self._notify("ended", seen, why)

    def disk_changed(self, name: str, fate: DiskFate) -> None:
        """Declare that a stopped node's disk has been, or is about to be, lost, restored or damaged."""
        seen = self._nodes.get(name)
        if seen is None:
            return
        self._notify("disk_changed", seen, fate)
        seen.lost = seen.disk
        seen.fate = fate
        seen.pending.clear()

    # -- steps --------------------------------------------------------------------------------------

    def _check_step(self, node: ObservedNode, event: Event, actions: Actions) -> None:
        """Check a step that may have changed the core."""
        self.steps_fully_checked += 1
        # An error that was only raised here would stop the node, but not always the run.
        self.world.hooks.call([self._judge], node, event, actions)
        raft = node.raft
        node.remember(state_of(raft))
        node.settled = is_settled(raft) and node.restoring is None

    def _note_restore(self, node: ObservedNode) -> None:
        if node.restoring is not None:
            snapshot, node.restoring = node.restoring, None
            self._notify("restored", node, snapshot)
            node.applied = snapshot.last_index

    def _judge(self, node: ObservedNode, event: Event, actions: Actions) -> None:
        raft, before = node.raft, node.before()
        self._note_restore(node)
        if type(event) is Receive:
            note_contact(node, event)
        for write in actions.persist:
            node.asked.take(write)
            node.pending.append(write)
        if raft.commit_index > before.commit_index:
            self._committed(node, before)
        for write in actions.persist:
            self._notify("wrote", node, write, before)
        if raft.stored_snapshot is not node.disk.snapshot:
            # The core learns of a snapshot only once it is durable.
            node.asked.snapshot = node.disk.snapshot = raft.stored_snapshot
        self._notify("stepped", node, before, event, actions)
        if type(event) not in _ROUTINE or actions.reads or actions.take_snapshot is not None:
            self._notify("special", node, before, event, actions)
        if raft.configuration is not node.in_force or node.asked.configurations[-1] is not node.newest:
            node.in_force, node.newest = raft.configuration, node.asked.configurations[-1]
            node.renews_until = 0
            self._notify("configured", node)
        if raft.role is not before.role:
            self._notify("changed_role", node, before)
        if raft.role is Role.LEADER and (before.role is not Role.LEADER or before.current_term != raft.current_term):
            self._elected(node)
        if actions.restore is not None:
            node.restoring = actions.restore

    def _committed(self, node: ObservedNode, before: Summary) -> None:
        ledger, raft = self.ledger, node.raft
        self._notify("committed", node, before)
        if raft.commit_index <= ledger.last_index:
            return
        entries = node.asked.slice(ledger.last_index + 1, raft.commit_index)
        self._notify("first_committed", node, entries, before)
        ledger.extend(entries, raft.current_term)
        ledger.commit = Commit(raft.commit_index, entries[-1].term, before.configuration, str(node))

    def _elected(self, node: ObservedNode) -> None:
        raft = node.raft
        leadership = Leadership(raft.current_term, node.name, node.boot, raft.term_start_index, runs_of(node.asked))
        self._notify("elected", node, leadership)
        self.ledger.leaderships[raft.current_term] = leadership

    # -- disks, messages, state machines ------------------------------------------------------------

    def on_sync(self, node: SimNode, sequence: int) -> None:
        seen = self._nodes[node.name]
        pending = seen.pending
        while pending and pending[0].sequence <= sequence:
            write = pending.popleft()
            self._notify("syncing", seen, write)
            seen.synced(write)

    def on_sent(self, source: str, to: str, message: Message) -> None:
        node = self._nodes[source]
        kind = type(message)
        if kind is AppendEntries:
            if message.term <= node.spoken_term and message.sent_at < node.renews_until:  # type: ignore[union-attr]  # kind is the message's type.
                return
        elif kind in (StateDigest, Stalled, NodeReport, ClockQuery, ClockReading):
            return  # These messages say nothing about the sender's term or log.
        elif (
            kind is AppendEntriesResponse
            and message.term == node.vouched_term
            and message.match_index <= node.vouched_index  # type: ignore[union-attr]  # kind is the message's type.
        ):
            return
        self._notify("said", node, to, message)

    def on_applying(self, node: SimNode) -> None:
        # A node that had lost only its state goes on from the snapshot without another step of its core.
        self._note_restore(self._nodes[node.name])

    def on_applied(self, node: SimNode, entries: list[Entry], results: list[Any]) -> None:
        seen = self._nodes[node.name]
        self._notify("applied", seen, entries, results)
        seen.applied = entries[-1].index

    # -- resources and clients ----------------------------------------------------------------------

    def on_effect(self, node: str, resource: str, token: FencingToken) -> None:
        # The dispatcher would treat an error that was only raised here as a failure of the resource.
        self.world.hooks.call(self._hooks["leaving"], self._nodes[node], resource, token)

    def on_resource(self, call: ResourceCall) -> None:
        resource = self.world.resources[call.resource]
        if call.read_only or call.token.incarnation >= self.ledger.incarnation:
            self._notify("called", call, resource)
            return
        for each in self.all:
            if each.spans_incarnations:
                each.called(call, resource)

    def on_restored(self, resource: OutsideResource) -> None:
        self._notify("resource_restored", resource)

    def on_stamp(self, database: Database) -> None:
        self._notify("stamped", database)

    def on_invoked(self, invocation: Invocation) -> None:
        self.jobs.setdefault(invocation.job)
        self._notify("invoked", invocation)

    def on_answered(self, invocation: Invocation, answer: Answer | Reply | None) -> None:
        self._notify("answered", invocation, answer)

    # -- the end ------------------------------------------------------------------------------------

    def finished(self) -> None:
        """Run each property's final check."""
        self._notify("finished")


def all_properties(world: World) -> Properties:
    """Attach all properties to ``world`` before its nodes start."""
    if any(host.node is not None for host in world.hosts.values()):
        raise AssertionError("properties must be attached before any node starts")
    properties = Properties(world)
    world.hooks.add(properties)
    return properties


def properties_of(world: World) -> Properties:
    """The properties attached to ``world``. Raises AssertionError if there are none."""
    for callback in world.hooks.node_started:
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, Properties):
            return owner
    raise AssertionError("no properties are attached to this world")
