"""The observed state of a node across restarts."""

from bisect import bisect_right
from collections import deque
from typing import NamedTuple

from ...raft.core.configuration import Configuration
from ...raft.core.entry import Entry, HardState, Snapshot
from ...raft.core.events import Persist
from ...raft.core.invariants import Summary, summarize
from ...storage.log.recovery import load_log
from .image import NOTHING_SAVED, LogImage
lazy from ..sim.node import SimNode, SimRaft


class Leadership(NamedTuple):
    """A node that was elected."""

    term: int
    name: str
    boot: int
    start_index: int
    """The index of this leader's no-op."""
    runs: tuple[tuple[int, int], ...]
    """The terms in this leader's log, as (first index, term) pairs. Compacted entries are not covered."""

    def term_at(self, index: int) -> int:
        """The term of this leader's entry at ``index``, or -1 if it was compacted. The answer stays valid after the
        election, because a leader appends only entries of its own term.
        """
        place = bisect_right(self.runs, index, key=lambda run: run[0]) - 1
        return self.runs[place][1] if place >= 0 else -1


def runs_of(image: LogImage) -> tuple[tuple[int, int], ...]:
    """The first index of each term in the log, with that term. Terms never decrease, so bisection finds them."""
    runs = [(image.previous_index, image.previous_term)]
    entries: list[Entry] = image.entries
    place = 0
    while place < len(entries):
        term = entries[place].term
        runs.append((entries[place].index, term))
        place = bisect_right(entries, term, lo=place, key=lambda entry: entry.term)
    return tuple(runs)


class ObservedNode:
    """The observed state of one node. ``raft`` and ``node`` belong to its most recent process."""

    def __init__(self, node: SimNode) -> None:
        self.name = node.name
        self.node = node
        self.raft: SimRaft = node.raft
        self.boot = 0
        self.up = False
        self.applied = 0
        """The last index that the running process has applied."""
        self.asked: LogImage
        """The log including all requested writes."""
        self.disk: LogImage
        """What the disk durably holds."""
        self.disk_before: LogImage | None = None
        """What was durable before the last start. None on the first start and after a disk fault."""
        self.pending: deque[Persist] = deque()
        """Requested writes not known to be durable. Some may survive a crash."""
        self.votes: dict[tuple[int, str], None] = {}
        """(term, candidate) of every vote that was ever durable here."""
        self.lost: LogImage | None = None
        """What the disk held before the test wiped, restored or damaged it."""
        self.fate: str = ""
        """How the test has changed this node's disk since the last start (see ``DiskFate``); empty if it has not."""
        self.restoring: Snapshot | None = None
        """A snapshot being restored, to be checked at the next event."""
        self.summary: Summary
        self.state: tuple[object, ...] = ()
        """The Raft core's state after the last checked event. The module ``watch`` uses it to detect steps that change
        nothing.
        """
        self.settled = False
        self.in_force: Configuration
        """The core's configuration at the last check."""
        self.newest: tuple[int, Configuration]
        """The newest configuration in the log at the last check, with its index."""
        # The following fields record what has already been checked, so that routine messages need no further check.
        self.spoken_term = 0
        """The term on disk. A heartbeat with this term or an earlier one needs no further check of durability."""
        self.vouched_term = 0
        self.vouched_index = 0
        """The node's log is known to be durable up to this index. Acknowledgements up to this index in the term
        ``vouched_term`` need no further check.
        """
        self.renews_until = 0
        """Until this time on its own clock, the leader may send heartbeats without hearing from a quorum again."""
        self.contacts: dict[str, int] = {}
        """For each peer, when the leader sent the newest message that the peer has answered in this term."""

    def begin(self, node: SimNode) -> None:
        """Reset to the state that a new process recovered."""
        raft = node.raft
        known = self.boot > 0 and not self.fate
        self.disk_before = self.disk if known else None
        self.node, self.raft, self.boot, self.up = node, raft, node.boot, True
        self.asked = image_of(node)
        self.disk = self.asked.copy()
        self.in_force, self.newest = raft.configuration, self.asked.configurations[-1]
        if raft.hard_state_sequence and self.disk_before is not None:
            self.disk.hard_state = self.disk_before.hard_state
        self.note_vote(self.disk.hard_state)
        self.fate = ""
        self.applied = node.applier.last_applied
        self.spoken_term = self.disk.hard_state.term
        self.vouched_term = self.vouched_index = self.renews_until = 0
        self.contacts = {}
        self.restoring = None
        self.remember(())

    def remember(self, state: tuple[object, ...]) -> None:
        """Save the core's state for checking its next step."""
        self.summary = summarize(self.raft)
        self.quorum_contact = self.summary.quorum_contact
        self.state = state

    def before(self) -> Summary:
        """The core's state before this step. It omits quorum contact, which is tracked separately because every
        heartbeat changes it.
        """
        summary, contact = self.summary, self.quorum_contact
        return summary if summary.quorum_contact == contact else summary._replace(quorum_contact=contact)

    def synced(self, write: Persist) -> None:
        """Record that a write has become durable."""
        self.disk.take(write)
        if write.hard_state is not None:
            self.spoken_term = write.hard_state.term
            self.note_vote(write.hard_state)
        if write.truncate_from or write.reset is not None:
            self.vouched_term = self.vouched_index = 0

    def note_vote(self, saved: HardState) -> None:
        if saved.voted_for:
            self.votes[saved.term, saved.voted_for] = None

    @property
    def configuration(self) -> Configuration:
        return self.asked.configurations[-1][1]

    def holds(self, index: int, term: int) -> bool:
        """Whether the node's disk holds this entry durably, or held it until the test declared the disk lost."""
        return self.disk.holds(index, term) or (self.lost is not None and self.lost.holds(index, term))

    def __repr__(self) -> str:
        return f"{self.name}/{self.boot}"


def _entries_of(node: SimNode) -> list[Entry]:
    """The entries in memory, preceded by those that are only on disk."""
    log = node.raft.log
    held = log.slice(log.window_start, log.last_index)
    if log.window_start == log.first_index:
        return held
    directory = node.directory
    found = load_log(node.host.disk.copy(), directory.log_path, bytes.fromhex(directory.instance_id)).recovered
    older = [entry for entry in found.entries if log.first_index <= entry.index < log.window_start]
    return [*older, *held]


def image_of(node: SimNode) -> LogImage:
    """The log that the node recovered."""
    raft, log = node.raft, node.raft.log
    # At startup a node may raise its current term to the last term in its log. That write is not durable yet.
    saved = raft.hard_state_sequence == 0
    return LogImage(
        Configuration(tuple(sorted(node.directory.voters))),
        HardState(raft.current_term, raft.voted_for) if saved else NOTHING_SAVED,
        _entries_of(node),
        log.previous_index,
        log.previous_term,
        raft.snapshot,
        raft.commit_index,
    )
