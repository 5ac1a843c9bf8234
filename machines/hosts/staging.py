"""Feeds entries to a host, and keeps their results until the node's loop applies them (``StagingMachine``).

It also decides the machine's condition, from what the host and its ``Clearance`` report.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from ...base.errors import NotLeader, SnapshotFailed, StateMismatch
from ...base.units import SECOND
from ...outbox.state.codec import Enqueued
from ...raft.core.entry import Entry, Snapshot
from ...raft.core.events import KnownCommitted, StateWanted
from ...raft.node.apply.staging import Condition, OnCaptured, Phase
from ...raft.node.observers import LoopObserver
from ...storage.shortage import LINGER_S, PAUSE_S
from ..applying.applier import CannotApply, Orders
from ..applying.batches import Batch, Job
from ..applying.error_text import short_text
from ..applying.trials import Trial, Tried
from .interface import Clearance, MachineHost, Query, Replays, Site
from .measures import MachineMeasures

AHEAD_ENTRIES_MAX = 1000
"""No batch begins while this many staged entries wait for their votes."""
REPLAYING = "this node is still replaying its log"


class Staging(LoopObserver):
    def __init__(self, host: MachineHost) -> None:
        self.host = host
        self.applier = host.applier
        self.keeps_files = host.keeps_files
        self.version = 1
        """The cluster's version at the applied index. The host's own can be ahead of this."""
        self.busy = True
        self.staged_index = 0
        self.reached_index = 0
        """The highest ``staged_index`` so far. The two differ only while the machine is being rebuilt."""
        self.last_proposal = 0
        """The staged index after the last batch that had one of the machine's entries."""
        self.entry_ns: float = host.entry_ns_min
        self.failure: CannotApply | None = None
        """The entry that cannot be staged."""
        self.next_scan: tuple[int, tuple[str, bytes] | None] = (0, None)
        """The last scan that this node has made, and where the next one would begin."""
        self.trial: Trial | None = None
        """The trial that the machine is running, if any. ``trial_began`` is the time of its start."""
        self.trial_began = 0
        self.replays: Replays | None = None
        self.replays_to = 0
        """The last entry that this node had applied before its start. Nothing is served until it has been compared."""
        self.held = ""
        """How the replay differs. The node then serves nothing until a copy arrives, or an operator accepts that."""
        self._rebuilds_rows = False
        """Whether the replay writes rows anew. Their marks have been compared only once the entries are applied."""
        self.measures = MachineMeasures()
        self._recent_ns = self._recent_entries = 0.0
        self._entries: list[Entry] = []
        self._results: deque[bytes] = deque()
        self._enqueued: dict[int, Sequence[Enqueued]] = {}
        self._versions: dict[int, int] = {}
        self._digests: deque[bytes] = deque()
        self._held: list[tuple[int, asyncio.Future[bool]]] = []
        self._installs = 0
        """Counts the snapshots that have replaced the state. Each makes the results of earlier jobs obsolete."""
        self._loading = self._lack = self._given_way = ""
        self._starved = ""
        """While a batch waits for file descriptors, the description of that shortage."""
        self._is_tainted = False
        """Whether the state may hold a part of the entry that failed."""
        self._wanted = 0
        self._has_asked = False
        self._in_call = False
        """Whether the loop is calling this object now. It then goes on by itself, and need not be woken."""

    def start(
        self, site: Site, clearance: Clearance, older: Iterable[Entry], to_outbox: Callable[[Sequence[Enqueued]], None]
    ) -> None:
        """Open the machine. ``opened`` completes once it is open, or the node has stopped."""
        self._loop, self._clearance, self._to_outbox = site.loop, clearance, to_outbox
        self._shortage, self.applier.cluster_id = site.directory.shortage, site.directory.cluster_id
        self.opened: asyncio.Future[None] = site.loop.event_loop.create_future()
        self.measures.counted_index = site.loop.raft.log.last_index
        site.loop.observe(self)
        self.host.start(site)
        self._install(site.loop.raft.snapshot, is_copy=False)
        self._in_call = True
        clearance.look_ahead(min(site.loop.raft.commit_index, site.loop.raft.durable_index), older)
        self._in_call = False

    def watch_replay(self, replays: Replays, last_index: int) -> None:
        """Call this before anything is staged."""
        self.replays, self.replays_to = replays, last_index
        if self.opened.done():
            replays.opened()

    def stopped(self) -> None:
        self.host.stop()
        self._release_reads(0, is_right=False)
        if not self.opened.done():
            self.opened.set_result(None)

    # -- the condition ------------------------------------------------------------------------------

    def _show(self) -> None:
        """The one place that sets the condition, except that ``LagWatch`` moves it between ready and lagging."""
        loop, failure, wanted = self._loop, self.failure, 0
        if self._starved:
            condition = Condition(Phase.STALLED, self._starved)
        elif self.held and not (self._lack or self._given_way):
            condition = Condition(Phase.STALLED, self.held)
        elif self._loading:
            condition = Condition(Phase.LOADING, self._loading)
        elif self._lack or self._given_way:
            waits = "this node waits for a copy from a leader that has it"
            reason = self._given_way or f"{self._lack}; {waits}"
            condition = Condition(Phase.MISSING, f"{self.held}; {reason}" if self.held else reason)
            applies_to = self.reached_index if self._lack else loop.applier.last_applied
            wanted = max(self._wanted, applies_to, 1) if self._lack or self._wanted else 0
        elif failure is not None and not (failure.error and self._clearance.survives(failure)):
            condition = Condition(Phase.STALLED, str(failure))
        else:
            condition = loop.applier.condition if loop.applier.condition.phase is Phase.LAGGING else Condition()
        loop.applier.condition = condition
        if loop.applier.stalled:
            self._release_reads(0, is_right=False)
        if wanted or self._has_asked:
            self._has_asked = wanted > 0
            loop.feed(StateWanted(loop.now(), wanted))

    def stalled_with_error(self) -> str:
        """Why the node is stalled, for the status. The reason alone names only the class of the application's error."""
        reason, error = self._loop.applier.stalled, self.failure.error if self.failure else ""
        return f"{reason}; the error: {error!r}" if reason and error not in reason else reason

    def give_way(self, reason: str, index: int, *, wants_copy: bool) -> None:
        """Serve nothing until a copy of ``index`` or later has been installed."""
        self._given_way, self._wanted = reason, index if wants_copy else 0
        self._show()

    @property
    def is_replaying(self) -> bool:
        reached = self._loop.applier.last_applied if self._rebuilds_rows else self.reached_index
        return reached < self.replays_to

    def hold(self, reason: str) -> None:
        """See ``held``. An empty reason ends the hold."""
        self.held = reason
        self._show()
        if not reason:
            self._loop.soon(self._look_at_failure)
            self._loop.soon(self.wake)

    def _look_at_failure(self) -> None:
        """Hold a replay that raises. Otherwise the cluster might abandon an entry that it has acknowledged."""
        if (failure := self.failure) is None or self.replays is None or failure.index > self.replays_to:
            return
        if failure.error and failure.copy_helps and self._clearance.survives(failure):
            self.replays.differs(failure.index, "was applied, and now raises")

    def is_sound(self) -> None:
        self._given_way, self._wanted = "", 0
        self._show()
        self._loop.soon(self.wake)

    def go_on(self) -> None:
        """Resume staging, because the log has abandoned the entry that failed."""
        self.failure = None
        if self._is_tainted:
            self._rebuild()
        self._show()

    def wake(self) -> None:
        if not self._in_call and not self._loop.stopped:
            self._loop.executor.backlog.resume()

    # -- staging ------------------------------------------------------------------------------------

    def look_ahead(self, index: int) -> None:
        was_in_call, self._in_call = self._in_call, True
        self._clearance.look_ahead(index)
        self._in_call = was_in_call

    def limit(self) -> int:
        if self.staged_index < self.reached_index:
            if self.staged_index >= self._loop.raft.log.previous_index:
                return self.reached_index
            self._rebuild()  # The log is now compacted past the rebuild, so begin again from the newer snapshot.
            return 0
        if self._loop.applier.unavailable or len(self._entries) >= AHEAD_ENTRIES_MAX:
            return 0
        safe = self._clearance.safe_index()
        return safe if self.failure is None else min(safe, self.failure.index - 1)

    def stage(self, entries: list[Entry], *, ends_at_point: bool) -> None:
        now, snapshot = self._loop.now, self._loop.raft.snapshot
        orders, last = self._clearance.orders(entries[0].index)
        if last < entries[-1].index:
            entries, ends_at_point = entries[: last + 1 - entries[0].index], False
        ends_at = (began := now()) + self.host.batch_ns
        job = Job(entries, ends_at_point, snapshot.last_index if snapshot else 0, lambda: now() < ends_at, orders)
        self.busy = self._in_call = True
        if self.host.wants(job):
            self.host.apply(job, partial(self._staged, self._installs, job, began))
        else:
            self._staged(self._installs, job, began, Batch(entries[-1].index))
        self._in_call = False

    def _staged(self, installs: int, job: Job, began: int, batch: Batch) -> None:
        if installs != self._installs:
            return
        if batch.lost_to is not None:
            self._starve(batch.lost_to)
            return
        count, is_replay = batch.last_index + 1 - job.entries[0].index, self.staged_index < self.reached_index
        if not self._in_call:
            self._measure(self._loop.now() - began, count)
        self.measures.add(job.entries[0].index, batch, self.applier.rejected, self._loop.now() - began)
        self.busy, self.staged_index = False, batch.last_index
        if not is_replay:
            self._take(job.entries[:count], job.orders, batch)
        elif batch.failure is not None:
            self._replaced(f"the state of {self.applier.name} cannot be rebuilt: {batch.failure}")
        elif self.staged_index == self.reached_index:
            self._replaced("")
        self._look_at_damage()
        self.wake()
        if not self._in_call:
            self._clearance.idle()

    def try_out(self, trial: Trial, done: Callable[[Tried], None]) -> None:
        """Run a trial on the idle machine. ``done`` is not called if the state is replaced or lost meanwhile."""
        installs = self._installs

        def tried(outcome: Tried) -> None:
            self.trial = None
            if installs != self._installs:
                return
            if outcome.lost_to is not None:
                self._starve(outcome.lost_to)
                return
            self.busy = False
            self.measures.batches.observe((self._loop.now() - self.trial_began) / SECOND)
            self._look_at_damage()
            done(outcome)
            self.wake()

        self.busy, self.trial, self.trial_began = True, trial, self._loop.now()
        self.host.try_out(trial, tried)

    def _starve(self, error: Exception) -> None:
        """A batch has run out of file descriptors, and may be half applied. Rebuild the state once some are free."""
        loop, installs = self._loop, self._installs

        def look() -> None:
            if installs != self._installs or loop.stopped:
                return
            if self._shortage.lacks():
                loop.event_loop.call_later(PAUSE_S, loop.guarded(look))
            else:
                self._starved = ""
                self._rebuild()
                self._show()

        cause = self._shortage.reason() if self._shortage.note(error) else short_text(error)
        self._starved = f"{self.applier.name} could not open a file: {cause}; the node tries again by itself"
        self._show()
        loop.event_loop.call_later(LINGER_S, loop.guarded(look))

    def before_turn_ends(self, now: int) -> None:
        self._look_at_damage()
        self._confirm_reads()

    def _look_at_damage(self) -> None:
        """React to damage that another thread has found. The entries that are staged may still be applied."""
        if self.host.damage is not None and not self.busy and not self._lack:
            self._replaced("")

    def _take(self, entries: list[Entry], orders: Orders, batch: Batch) -> None:
        first, self.reached_index = self.reached_index + 1, batch.last_index
        self._entries += entries
        if batch.results:
            self._results += batch.results
            self.last_proposal = batch.last_index
        self.next_scan = batch.scanned or self.next_scan
        self._enqueued |= batch.enqueued
        self._versions |= batch.versions
        if batch.digest is not None:
            self._digests.append(batch.digest)
        if self.replays and first <= self.replays_to:
            self.replays.staged(entries, batch.results)
        if (failure := batch.failure) is not None:
            self.failure, self._is_tainted = failure, not failure.is_clean
            self._look_at_failure()
            if self._is_tainted and self._clearance.survives(failure):
                self._rebuild()
            self._show()
        self._clearance.staged(first, orders, batch)

    def _measure(self, took_ns: int, entries: int) -> None:
        self._recent_ns = 0.8 * self._recent_ns + took_ns
        self._recent_entries = 0.8 * self._recent_entries + max(entries, 1)
        self.entry_ns = max(self._recent_ns / self._recent_entries, self.host.entry_ns_min)

    # -- applying and reading -----------------------------------------------------------------------

    def cleared(self) -> list[Entry]:
        if self.held:
            return []
        if entries := self._entries:
            del entries[: self._loop.applier.last_applied + 1 - entries[0].index]
        return entries[: max(self._clearance.cleared_index() + 1 - entries[0].index, 0)] if entries else []

    def withholds(self) -> bool:
        return self._clearance.is_applied_alone()

    def apply(self, entry: Entry) -> bytes:
        if self._enqueued and entry.index in self._enqueued:
            self._to_outbox(self._enqueued.pop(entry.index))
        if self._versions:
            self.version = self._versions.pop(entry.index, self.version)
        return self._results.popleft()

    def state_digest(self) -> bytes:
        """The digest at the point that the loop has reached."""
        return self._digests.popleft()

    def check_proposal(self, data: bytes) -> bytes:
        return self.applier.check_proposal(data)

    def read(self, query: Query) -> int:
        """Start a query, and return a number for :meth:`confirm`. Raises :class:`NotLeader` if none may run now."""
        if reason := self._loop.applier.unavailable:
            raise NotLeader(reason)
        if self.is_replaying:
            raise NotLeader(REPLAYING)
        self.measures.reads += 1
        self.host.read(query, self.staged_index)
        return self._installs

    def confirm(self, index: int, installs: int) -> asyncio.Future[bool] | None:
        """Whether the state that a query has seen, up to ``index``, is the cluster's. None if it is known to be."""
        applier, is_same = self._loop.applier, installs == self._installs
        if is_same and ((index <= applier.last_applied and not self.withholds()) or not self.applier.program.votes):
            return None
        confirmed: asyncio.Future[bool] = self._loop.event_loop.create_future()
        if is_same and not applier.stalled and not self._loop.stopped:
            self._held.append((index, confirmed))
        else:
            confirmed.set_result(False)
        return confirmed

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        self._confirm_reads()

    def _confirm_reads(self) -> None:
        if self._held and not self.withholds():
            self._release_reads(self._loop.applier.last_applied, is_right=True)

    def _release_reads(self, applied_index: int, *, is_right: bool) -> None:
        for index, confirmed in self._held:
            if (index <= applied_index or not is_right) and not confirmed.done():
                confirmed.set_result(is_right)
        self._held = [each for each in self._held if not each[1].done()]

    # -- snapshots ----------------------------------------------------------------------------------

    def capture(self, whole: bool, done: OnCaptured) -> None:
        if self.is_replaying:
            done(SnapshotFailed(REPLAYING, next_step="try again when the node is ready"))
        else:
            self.host.capture(whole, self._clearance, done)

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        return self.host.prepare(chunks)

    def adopt(self, prepared: Any) -> None:
        self.version, self.busy = self.host.adopt(prepared), True

    def restored(self, snapshot: Snapshot) -> None:
        self.replays_to = 0
        self._install(snapshot, is_copy=True)

    def _install(self, snapshot: Snapshot | None, *, is_copy: bool) -> None:
        self._installs += 1
        self.staged_index = self.reached_index = self._loop.applier.last_applied
        self.failure, self._is_tainted, self._starved = None, False, ""
        for kept in (self._entries, self._results, self._enqueued, self._versions, self._digests):
            kept.clear()
        self._release_reads(0, is_right=False)
        self._loading = f"the state of {self.applier.name} is being loaded"
        self._show()
        self._in_call = True
        is_wrong = is_copy and bool(self._given_way or self.held)
        self.host.install(snapshot, partial(self._installed, self._installs, is_copy, is_wrong), is_wrong=is_wrong)
        self._in_call = False

    def _installed(self, installs: int, is_copy: bool, was_wrong: bool, lack: str) -> None:
        if installs != self._installs:
            return
        self.busy = False
        self._rebuilds_rows = self.applier.program.compares and self.host.stored.index < self.replays_to
        if self.replays and not is_copy:
            self.replays.opened()
        if not lack:
            self._clearance.installed(is_copy=is_copy, had_given_way=was_wrong)
            if (stored := self.host.stored).index > self._loop.raft.commit_index:
                # What the files hold is committed. Tell Raft so, because this node can give a copy only once it has
                # applied the log that far, and there may be no quorum until it has given one.
                self._loop.feed(KnownCommitted(self._loop.now(), stored.index, stored.term))
        self._replaced(lack)
        self.wake()
        if not self.opened.done():
            self.opened.set_result(None)

    def _rebuild(self) -> None:
        """Go back to the node's snapshot, and stage the entries since then again, without their results."""
        snapshot, installs = self._loop.raft.snapshot, self._installs
        index = snapshot.last_index if snapshot else 0

        def rewound(lack: str) -> None:
            if installs == self._installs:
                self.busy, self.staged_index = False, self.reached_index if lack else index
                if self.staged_index == self.reached_index:
                    self._replaced(lack)
                self.wake()

        self._is_tainted = False
        self.busy, self._loading = True, f"the state of {self.applier.name} is being rebuilt"
        self.host.rewind(snapshot, rewound)

    def _replaced(self, lack: str) -> None:
        if (damage := self.host.damage) is not None:
            lack = damage.message
        if lack and self._loop.is_sole_voter():
            remedy = "put the machine's current files back, or restore a backup"
            return self._loop.fail(damage or StateMismatch(f"{lack}, and no other voter has it", next_step=remedy))
        self._loading, self._lack, self.staged_index = "", lack, self.reached_index
        return self._show()
