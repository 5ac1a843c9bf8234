"""A seeded storage workload, with the expected state after each step. Does no I/O.

It models a node that leads some terms and follows in others. It appends, commits and truncates entries, votes, takes
and installs snapshots, compacts the log, and executes commands at a resource.
"""

import hashlib
from collections.abc import Callable
from itertools import accumulate
from random import Random
from typing import NamedTuple

import google_crc32c

from ...base.token import FencingToken
from ...outbox.resource import Attempt
from ...outbox.state.codec import Command, Outcome, OutcomeRow, encode
from ...raft.core.configuration import Configuration
from ...raft.core.contents import Contents, Volume, VolumeName, encode_catalog
from ...raft.core.entry import Entry, EntryKind, HardState, Snapshot

CLUSTER_ID, NODE_ID, VOTERS = "crash-states", "n1", ("n1", "n2", "n3")
RESOURCE, EFFECT = "ledger", "credit"
FIRST_TIME_NS = 1_700_000_000_000_000_000
CHUNK_BYTES = 700
"""The size of the chunks in which a snapshot is written or received."""


class State(NamedTuple):
    """The expected state of the stores after an acknowledged step. This model keeps compacted entries, and drops
    entries from the front only when the log is reset to a snapshot.
    """

    opened: int = 0
    hard_state: HardState = HardState(0, "")
    base_index: int = 0
    base_term: int = 0
    entries: tuple[Entry, ...] = ()
    """The entries after ``base_index``.

    Compaction does not move that index; only resetting the log to a snapshot does.
    """
    commit_index: int = 0
    compact_to: int = 0
    snapshot: Snapshot | None = None
    instances: tuple[tuple[str, str], ...] = ()
    token: FencingToken = FencingToken(0, 0)
    """The highest token that has claimed the resource."""
    executed: tuple[str, ...] = ()
    """The ids of the commands that took effect at the resource, in order."""

    @property
    def last_index(self) -> int:
        return self.base_index + len(self.entries)

    def term_at(self, index: int) -> int:
        return self.entries[index - self.base_index - 1].term if index > self.base_index else self.base_term


class Write(NamedTuple):
    """One write to the log: a ``Persist`` without its sequence number."""

    entries: tuple[Entry, ...] = ()
    hard_state: HardState | None = None
    truncate_from: int = 0
    commit_index: int = 0
    reset: Snapshot | None = None
    compact_to: int = 0


class Open(NamedTuple):
    """Open the data directory, the log and the snapshot store."""


class Close(NamedTuple):
    """Close the stores cleanly. The workload reports no acknowledgement for this step."""


class Seal(NamedTuple):
    """Call the log store's ``seal``, as a node does after an idle second. The workload reports no acknowledgement."""


class Writes(NamedTuple):
    """Writes that are queued together; each is acknowledged."""

    writes: tuple[Write, ...]


class Take(NamedTuple):
    """Take a local snapshot."""

    label: Snapshot


class Receive(NamedTuple):
    """Receive a snapshot in chunks."""

    label: Snapshot


class BreakOff(NamedTuple):
    """Receive only the first chunk of a snapshot. The workload reports no acknowledgement for this step."""

    label: Snapshot


class Remember(NamedTuple):
    """Record a new peer's instance id."""

    node_id: str
    instance_id: str


class Claim(NamedTuple):
    token: FencingToken


class Execute(NamedTuple):
    token: FencingToken
    attempts: tuple[Attempt, ...]


Step = Open | Close | Seal | Writes | Take | Receive | BreakOff | Remember | Claim | Execute


class Plan(NamedTuple):
    seed: int
    steps: tuple[Step, ...]
    states: tuple[State, ...]
    """``states[n]`` is the expected state after n acknowledgements."""
    reach: tuple[int, ...]
    """``reach[n]`` is the number of acknowledgements that there will be once the step that follows acknowledgement n
    has finished.
    """


