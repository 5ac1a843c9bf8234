"""Executes the output of one step of the core.

The order matters. First send the messages that need not wait for the disk write, and start that write. Then read
entries for slow followers, and store and read snapshot chunks. Next restore a snapshot, apply entries, and take a
snapshot of the resulting state. Only then report roles, transfers, configurations and reads.
"""

from collections import deque
from typing import Any, Protocol

from ...base.errors import AcknowledgedLost
from ...base.logs import get_logger
from ..core.entry import Entry, Snapshot
from ..core.events import Actions, LostEntries, ReadChunk, Role, RoleChange, Send, TransferBegun, TransferEnded
from ..core.messages import Message
from ..ports import Clock, LogStore, Transport
from .apply.backlog import ApplyBacklog
from .apply.lazy import LazyApply
from .budget import Budget
from .cluster_time import ClusterTime
from .handle import LoopHandle
from .log_reader import LogReader
from .observers import LoopObserver
from .snapshots import SnapshotKeeper
from .waiters.proposals import Waiters
from .waiters.reads import Reads
from .waiters.transfers import Transfers

_LOG = get_logger("fencepost.node")

FIRST_SLICE_ENTRIES = 16
SLICE_ENTRIES = 64
"""The time budget is checked after at most this many entries.

A check costs about as much as applying three commands.
"""


class Host(LoopHandle, Protocol):
    """The loop, and the I/O parts that are attached to it after construction."""

    transport: Transport | None
    snapshots: SnapshotKeeper | None
    entries: LogReader | None


