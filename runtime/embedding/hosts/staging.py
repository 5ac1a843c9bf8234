"""Feeds entries to a host, and keeps their results until the node's loop applies them (``StagingMachine``).

It also decides the machine's condition, from what the host reports.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from ....base.errors import NotLeader, StateMismatch
from ....outbox.state.codec import Enqueued
from ....raft.core.entry import Entry, Snapshot
from ....raft.core.events import StateWanted
from ....raft.node.apply.staging import Condition, OnCaptured, Phase
from ....raft.node.observers import LoopObserver
from ..applying.applier import CannotApply
from ..applying.batches import Batch, Job
from .interface import MachineHost, Query, Site

ENTRY_NS_MIN = 50_000
"""The least time that an entry is assumed to take. It bounds the backlog of a fast machine that suddenly hangs."""


class Staging(LoopObserver):
    def __init__(self, host: MachineHost) -> None:
        self.host = host
        self.applier = host.applier
        self.keeps_files = host.keeps_files
        self.version = 1
        """The cluster's version at the applied index. The host's own can be ahead of this."""
        self.busy = True
        self.staged_index = 0
        self.entry_ns: float = ENTRY_NS_MIN if host.keeps_files else 0
        self.failure: CannotApply | None = None
        """Why the entry after ``staged_index`` cannot be staged."""
        self._recent_ns = self._recent_entries = 0.0
        self._entries: list[Entry] = []
        self._results: deque[bytes] = deque()
        self._enqueued: dict[int, Sequence[Enqueued]] = {}
        self._versions: dict[int, int] = {}
        self._digests: deque[bytes] = deque()
        self._installs = 0
        """Counts the snapshots that have replaced the state. Each makes the results of earlier jobs obsolete."""
        self._in_call = False
        """Whether the backlog is calling. It then needs no notice of a job that ends at once."""

    def start(self, site: Site, to_outbox: Callable[[Sequence[Enqueued]], None]) -> None:
        """``opened`` completes once the machine is open, or the node has stopped."""
        self._loop, self._to_outbox = site.loop, to_outbox
        self.opened: asyncio.Future[None] = site.loop.event_loop.create_future()
        site.loop.observe(self)
        self.host.start(site)
        self._install(site.loop.raft.snapshot)

    def stopped(self) -> None:
        self.host.stop()
        if not self.opened.done():
            self.opened.set_result(None)

    # -- staging ------------------------------------------------------------------------------------

    def stage(self, entries: list[Entry], *, ends_at_point: bool) -> None:
        now, snapshot = self._loop.now, self._loop.raft.snapshot
        ends_at = (began := now()) + self.host.batch_ns
        job = Job(entries, ends_at_point, snapshot.last_index if snapshot else 0, lambda: now() < ends_at)
        if not self.host.wants(job):
            self._take(entries, Batch(entries[-1].index))
            return
        self.busy = self._in_call = True
        self.host.apply(job, partial(self._staged, self._installs, entries, began))
        self._in_call = False

    def _staged(self, installs: int, entries: list[Entry], began: int, batch: Batch) -> None:
        if installs != self._installs:
            return
        self.busy = False
        self._take(entries[: batch.last_index + 1 - entries[0].index], batch)
        if not self._in_call:
            self._measure(self._loop.now() - began, batch.last_index + 1 - entries[0].index)
            self._loop.executor.backlog.resume()

    def _take(self, entries: list[Entry], batch: Batch) -> None:
        self.staged_index = batch.last_index
        self._entries += entries
        self._results += batch.results
        self._enqueued |= batch.enqueued
        self._versions |= batch.versions
        if batch.digest is not None:
            self._digests.append(batch.digest)
        if batch.failure is not None:
            self.failure = batch.failure
            self._loop.applier.condition = Condition(Phase.STALLED, str(batch.failure))

    def _measure(self, took_ns: int, entries: int) -> None:
        self._recent_ns = 0.8 * self._recent_ns + took_ns
        self._recent_entries = 0.8 * self._recent_entries + max(entries, 1)
        self.entry_ns = max(self._recent_ns / self._recent_entries, ENTRY_NS_MIN)

    # -- applying and reading -----------------------------------------------------------------------

    def cleared(self) -> list[Entry]:
        if entries := self._entries:
            del entries[: self._loop.applier.last_applied + 1 - entries[0].index]
        return entries[:]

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

    def read(self, query: Query) -> None:
        """Raises :class:`NotLeader` if no query may see the state now."""
        if reason := self._loop.applier.unavailable:
            raise NotLeader(reason)
        self.host.read(query, self.staged_index)

    # -- snapshots ----------------------------------------------------------------------------------

    def capture(self, whole: bool, done: OnCaptured) -> None:
        self.host.capture(whole, done)

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        return self.host.prepare(chunks)

    def adopt(self, prepared: Any) -> None:
        self.version, self.busy = self.host.adopt(prepared), True

    def restored(self, snapshot: Snapshot) -> None:
        self._install(snapshot)

    def _install(self, snapshot: Snapshot | None) -> None:
        self._installs += 1
        self.staged_index, self.failure = self._loop.applier.last_applied, None
        for kept in (self._entries, self._results, self._enqueued, self._versions, self._digests):
            kept.clear()
        self._loop.applier.condition = Condition(Phase.LOADING, f"the state of {self.applier.name} is being loaded")
        self._in_call = True
        self.host.install(snapshot, partial(self._installed, self._installs))
        self._in_call = False

    def _installed(self, installs: int, lack: str) -> None:
        if installs != self._installs:
            return
        loop = self._loop
        if lack and loop.is_sole_voter():
            remedy = "put the machine's current files back, or restore a backup"
            return loop.fail(StateMismatch(f"{lack}, and no other voter has it", next_step=remedy))
        loop.applier.condition, self.busy = Condition(), False
        if lack:
            reason = f"{lack}; this node waits for a copy from a leader that has it"
            loop.applier.condition = Condition(Phase.MISSING, reason)
            loop.feed(StateWanted(loop.now(), self.staged_index))
        if not self._in_call:
            loop.executor.backlog.resume()
        if not self.opened.done():
            self.opened.set_result(None)
        return None
