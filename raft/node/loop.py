"""A node's main loop: feeds events to the pure core and has its output executed.

Arriving input is only queued. One *turn* of the loop then processes all queued input. So a busy node makes one write,
one frame per peer and one reply per client for many commands, with no task, future or thread switch per command.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ...base.errors import FencepostError, StateDiverged
from ...base.logs import get_logger
from ...base.measures import Seconds
from ..core.configuration import Change
from ..core.events import (
    Accepted,
    Campaign,
    ChangeConfiguration,
    Durable,
    Event,
    PeerDown,
    Propose,
    Read,
    Receive,
    Refused,
    Role,
    SnapshotReached,
    SnapshotReceived,
    StepDown,
    StorageFailed,
    Tick,
    TransferBegun,
    TransferLeadership,
    Transition,
    Unreachable,
)
from ..core.messages import ClockQuery, ClockReading, MachineMessage, Message, NodeReport, Stalled, StateDigest
from ..core.step import Raft
from ..ports import Clock, LogStore, Transport
from .apply.divergence import DivergenceWatch
from .apply.freshness import Freshness
from .apply.machines import Applier
from .log_reader import LogReader
from .observers import LoopObserver
from .proposal_buffer import Proposal, ProposalBuffer
from .snapshots import SnapshotKeeper
from .step_executor import StepExecutor
from .timer import LoopTimer
from .waiters.membership import ChangeSink, ChangeWaiter
from .waiters.proposals import ProposalSink
from .waiters.reads import ReadSink
from .waiters.transfers import TransferSink

_LOG = get_logger("fencepost.node")
_STOPPED = Refused("NOT_LEADER", "", "the node is stopping")

type Joiner = Callable[[Sequence[tuple[int, bytes]], int], None]

WRITES_UNDER_WAY_MAX = 2
"""Proposals wait while this many writes are pending (group commit)."""
DEFERRAL_NS = 10_000_000
"""How long a non-urgent proposal may wait so that it can share a disk write with another proposal."""
UNOBSERVED_NS = 10_000_000
"""For how long the observers may miss the turns that only move entries towards their commit."""


class RaftLoop:
    """Holds the core, its timer, the inbox and a :class:`StepExecutor`.

    ``transport``, ``snapshots``, ``entries`` and ``divergence`` need this object, so they are set after construction.
    ``failed`` completes with the first fatal error; the owner must then close the node.
    """

    def __init__(
        self, *, raft: Raft, log_store: LogStore, applier: Applier, clock: Clock, loop: asyncio.AbstractEventLoop
    ) -> None:
        self.raft = raft
        self.now = clock.monotonic_ns
        self.applier = applier
        self.transport: Transport | None = None
        self.snapshots: SnapshotKeeper | None = None
        self.entries: LogReader | None = None
        self.divergence: DivergenceWatch | None = None
        self._joiners: list[Joiner] = []
        self._listeners: dict[type, list[Callable[[str, Any], None]]] = {
            kind: [] for kind in (Stalled, MachineMessage, NodeReport)
        }
        self._is_refused_as_removed = False
        self.stopped = False
        self.failed: asyncio.Future[BaseException] = loop.create_future()
        self.event_loop = loop
        self.executor = executor = StepExecutor(self, log_store, clock)
        self.waiters, self.reads, self.transfers = executor.waiters, executor.reads, executor.transfers
        self.cluster_time, self.lazy = executor.cluster_time, executor.lazy
        self._log_store = log_store
        self._inbox: list[Event] = []
        self._buffer = ProposalBuffer()
        self._admin_requests: deque[tuple[Callable[[], None], ChangeSink | TransferSink]] = deque()
        self._scheduled = False
        self._observe_at = 0
        """A turn at this time or later calls the observers, whatever else it does."""
        self._timer = LoopTimer(loop, clock, self._tick, patience_ns=raft.options.heartbeat_interval // 4)
        self._expire_due = False
        self._freshness = Freshness()
        self._will_propose = False
        """A turn is running and will still check the proposal buffer, so no wake-up is needed."""

    # -- state -------------------------------------------------------------------------------------

    def feature_level(self) -> int:
        return self.applier.cluster.level

    def cluster_time_ns(self) -> int:
        """Cluster time as this leader stamps it now, nanoseconds since the Unix epoch."""
        return self.cluster_time.now_ns()

    def latest_time_ns(self) -> int:
        return self.cluster_time.latest_ns()

    def knows_time(self) -> bool:
        return self.cluster_time.known

    def time_uncertainty_ns(self) -> int:
        return self.cluster_time.uncertainty_ns

    def leads_in(self, term: int) -> bool:
        return self.raft.role is Role.LEADER and self.raft.current_term == term

    def is_removed(self) -> bool:
        """Whether this node's removal is known to be committed. A node that was down then hears of it from a peer."""
        raft = self.raft
        if self._is_refused_as_removed or raft.removed:
            return True
        return bool(raft.configuration.retired) and raft.node_id in raft.committed_configuration().retired

    def term_start_index(self) -> int:
        return self.raft.term_start_index

    def last_leader_contact_ns(self) -> int:
        return max(self.raft.last_leader_contact, 0)

    def stale_read_age_ns(self) -> int | None:
        """An upper bound on the age of the local state, or None if it is unknown."""
        if self.applier.stalled:
            return None
        if self.applier.last_applied < self.raft.apply_reported:
            return self._freshness.age_ns(self.applier.last_applied, self.now())
        return self.raft.stale_age(self.now())

    # -- lifecycle ---------------------------------------------------------------------------------

    def observe(self, observer: LoopObserver) -> None:
        self.executor.observers.append(observer)

    def listen[M](self, kind: type[M], listener: Callable[[str, M], None]) -> None:
        """Pass the peers' messages of this kind, which the core does not handle, to ``listener``."""
        self._listeners[kind].append(self.guarded(listener))

    def join_writes(self, joiner: Joiner) -> None:
        """Show ``joiner`` the entries and the first index of a write for clients, if the log before it is applied.

        What it proposes is appended in the same write, after those entries.
        """
        self._joiners.append(joiner)

    def start(self) -> None:
        # The log store calls back on its own thread. Switch to the node's loop once per sync, however many entries the
        # sync covered.
        hop = self._call_threadsafe
        self._log_store.start(partial(hop, self._durable), partial(hop, self.storage_failed))
        self.feed(Tick(self.now()))

    def stop(self) -> None:
        """Stop, and answer every waiter with a refusal or ``unknown``. Idempotent."""
        if self.stopped:
            return
        self.stopped = True
        self._timer.cancel()
        self._inbox = []
        waiting = (self.waiters, self.reads, self.transfers)
        endings: list[Callable[[], None]] = [each.abandon for each in waiting]
        endings += [partial(sink.refused, _STOPPED) for _, sink in self._admin_requests]
        self._admin_requests.clear()
        endings += [partial(sink.refused, keys, "NOT_LEADER", "") for _, _, sink, keys in self._buffer.take()]
        # Observers go last, because they flush the answers queued above.
        endings += [observer.stopped for observer in self.executor.observers]
        for end in endings:
            try:
                end()
            except Exception as error:  # One failing callback must not skip the others.
                _LOG.exception("stop_callback_raised")
                if not self.failed.done():
                    self.failed.set_result(error)

    def fail(self, error: BaseException) -> None:
        """Stop the node. Only the first error is kept."""
        if not self.failed.done():
            code, raised = (
                (error.code, error.__cause__) if isinstance(error, FencepostError) else (type(error).__name__, error)
            )
            _LOG.error("node failed", error=error, code=code, exc_info=raised)
            self.failed.set_result(error)
        self.stop()

    def end_diverged(self, error: StateDiverged) -> None:
        """Step down, notify the observers and stop, so that nothing acts on the diverged state."""
        if not self.stopped:
            self.executor.notify(self.raft.step(StepDown(self.now(), "state diverged")))
            self.fail(error)

    @property
    def longest_lag_ns(self) -> int:
        """The longest time by which the loop's timer has fired late."""
        return self._timer.longest_lag_ns

    @property
    def lag(self) -> Seconds:
        """A histogram of the timer's delays."""
        return self._timer.lag

    def guarded[**P](self, callback: Callable[P, None]) -> Callable[P, None]:
        """Wrap a timer or completion callback so that an exception stops the node."""

        def call(*arguments: P.args, **named: P.kwargs) -> None:
            try:
                callback(*arguments, **named)
            except Exception as error:  # Without this handler, asyncio would only log the exception.
                _LOG.exception("callback_raised")
                self.fail(error)
            except BaseException as error:  # See ``_run``.
                self.fail(error)
                raise

        return call

    # -- input -------------------------------------------------------------------------------------

    def feed(self, event: Event) -> None:
        """Queue ``event`` for the next turn."""
        if not self.stopped:
            self._inbox.append(event)
            self.wake()

    def receive(self, source: str, message: Message) -> None:
        if type(message) is StateDigest:
            if self.divergence is not None and not self.stopped:
                self.divergence.heard(source, message)
        elif type(message) in self._listeners:
            for listener in () if self.stopped else self._listeners[type(message)]:
                listener(source, message)
        elif type(message) is ClockQuery or type(message) is ClockReading:
            if not self.stopped:
                self.cluster_time.receive(source, message)
                if self._buffer.clients or self._buffer.internal:
                    self.wake()
        elif not self.stopped:
            self._inbox.append(Receive(self.now(), source, message))
            self._schedule()

    def unreachable(self, peer: str) -> None:
        self.feed(Unreachable(self.now(), peer))

    def peer_down(self, peer: str) -> None:
        if peer == self.raft.leader:
            self.feed(PeerDown(self.now(), peer))

    def refused_as_removed(self) -> None:
        self._is_refused_as_removed = True
        for observer in self.executor.observers:
            observer.refused_as_removed()

    def propose(self, kind: int, data: Sequence[bytes], sink: ProposalSink, keys: Sequence[Any]) -> None:
        """Propose a client's entries. ``sink`` gets their results by ``keys``, one per entry."""
        # Without a leader, this node may be elected in this turn, and would take entries that no leader has checked.
        if self.stopped or not self.raft.leader:
            sink.refused(keys, "NOT_LEADER", "")
        elif self._buffer.client_bytes >= self.raft.options.uncommitted_bytes_max:
            # The limit on uncommitted entries also applies to the proposals waiting in the buffer.
            sink.refused(keys, "BUSY", "")
        else:
            self._buffer.add(Proposal(kind, data, sink, keys))
            self._schedule()

    def propose_internal(self, kind: int, data: Sequence[bytes], sink: ProposalSink, keys: Sequence[Any]) -> None:
        """Propose the leader's own entries. They finish existing work, so they are never refused as BUSY."""
        if self.stopped:
            sink.refused(keys, "NOT_LEADER", "")
        else:
            self._buffer.internal.append(Proposal(kind, data, sink, keys))
            self._wake_to_propose()

    def propose_deferred(self, kind: int, data: Sequence[bytes], sink: ProposalSink, keys: Sequence[Any]) -> None:
        """Like :meth:`propose_internal`, for entries that are not urgent.

        They are written with the next proposal, and keep their order.
        """
        if self.stopped:
            sink.refused(keys, "NOT_LEADER", "")
        else:
            self._buffer.defer(Proposal(kind, data, sink, keys), self.now() + DEFERRAL_NS)
            self._wake_to_propose()

    def _wake_to_propose(self) -> None:
        if not self._will_propose:
            self.wake()

    def observe_turn(self) -> None:
        """Have the observers called at the end of the running turn, or else of the next. They must not call this."""
        self._observe_at = 0
        self._wake_to_propose()

    def read(self, sink: ReadSink, *, lease: bool = False) -> None:
        """Start a linearizable read (thesis §6.4).

        With ``lease``, the leader's lease replaces the round of heartbeats if ``Options.lease_reads`` allows it.
        """
        if self.stopped:
            sink.refused("")
        elif not self.reads.join(sink, lease):
            self.lazy.note_read(now := self.now())
            self.reads.ask(sink, lease=lease, expires_at=now + 4 * self.raft.options.election_timeout)
            self._schedule()

    def apply_promptly(self) -> None:
        """The program reads the state or waits for it, so a follower must not collect its entries (``LazyApply``)."""
        self.lazy.note_read(self.now())
        if self.lazy.until:
            self.wake()

    def change_configuration(
        self, changes: Sequence[Change], sink: ChangeSink, *, transition: Transition = Transition.AUTO
    ) -> None:
        """Change the membership (thesis chapter 4). An empty list of changes ends a joint configuration."""
        event = ChangeConfiguration(0, list(changes), transition)
        self._request(partial(self._change, event, sink), sink)

    def transfer_leadership(self, target: str, sink: TransferSink) -> None:
        """Transfer leadership to ``target``, or to the most up-to-date follower if it is empty."""
        self._request(partial(self._transfer, target, sink), sink)

    def _request(self, begin: Callable[[], None], sink: ChangeSink | TransferSink) -> None:
        if self.stopped:
            sink.refused(_STOPPED)
        else:
            self._admin_requests.append((begin, sink))
            self.wake()

    def step_down(self, reason: str) -> None:
        self.feed(StepDown(self.now(), reason))

    def is_sole_voter(self) -> bool:
        return self.raft.is_sole_voter

    def campaign(self) -> None:
        self.feed(Campaign(self.now()))

    def holds_lease(self) -> bool:
        """Whether this node is the leader and has heard from a quorum within the election timeout."""
        return not self.stopped and self.raft.holds_lease(self.now())

    def soon(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` in a later iteration of the event loop. An exception stops the node."""
        self.event_loop.call_soon(self.guarded(callback))

    def wake(self) -> None:
        """Schedule a turn that calls the observers."""
        self._observe_at = 0
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled and not self.stopped:
            self._scheduled = True
            self.event_loop.call_soon(self._run_if_scheduled)

    def _call_threadsafe(self, callback: Callable[..., None], *arguments: object) -> None:
        try:
            self.event_loop.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            _LOG.debug("completion_after_close")

    def _durable(self, sequence: int) -> None:
        if self.stopped:
            return
        self._inbox.append(Durable(self.now(), sequence))
        # Run the turn directly instead of through call_soon, because the replies that wait for this write are the hot
        # path.
        self._run()

    def storage_failed(self, error: BaseException) -> None:
        """A write or sync of the log or a snapshot failed. This is fatal."""
        if not self.stopped:
            self.raft.step(StorageFailed(self.now()))
            self.fail(error)

    # -- the turn ---------------------------------------------------------------------------------

    def _run_if_scheduled(self) -> None:
        if self._scheduled:  # A finished write or the timer may have run the turn already.
            self._run()

    def _run(self) -> None:
        self._scheduled = False
        if self.stopped:
            return
        try:
            self._turn()
        except FencepostError as error:
            self.fail(error)
        except Exception as error:  # A bug or a broken invariant, so continuing is unsafe.
            _LOG.exception("node_loop_raised")
            self.fail(error)
        except BaseException as error:
            # The event loop may run on, for example after SystemExit from a signal handler, or a native library's
            # panic. The node must not go on from half a turn: it would, for example, apply an entry twice.
            self.fail(error)
            raise

    def _turn(self) -> None:
        """Process all queued input. Messages go before proposals, because a message may end this leader's term."""
        began = self.now()
        if self._expire_due:
            self._expire_due = False
            for waiting in (self.waiters, self.reads, self.transfers):
                waiting.expire(began)
        self._will_propose = True
        inbox, self._inbox = self._inbox, []
        buffer, raft = self._buffer, self.raft
        step, postponed = raft.step, self.executor.postponed
        for event in inbox:
            actions = step(event)
            if type(event) is Durable and event.sequence > self.executor.durable_sequence:
                self.executor.durable_sequence = event.sequence
            self.executor.execute(actions)
            if type(event) is SnapshotReceived and self.snapshots is not None:
                self.snapshots.settled(event.snapshot)
        while self._admin_requests:
            begin, _ = self._admin_requests.popleft()
            begin()
        reads = len(self.reads)
        if reads:
            self._confirm_reads()
        if buffer.clients and (raft.is_busy or (raft.role is Role.LEADER and self.executor.backlog.is_too_long)):
            for proposal in buffer.take_clients():
                proposal.sink.refused(proposal.keys, "BUSY", "")
        self.executor.release()
        if postponed and not (raft.role is Role.FOLLOWER and self.lazy.collects(began)):
            self.executor.apply_postponed()
        now = self.now()
        if raft.snapshot_ahead is not None and raft.snapshot_ahead.snapshot.last_index <= self.applier.last_applied:
            self.executor.execute(step(SnapshotReached(now)))
        if (age_ns := raft.stale_age(now)) is not None:
            self._freshness.note(raft.apply_reported, now - age_ns)
        if now >= self.cluster_time.poll_at:
            self.cluster_time.poll(now)
        if not self._only_replicates(now):
            self._observe_at, self.executor.has_news = now + UNOBSERVED_NS, False
            for observer in self.executor.observers:
                observer.before_turn_ends(now)
        self._will_propose = False
        if (buffer.clients or buffer.internal) and not self._proposals_wait(now) and not self.stopped:
            self._propose()
        if not self.stopped:
            deadline = raft.deadline()
            if reads or self.transfers:
                deadline = min(deadline, self.reads.deadline(), self.transfers.deadline())
            if self.lazy.until:
                deadline = min(deadline, self.lazy.until)
            if buffer.deferred and now < buffer.deferred_until:
                deadline = min(deadline, buffer.deferred_until)
            # Work can be overdue as soon as it arises, such as a commit notice for a follower that has long been idle.
            # The timer measures loop lag, so it must not count the time before this turn.
            self._timer.arm(max(deadline, began))

    def _only_replicates(self, now: int) -> bool:
        """Whether this turn has told the observers nothing, and another turn is sure to follow soon.

        That is true of most turns of a busy node, and the observers would take longer than all the rest of such a turn.
        """
        if now >= self._observe_at or self.executor.has_news:
            return False
        raft, buffer = self.raft, self._buffer
        is_under_way = (
            self.applier.last_applied < raft.log.last_index or buffer.clients or buffer.internal or self.reads
        )
        return bool(is_under_way or (raft.role is Role.FOLLOWER and raft.leader))

    def _proposals_wait(self, now: int) -> bool:
        """Whether proposals stay in the buffer.

        While writes are pending, proposals accumulate for the next write (group commit). Proposals also wait after the
        target of a leadership transfer has been told to campaign, and until a new leader knows the cluster time.
        """
        raft = self.raft
        if raft.role is not Role.LEADER:
            return False
        if not self._buffer.is_due(now):
            return True
        handing_over = raft.transfer is not None and raft.transfer.told_at > 0
        return handing_over or not self.cluster_time.known or len(raft.pending_writes) >= WRITES_UNDER_WAY_MAX

    def _propose(self) -> None:
        """Pass all buffered proposals to the core as one event, which becomes one write."""
        internal, has_clients = bool(self._buffer.internal), bool(self._buffer.clients)
        batches = self._buffer.take()
        proposals = [(kind, item) for kind, data, _, _ in batches for item in data]
        if has_clients and self.applier.last_applied == self.raft.log.last_index:
            self._will_propose = True
            for joiner in self._joiners:
                joiner(proposals, self.raft.log.last_index + 1)
            self._will_propose = False
            batches += (more := self._buffer.take())
            proposals += [(kind, item) for kind, data, _, _ in more for item in data]
        actions = self.raft.step(Propose(self.now(), self.cluster_time_ns(), proposals, internal))
        outcome = actions.proposed
        if isinstance(outcome, Accepted):
            index = outcome.first_index
            for _, data, sink, keys in batches:
                self.waiters.add(sink, keys, index, outcome.term)
                sink.accepted(keys, index, outcome.term)
                index += len(data)
        elif isinstance(outcome, Refused):
            for _, _, sink, keys in batches:
                sink.refused(keys, outcome.code, outcome.leader)
        self.executor.execute(actions)

    def _change(self, event: ChangeConfiguration, sink: ChangeSink) -> None:
        actions = self.raft.step(event._replace(now=self.now()))
        if isinstance(actions.proposed, Accepted):
            self.waiters.add(ChangeWaiter(), (sink,), actions.proposed.first_index, actions.proposed.term)
        else:
            assert actions.proposed is not None
            sink.refused(actions.proposed)
        self.executor.execute(actions)

    def _transfer(self, target: str, sink: TransferSink) -> None:
        actions = self.raft.step(TransferLeadership(self.now(), target))
        if isinstance(actions.transfer, TransferBegun):
            # Wait beyond the transfer's deadline, because the new leader's first message may arrive after it.
            self.transfers.begun(sink, actions.transfer.deadline + 2 * self.raft.options.election_timeout)
        else:
            assert isinstance(actions.transfer, Refused)
            sink.refused(actions.transfer)
        self.executor.execute(actions)

    def _confirm_reads(self) -> None:
        for lease in (False, True):
            if asked := self.reads.take_asked(lease):
                self.executor.execute(self.raft.step(Read(self.now(), asked, lease)))

    # -- the timer --------------------------------------------------------------------------------

    def _tick(self, late: int) -> None:
        now = self.now()
        if late > self.raft.options.stall_bound:
            # The loop has stalled for too long. A leader that makes no progress must let another node take over.
            _LOG.warning("event loop stalled", seconds=late / 1e9)
            if not self.is_sole_voter():
                self._inbox.append(StepDown(now, "event loop stalled"))
        self._inbox.append(Tick(now))
        self._expire_due = True
        self._run()