class StepExecutor:
    """Passes the core's output to the disk, the network, the state machines, the waiters and the observers."""

    def __init__(self, host: Host, log_store: LogStore, clock: Clock) -> None:
        self._host = host
        self._raft = host.raft
        self._applier = host.applier
        self._log_store = log_store
        self._leader = ""
        self._apply_to = 0
        self.backlog = ApplyBacklog(
            host, self._reader, applied=self._apply, take=lambda label, whole: self._keeper().take(label, whole)
        )
        self._held: deque[Send | ReadChunk] = deque()
        self._withheld: deque[tuple[list[Entry], list[Any]]] = deque()
        """Applied entries and their results. They are kept from the waiters while the machine's ``withholds`` is
        true."""
        self.durable_sequence = 0
        self.postponed = 0
        """The index up to which applying is postponed, or 0.

        The next turn applies after sending its acknowledgements, unless ``lazy`` collects more.
        """
        self.lazy = LazyApply(has_machine=host.applier.staging is not None)
        self.waiters = Waiters()
        self.reads = Reads()
        self.transfers = Transfers()
        self.observers: list[LoopObserver] = []
        self.has_news = False
        """Whether anything was applied or reported to the observers since they last saw a turn end."""
        self.cluster_time = ClusterTime(host.raft, clock, self._send)
        self.last_leader: tuple[str, int] | None = None
        """The previous leader, and when it was last heard from (monotonic nanoseconds)."""

    def execute(self, actions: Actions) -> None:
        transport = self._host.transport
        for send in actions.sends:
            if send.after > self.durable_sequence:
                self._held.append(send)
            elif transport is not None:
                transport.send(send.to, send.message)
        # The writer's thread is woken after the sends, because it would take the processor only to wait for the GIL.
        for write in actions.persist:
            self._log_store.append(write)
        for wanted in actions.read_entries:
            self._reader().for_follower(wanted)
        if actions.store_chunks or actions.chunks:
            self._move_chunks(actions)
        if actions.restore is not None:
            self._restore(actions.restore)
        if actions.apply_to:
            self._committed(actions)
        if actions.take_snapshot is not None:
            if self.postponed:  # Apply postponed entries first, because the snapshot may have to include them.
                self.apply_postponed()
            self.backlog.snapshot(actions.take_snapshot, actions.take_whole)
        for lost in actions.lost_entries:
            self._reject_follower(lost)
        if actions.role_changes or actions.reads or actions.transfer or actions.configuration:
            self.notify(actions)

    def _committed(self, actions: Actions) -> None:
        """Apply the entries, or postpone that.

        A follower postpones applying while it writes new entries. The leader is waiting for that write, and applying
        would slow it down by holding the GIL that the writer thread needs.
        """
        before, index, self._apply_to = self._apply_to, actions.apply_to, actions.apply_to
        if self._applier.staging is not None:
            self._applier.staging.look_ahead(index)
        if actions.take_snapshot is None and self._raft.role is Role.FOLLOWER:
            self.lazy.committed(self._raft.log, before + 1, index, now := self._host.now())
            if actions.persist or self.lazy.collects(now):
                self.postponed = index
                return
        self.backlog.up_to(index)

    def apply_postponed(self) -> None:
        index, self.postponed, self.lazy.until = self.postponed, 0, 0
        self.backlog.up_to(index)

    def _send(self, to: str, message: Message) -> None:
        if self._host.transport is not None:
            self._host.transport.send(to, message)

    def release(self) -> None:
        """Send the messages whose disk writes are now durable, and hand out the results that are now settled."""
        if self._withheld:
            self._hand_out()
        held = self._held
        while held and held[0].after <= self.durable_sequence:
            send = held.popleft()
            if isinstance(send, ReadChunk):
                self._keeper().read(send)
            else:
                self._send(send.to, send.message)

    def _reader(self) -> LogReader:
        assert self._host.entries is not None, "this node has no log reader"
        return self._host.entries

    def _keeper(self) -> SnapshotKeeper:
        assert self._host.snapshots is not None, "this node has no snapshot store"
        return self._host.snapshots

    def _move_chunks(self, actions: Actions) -> None:
        for part in actions.store_chunks:
            self._keeper().store(part)
        for chunk in actions.chunks:
            if chunk.after > self.durable_sequence:
                self._held.append(chunk)
            else:
                self._keeper().read(chunk)

    def _restore(self, snapshot: Snapshot) -> None:
        # A node that has lost its state can use a snapshot of the very index at which it stands.
        if snapshot.last_index < self._applier.last_applied + (0 if self._applier.unavailable else 1):
            raise AssertionError(f"restore to {snapshot.last_index}, and {self._applier.last_applied} is applied")
        _LOG.info("state restored", last_index=snapshot.last_index, before=self._applier.last_applied)
        self.has_news = True
        self._keeper().adopt(snapshot)
        self.backlog.restored()
        self._withheld.clear()
        self.waiters.superseded(snapshot.last_index)
        for observer in self.observers:
            observer.restored(snapshot)
        self.reads.applied(snapshot.last_index)

    def _apply(self, entries: list[Entry], budget: Budget) -> None:
        self.has_news = True
        results: list[Any] = []
        # Start with a few entries and double the number after each check of the time budget. Slow entries then cannot
        # overrun the budget by much.
        size = FIRST_SLICE_ENTRIES
        while len(results) < len(entries) and (not results or budget.has_time()):
            results += self._applier.apply(entries[len(results) : len(results) + size])
            size = min(2 * size, SLICE_ENTRIES)
        entries = entries[: len(results)]
        self._withheld.append((entries, results))
        self._hand_out()
        for observer in self.observers:
            observer.applied(entries, results)
        self.reads.applied(entries[-1].index)

    def _hand_out(self) -> None:
        staging = self._applier.staging
        while self._withheld and (staging is None or not staging.withholds()):
            self.waiters.applied(*self._withheld.popleft())

    def notify(self, actions: Actions) -> None:
        self.has_news = True
        for change in actions.role_changes:
            self._role_changed(change)
        transfer = actions.transfer
        if isinstance(transfer, TransferBegun):
            _LOG.info("transfer_begun", target=transfer.target)
            for observer in self.observers:
                observer.transfer_begun(transfer)
        elif isinstance(transfer, TransferEnded):
            _LOG.warning("transfer_ended", target=transfer.target, reason=transfer.reason)
            self.transfers.ended(transfer)
            for observer in self.observers:
                observer.transfer_ended(transfer)
        if actions.configuration is not None:
            for observer in self.observers:
                observer.configuration_changed(actions.configuration)
        if actions.reads:
            self.reads.answered(actions.reads, self._applier.last_applied)

    def _reject_follower(self, lost: LostEntries) -> None:
        """Disconnect a follower that lost acknowledged entries: its votes and acknowledgements cannot be trusted."""
        peer, raft = lost.peer, self._raft
        _LOG.error(
            "follower lost acknowledged entries",
            peer=peer,
            acknowledged=lost.acknowledged,
            may_match=lost.may_match,
            term=raft.current_term,
        )
        if self._host.transport is not None:
            self._host.transport.turn_away(
                peer,
                AcknowledgedLost(
                    f"node {peer} acknowledged the entries up to {lost.acknowledged} to {raft.node_id}, the leader of "
                    f"term {raft.current_term}, and now has none beyond {lost.may_match} that match: its data "
                    "directory was replaced by an older copy, or its disk lost what it had synced",
                    next_step=f"stop {peer} and replace it by a node under a new name; fencepost explain "
                    "ACKNOWLEDGED_LOST",
                ),
            )

    def _role_changed(self, change: RoleChange) -> None:
        _LOG.info("role changed", role=change.role.value, term=change.term, leader=change.leader, reason=change.reason)
        if self._leader and not change.leader:
            heard_at = self._host.now() if self._leader == self._raft.node_id else self._raft.last_leader_contact
            self.last_leader = (self._leader, heard_at)
        self._leader = change.leader
        self.cluster_time.role_changed(change.role)
        if change.role is not Role.LEADER and len(self.waiters):
            self.waiters.leadership_lost(self._host.now() + 2 * self._raft.options.election_timeout)
        self.transfers.role_changed(change, self._raft.node_id)
        for observer in self.observers:
            observer.role_changed(change)
