"""Drives a single Raft core, with the test acting as its network, disk and clock."""

from collections import deque
from collections.abc import Sequence

from fencepost.base.units import SECOND
from fencepost.raft.core.configuration import Change, Configuration
from fencepost.raft.core.entry import Entry, EntryKind, HardState, Snapshot
from fencepost.raft.core.events import (
    Accepted,
    Actions,
    Campaign,
    ChangeConfiguration,
    Durable,
    EntriesRead,
    Event,
    Persist,
    Propose,
    Read,
    ReadChunk,
    ReadEntries,
    ReadReady,
    ReadRefused,
    Receive,
    Refused,
    Role,
    Send,
    StepDown,
    StorageFailed,
    StoreChunk,
    Tick,
    TransferBegun,
    TransferEnded,
    TransferLeadership,
    Transition,
    Unreachable,
)
from fencepost.raft.core.invariants import check, check_step, summarize
from fencepost.raft.core.log import OlderEntries
from fencepost.raft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Message,
    PreVoteResponse,
    RequestVoteResponse,
)
from fencepost.raft.core.options import Options
from fencepost.raft.core.step import Raft

THREE = ("n1", "n2", "n3")
FIVE = ("n1", "n2", "n3", "n4", "n5")


def entry(index: int, term: int, data: bytes = b"") -> Entry:
    """An entry whose default payload is ``index:term``, so that entries of different terms differ."""
    return Entry(index, term, EntryKind.EMBEDDED, 0, data or b"%d:%d" % (index, term))


def entries(*terms: int, start: int = 1) -> list[Entry]:
    """One entry for each term, from index ``start`` on."""
    return [entry(index, term) for index, term in enumerate(terms, start)]


def label(index: int, term: int, configuration: Configuration | None = None, **more: int) -> Snapshot:
    """Snapshot metadata. ``more`` sets its remaining fields."""
    return Snapshot(
        index,
        term,
        more.pop("last_time_ns", 0),
        configuration or Configuration(THREE),
        **{"configuration_index": 0, "size_bytes": 0, "checksum": 0, **more},
    )