def contents(label: Snapshot) -> bytes:
    """A snapshot's contents. The body is longer than two sectors. Most snapshots also have an archive volume, which
    they share with snapshots at nearby indexes.
    """
    name, number = b"%d:%d:" % (label.last_index, label.last_term), label.last_index // 8
    data = b"volume %d " % number * 60
    volumes = [Volume(VolumeName(number, len(data), google_crc32c.value(data)), data)] if number else []
    return b"".join(Contents(volumes, [name + hashlib.sha256(name).digest() * 40]))


def labelled(last_index: int, last_term: int) -> Snapshot:
    label = Snapshot(last_index, last_term, FIRST_TIME_NS + last_index, Configuration(VOTERS), 0)
    held = contents(label)
    parts = Contents.of([held])
    own = encode_catalog([volume.name for volume in parts.volumes]) + b"".join(parts.body)
    return label._replace(size_bytes=len(held), checksum=google_crc32c.value(own))


def make_plan(seed: int, steps: int) -> Plan:
    """A plan of at least ``steps`` steps."""
    return _Planner(seed).plan(steps)


class _Planner:
    def __init__(self, seed: int) -> None:
        self.chance = Random(seed)
        self.seed = seed
        self.steps: list[Step] = []
        self.states = [State()]
        self.reach: list[int] = []

    @property
    def now(self) -> State:
        return self.states[-1]

    def plan(self, steps: int) -> Plan:
        self.step(Open(), self.now._replace(opened=1))
        # Every action runs early, in random order, so that short plans cover them all.
        acts: list[Callable[[], None]] = [
            self.follow, self.lead, self.vote, self.overwrite, self.take, self.lead, self.receive, self.remember,
            self.reopen, self.batch, self.break_off, self.seal,
        ]  # fmt: skip
        self.follow()
        self.chance.shuffle(acts)
        while len(self.steps) < steps:
            act = acts.pop() if acts else self.chance.choices(*_LATER)[0].__get__(self)
            act()
        self.step(Close())
        self.reach.append(len(self.states) - 1)
        return Plan(self.seed, tuple(self.steps), tuple(self.states), tuple(self.reach))

    def step(self, step: Step, *after: State) -> None:
        self.steps.append(step)
        last = len(self.states) - 1 + len(after)
        self.reach += [last] * len(after)
        self.states += after

    def write(self, *writes: Write) -> None:
        _, *states = accumulate(writes, written, initial=self.now)
        self.step(Writes(writes), *states)

    # -- acts ---------------------------------------------------------------------------------------

    def made(self, count: int, term: int, *, after: State | None = None) -> tuple[Entry, ...]:
        last = (after or self.now).last_index
        return tuple(self.entry(index, term) for index in range(last + 1, last + 1 + count))

    def entry(self, index: int, term: int) -> Entry:
        """Make an entry with unique contents, so that the check notices if it is replaced by another."""
        payload = b"%d" % len(self.steps) + b"x" * self.chance.choice((10, 200, 700))
        command = Command(f"op-{index}-{term}", RESOURCE, EFFECT, "", payload)
        return Entry(index, term, EntryKind.OUTBOX, FIRST_TIME_NS + index, encode(command))

    def follow(self) -> None:
        """Append entries and commit some."""
        term = max(self.now.hard_state.term, 1)
        hard_state = HardState(term, "") if self.now.hard_state.term == 0 else None
        rows = self.made(self.chance.randint(1, 3), term)
        last = rows[-1].index
        self.write(Write(rows, hard_state, commit_index=self.chance.randint(self.now.commit_index, last)))

    def vote(self) -> None:
        self.write(Write(hard_state=HardState(self.now.hard_state.term + 1, self.chance.choice(VOTERS))))

    def overwrite(self) -> None:
        """A new leader replaces uncommitted entries with its own."""
        now, term = self.now, self.now.hard_state.term + 1
        first = self.chance.randint(now.commit_index + 1, now.last_index + 1)
        cut = written(now, Write(truncate_from=first))
        self.write(Write(self.made(self.chance.randint(0, 2), term, after=cut), HardState(term, ""), first))

    def batch(self) -> None:
        """Queue several writes at once, which the store may merge into one record."""
        writes: list[Write] = []
        state = self.now
        for _ in range(3):
            write = Write(self.made(1, max(state.hard_state.term, 1), after=state), commit_index=state.commit_index)
            writes.append(write)
            state = written(state, write)
        self.write(*writes)

    def lead(self) -> None:
        """Commit two commands, execute them, and log their outcomes."""
        now = self.now
        term = now.hard_state.term + 1
        token = FencingToken(1, term)
        self.write(Write(self.made(2, term), HardState(term, NODE_ID)))
        last = self.now.last_index
        self.write(Write(commit_index=last))
        if token > self.now.token:
            self.step(Claim(token), self.now._replace(token=token))
        attempts = tuple(self.attempt(self.now.entries[-count]) for count in (2, 1))
        names = tuple(attempt.operation_id for attempt in attempts)
        self.step(Execute(token, attempts), self.now._replace(executed=(*self.now.executed, *names)))
        outcome = Outcome(RESOURCE, token, [OutcomeRow(each.index, 1, 0, b"", "", 0) for each in attempts])
        row = Entry(last + 1, term, EntryKind.OUTBOX, FIRST_TIME_NS + last + 1, encode(outcome))
        self.write(Write((row,), commit_index=last))

    def attempt(self, entry: Entry) -> Attempt:
        name = f"op-{entry.index}-{entry.term}"
        digest = hashlib.blake2b(entry.data, digest_size=16).digest()
        return Attempt(name, entry.index, entry.term, EFFECT, "", b"{}", digest, 1)

    def take(self) -> None:
        """Snapshot the committed state, and compact the log up to the snapshot's index or slightly before it."""
        now = self.now
        if now.commit_index > (now.snapshot.last_index if now.snapshot else 0):
            label = labelled(now.commit_index, now.term_at(now.commit_index))
            self.step(Take(label), now._replace(snapshot=label))
            given_up = max(now.compact_to, label.last_index - self.chance.randint(0, 2))
            self.write(Write(compact_to=given_up))
        else:
            self.follow()

    def receive(self) -> None:
        """Install a snapshot beyond the commit index, and reset the log to it."""
        label = self.ahead()
        self.step(Receive(label), self.now._replace(snapshot=label))
        self.write(Write(reset=label, commit_index=label.last_index))

    def break_off(self) -> None:
        self.step(BreakOff(self.ahead()))

    def ahead(self) -> Snapshot:
        now = self.now
        taken = now.snapshot.last_index if now.snapshot else 0
        return labelled(max(now.last_index, taken) + self.chance.randint(1, 4), max(now.hard_state.term, 1))

    def remember(self) -> None:
        name = f"n{len(self.now.instances) + 2}"
        met = (*self.now.instances, (name, hashlib.sha256(name.encode()).hexdigest()[:32]))
        self.step(Remember(*met[-1]), self.now._replace(instances=met))

    def seal(self) -> None:
        self.step(Seal())

    def reopen(self) -> None:
        self.step(Close())
        self.step(Open(), self.now._replace(opened=self.now.opened + 1))


_LATER = (
    (_Planner.follow, _Planner.overwrite, _Planner.vote, _Planner.batch, _Planner.lead, _Planner.take, _Planner.receive,
     _Planner.break_off, _Planner.seal, _Planner.reopen),
    (8, 2, 1, 2, 1, 3, 1, 1, 1, 1),
)  # fmt: skip


def written(state: State, write: Write) -> State:
    """The state after a write, whose parts apply in this order: truncation, reset, hard state, entries."""
    base_index, base_term, entries = state.base_index, state.base_term, state.entries
    commit_index, compact_to = state.commit_index, max(state.compact_to, write.compact_to)
    if write.truncate_from:
        entries = entries[: write.truncate_from - 1 - base_index]
    if write.reset is not None:
        base_index, base_term, entries = write.reset.last_index, write.reset.last_term, ()
        commit_index, compact_to = max(commit_index, base_index), max(compact_to, base_index)
    return state._replace(
        base_index=base_index,
        base_term=base_term,
        entries=(*entries, *write.entries),
        hard_state=write.hard_state or state.hard_state,
        commit_index=max(commit_index, write.commit_index),
        compact_to=compact_to,
    )
