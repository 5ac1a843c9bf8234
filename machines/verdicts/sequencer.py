"""Every proposal passes the sequencer on its way into the log. With ``apply_on="leader"``, it has a trial there."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby, islice
from operator import itemgetter
from typing import Any

from ...api.proposals.envelope import RECORDED_BYTES_MIN
from ...raft.core.entry import EntryKind
from ...raft.core.events import CompactLog, Role, RoleChange, TakeSnapshot
from ...raft.node.apply.backlog import PIECE_ENTRIES
from ...raft.node.waiters.proposals import ProposalSink, Unawaited
from ..applying.trials import Trial, Tried
from ..hosts.disk.host import ENTRY_NS_MIN
from .checker import Checker
from .parts import Part, Shared

_EDITED = "another program may have written to its database, so it runs no proposals until a scan has compared its rows"
_NEVER = 1 << 62


class Sequencer(Part):
    """One trial is under way at a time, and the next begins when the entries of the last one are staged.

    Safety does not rest on that. An entry counts only if the state is the one that its trial has seen.
    """

    def __init__(self, shared: Shared, checker: Checker) -> None:
        super().__init__(shared)
        self._checker = checker
        self._queue: deque[tuple[bytes, ProposalSink, Any]] = deque()
        """The waiting proposals. Those of the running trial stay at the front until it has ended."""
        self._bytes = 0
        self._each_ns: float = ENTRY_NS_MIN
        """How long a trial has recently taken for one proposal."""
        self._refusals = 0
        """How often all waiting proposals were refused. If this changes during a trial, its entries are dropped."""
        self._last = _End()
        self._will_begin = False
        self._compact_at = 0
        self.longest_lost_ns = 0
        """The duration of the longest trial whose entries were dropped, for example after a hand-over."""

    @property
    def is_on(self) -> bool:
        """Whether this node leads, and must run the proposals. It obeys the log, and not its own program."""
        return self._lookahead.record.on_leader and self._loop.raft.role is Role.LEADER

    @property
    def trouble(self) -> str:
        """Why this leader begins no trials although its state is ready; empty if nothing prevents them."""
        return _EDITED if self.is_on and self._checker.awaits_scan else ""

    def propose(self, data: Sequence[bytes], sink: ProposalSink, keys: Sequence[Any]) -> None:
        """As :meth:`RaftLoop.propose`."""
        loop, options = self._loop, self._loop.raft.options
        if not self.is_on:
            return loop.propose(EntryKind.EMBEDDED, data, sink, keys)
        is_full = self._bytes >= options.uncommitted_bytes_max
        if is_full or len(self._queue) * self._each_ns > options.election_timeout or loop.raft.is_busy:
            return sink.refused(keys, "BUSY", "")
        return self.propose_internal(data, sink, keys)

    def propose_internal(self, data: Sequence[bytes], sink: ProposalSink, keys: Sequence[Any]) -> None:
        """As :meth:`RaftLoop.propose_internal`."""
        if not self.is_on or self._loop.stopped:
            return self._loop.propose_internal(EntryKind.EMBEDDED, data, sink, keys)
        limit = self._loop.raft.options.entry_bytes_max - RECORDED_BYTES_MIN
        for proposal, key in zip(data, keys, strict=True):
            # Refuse it here, because the core would refuse all other entries of its trial with it.
            if len(proposal) > limit:
                sink.refused([key], "TOO_LARGE", "")
            else:
                self._queue.append((proposal, sink, key))
                self._bytes += len(proposal)
        if not self._will_begin:
            self._will_begin = True
            self._loop.soon(self._begin_soon)
        return None

    # -- trials -------------------------------------------------------------------------------------

    def _begin_soon(self) -> None:
        self._will_begin = False
        self.begin()

    def begin(self) -> None:
        """Begin a trial, if proposals wait and the machine is ready for one."""
        loop, raft, staging = self._loop, self._loop.raft, self._staging
        if not self._queue or loop.stopped:
            return
        if not self.is_on or self.trouble or loop.applier.stalled:
            self._refuse("BUSY" if raft.role is Role.LEADER else "NOT_LEADER")
            return
        switch_index = self._lookahead.record.switch_index
        is_current = staging.staged_index >= max(self._last.index, switch_index)
        is_leading = loop.applier.last_applied >= raft.term_start_index and loop.knows_time() and not raft.is_busy
        if not (is_current and is_leading) or staging.busy or staging.failure or loop.applier.unavailable:
            return
        ends_at = (began := loop.now()) + staging.host.batch_ns
        trial = Trial(
            [each[0] for each in islice(self._queue, PIECE_ENTRIES)],
            raft.log.last_index + 1,
            raft.current_term,
            loop.cluster_time_ns(),
            self._checker.trial_orders(),
            raft.options.entry_bytes_max,
            lambda: loop.now() < ends_at,
            keeps=not loop.is_sole_voter(),
        )
        staging.try_out(trial, partial(self._tried, trial, began, self._refusals, switch_index))

    def _tried(self, trial: Trial, began: int, refusals: int, switch_index: int, tried: Tried) -> None:
        loop = self._loop
        if tried.is_edited:
            self._checker.note_edit()
        is_obsolete = refusals != self._refusals or switch_index != self._lookahead.record.switch_index
        if is_obsolete or not tried.entries or self.trouble or loop.applier.unavailable:
            self.longest_lost_ns = max(self.longest_lost_ns, loop.now() - began)
            loop.wake()
            return
        if not trial.migration:
            took_ns = (loop.now() - began) / len(tried.entries)
            self._each_ns = max(0.8 * self._each_ns + 0.2 * took_ns, ENTRY_NS_MIN)
        taken = [(*self._queue.popleft(), entry) for entry in tried.entries]
        self._bytes -= sum([len(each[0]) for each in taken])
        for sink, group in groupby(taken, itemgetter(1)):
            _, _, keys, entries = zip(*group, strict=True)
            loop.propose_internal(EntryKind.EMBEDDED, entries, sink, keys)
        self._last = _End(_NEVER)
        loop.propose_internal(EntryKind.EMBEDDED, (), self._last, ())

    def _refuse(self, code: str) -> None:
        queue, self._queue, self._bytes = self._queue, deque(), 0
        self._refusals += 1
        leader = "" if self._loop.raft.role is Role.LEADER else self._loop.raft.leader
        for sink, group in groupby(queue, itemgetter(1)):
            sink.refused([each[2] for each in group], code, leader)

    # -- LoopObserver -------------------------------------------------------------------------------

    def role_changed(self, change: RoleChange) -> None:
        self._last = _End()  # Stop waiting for the last trial's entries, because another leader may overwrite them.
        self._refuse("NOT_LEADER")

    def stopped(self) -> None:
        self._refuse("NOT_LEADER")

    def before_turn_ends(self, now: int) -> None:
        self.begin()
        if now >= self._compact_at:
            self._compact_at = now + self._loop.raft.options.election_timeout
            self._compact(now)

    def _compact(self, now: int) -> None:
        """Compact the log up to the switch to this mode, so that no new member runs its program on older proposals."""
        loop, raft, record = self._loop, self._loop.raft, self._loop.applier.cluster.machine
        has_snapshots = raft.options.snapshot_entries or raft.options.snapshot_bytes
        if raft.log.previous_index < record.switch_index and has_snapshots and record.on_leader:
            has_snapshot = raft.stored_snapshot_index >= record.switch_index
            loop.feed(CompactLog(now, record.switch_index) if has_snapshot else TakeSnapshot(now))


@dataclass
class _End(Unawaited):
    """Learns the index of a trial's last entry. It is proposed right after the trial, with no entries of its own."""

    index: int = 0

    def accepted(self, keys: Sequence[Any], first_index: int, term: int) -> None:
        self.index = first_index - 1

    def refused(self, keys: Sequence[Any], code: str = "", leader: str = "") -> None:
        self.index = 0