class SingleNode:
    """One Raft core, n1 by default.

    A message that depends on a write is held until ``durable()`` completes that write.
    """

    def __init__(
        self,
        *,
        voters: tuple[str, ...] = THREE,
        configuration: Configuration | None = None,
        term: int = 0,
        voted_for: str = "",
        log: Sequence[Entry] = (),
        previous: tuple[int, int] = (0, 0),
        snapshot: Snapshot | None = None,
        commit_index: int = 0,
        options: Options | None = None,
        name: str = "n1",
        older: OlderEntries | None = None,
    ) -> None:
        """``previous`` is the (index, term) of the entry just before ``log``."""
        self.now = 1000 * SECOND
        self.raft = Raft(
            node_id=name,
            configuration=configuration or Configuration(voters),
            hard_state=HardState(term, voted_for),
            entries=list(log),
            commit_index=commit_index,
            options=options or Options(),
            between=lambda low, high: low,
            now=self.now,
            snapshot=snapshot,
            previous_index=previous[0],
            previous_term=previous[1],
            older=older,
        )
        self.writes: list[Persist] = []
        self.pending: deque[int] = deque()
        self.held: list[Send] = []
        self.visible: list[Send] = []
        """The messages sent so far, in order."""
        self.applied_to = 0
        self.chunks: list[ReadChunk] = []
        self.readings: list[ReadEntries] = []
        """The core's requests to read entries that are no longer in memory."""
        self.stores: list[StoreChunk] = []
        self.restored: list[Snapshot] = []
        self.wanted: list[Snapshot] = []
        """Metadata of the snapshots that the core has requested."""
        self.reads: list[ReadReady | ReadRefused] = []
        self.transfers: list[TransferBegun | TransferEnded | Refused] = []
        self.configurations: list[Configuration] = []

    def step(self, event: Event) -> Actions:
        before = summarize(self.raft)
        actions = self.raft.step(event)
        check_step(before, self.raft, event, actions)
        check(self.raft)
        for write in actions.persist:
            self.writes.append(write)
            self.pending.append(write.sequence)
        for send in actions.sends:
            (self.held if send.after else self.visible).append(send)
        self.applied_to = max(self.applied_to, actions.apply_to)
        self.chunks += actions.chunks
        self.readings += actions.read_entries
        self.stores += actions.store_chunks
        self.restored += [actions.restore] if actions.restore else []
        self.wanted += [actions.take_snapshot] if actions.take_snapshot else []
        self.reads += actions.reads
        self.transfers += [actions.transfer] if actions.transfer else []
        self.configurations += [actions.configuration] if actions.configuration else []
        return actions

    def receive(self, source: str, message: Message) -> list[Message]:
        """Deliver ``message`` and return the messages sent at once in response."""
        start = len(self.visible)
        self.step(Receive(self.now, source, message))
        return [send.message for send in self.visible[start:]]

    def durable(self, writes: int | None = None) -> list[Message]:
        """Complete the oldest ``writes`` pending writes (default: all) and return the messages that this releases."""
        start = len(self.visible)
        for _ in range(len(self.pending) if writes is None else writes):
            sequence = self.pending.popleft()
            self.step(Durable(self.now, sequence))
            self.visible += [send for send in self.held if send.after <= sequence]
            self.held = [send for send in self.held if send.after > sequence]
        return [send.message for send in self.visible[start:]]

    def settle(self) -> None:
        """Complete all pending writes, including any new ones that the completions cause."""
        while self.pending:
            self.durable()

    def advance(self, duration: int) -> None:
        """Let time pass and deliver the ticks that are due, as a node's timer would."""
        end = self.now + duration
        while (due := self.raft.deadline()) <= end:
            self.now = max(due, self.now)
            self.tick()
        self.now = end

    def tick(self) -> Actions:
        return self.step(Tick(self.now))

    def campaign(self) -> None:
        self.step(Campaign(self.now))

    def propose(self, *data: bytes) -> Accepted | Refused:
        outcome = self.step(Propose(self.now, 0, [(int(EntryKind.EMBEDDED), item) for item in data])).proposed
        assert outcome is not None
        return outcome

    def change(
        self, *changes: Change, transition: Transition = Transition.AUTO, unchecked: bool = False
    ) -> Accepted | Refused:
        """Propose a membership change."""
        outcome = self.step(ChangeConfiguration(self.now, list(changes), transition, unchecked)).proposed
        assert outcome is not None
        return outcome

    def transfer(self, target: str = "") -> TransferBegun | TransferEnded | Refused:
        outcome = self.step(TransferLeadership(self.now, target)).transfer
        assert outcome is not None
        return outcome

    def read(self, *request_ids: int, lease: bool = False) -> list[ReadReady | ReadRefused]:
        """Request reads and return the read results of this step, which may include earlier reads."""
        return self.step(Read(self.now, list(request_ids), lease)).reads

    def step_down(self) -> None:
        self.step(StepDown(self.now, "test"))

    def unreachable(self, peer: str) -> None:
        self.step(Unreachable(self.now, peer))

    def storage_failed(self) -> None:
        self.step(StorageFailed(self.now))

    def take(self, to: str = "") -> list[Message]:
        """Return the messages sent to ``to`` (default: anyone) since the last call, and clear all sent messages."""
        taken = [send.message for send in self.visible if to in ("", send.to)]
        self.visible.clear()
        return taken

    def answer(self, reading: ReadEntries, entries: Sequence[Entry]) -> Actions:
        """Complete the disk read ``reading`` with ``entries``."""
        return self.step(EntriesRead(self.now, reading.to, reading.term, reading.start, list(entries)))

    # -- acting as the other nodes -----------------------------------------------------------------

    def append(
        self, term: int, prev: tuple[int, int], entries: Sequence[Entry] = (), commit: int = 0, source: str = "n2"
    ) -> list[Message]:
        """AppendEntries from ``source`` after the entry ``prev``, (index, term)."""
        return self.receive(source, AppendEntries(term, prev[0], prev[1], commit, 7, list(entries)))

    def acknowledge(self, peer: str, match_index: int, *, sent_at: int | None = None, promise: int = 0) -> None:
        """Deliver a success response from ``peer``.

        ``promise`` is how long the peer will refuse votes to other candidates.
        """
        sent = self.now if sent_at is None else sent_at
        self.receive(peer, AppendEntriesResponse(self.raft.current_term, True, match_index, 0, 0, sent, promise))

    def refuse(self, peer: str, rejected: int, hint: tuple[int, int]) -> None:
        """Deliver a rejection of index ``rejected`` from ``peer``. ``hint`` is the (index, term) that may match."""
        self.receive(peer, AppendEntriesResponse(self.raft.current_term, False, rejected, hint[0], hint[1], self.now))

    def become_candidate(self) -> None:
        """Campaign and win the pre-vote. The node's own vote is not yet durable on return."""
        if self.raft.options.lease_reads:
            self.now += self.raft.options.election_timeout  # A node refuses to vote for this long after it starts.
        self.campaign()
        round_ = self.raft.pre_vote_round
        for peer in self.raft.peers:
            if self.raft.role is Role.PRE_CANDIDATE:
                self.receive(peer, PreVoteResponse(self.raft.current_term, True, round_, ""))
        assert self.raft.role is Role.CANDIDATE
        self.take()

    def become_leader(self) -> None:
        """Win an election and discard the sent messages. The no-op is then durable on this node only."""
        self.become_candidate()
        self.durable()
        for peer in self.raft.peers:
            if self.raft.role is Role.CANDIDATE:
                self.receive(peer, RequestVoteResponse(self.raft.current_term, True, ""))
        assert self.raft.role is Role.LEADER
        self.settle()
        self.take()
