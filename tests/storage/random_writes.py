"""Generates random writes to a log from a seed, and tracks the expected state of the log after each write."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

from fencepost.raft.core.entry import Entry, HardState, Snapshot
from fencepost.storage.log.recovery import Recovered

from .world import Log, entries, label

NO_TERM = HardState(0, "")


@dataclass(frozen=True, slots=True)
class ExpectedLog:
    """The expected state of a log after some writes. Compacted entries stay in this model; only a reset drops them."""

    hard_state: HardState = NO_TERM
    base_index: int = 0
    base_term: int = 0
    entries: tuple[Entry, ...] = ()
    """All entries after ``base_index``, which is the index of the latest reset."""
    commit_index: int = 0
    compact_to: int = 0

    @property
    def last_index(self) -> int:
        return self.base_index + len(self.entries)

    def term_at(self, index: int) -> int:
        return self.entries[index - self.base_index - 1].term if index > self.base_index else self.base_term

    def differs(self, found: Recovered) -> str:
        """Describe how the recovered log differs from this state, or return "" if they match.

        The recovered log may still hold entries that were compacted.
        """
        previous = found.previous_index
        if found.hard_state != self.hard_state:
            return f"hard state {found.hard_state}, not {self.hard_state}"
        if found.commit_index != self.commit_index:
            return f"commit index {found.commit_index}, not {self.commit_index}"
        if not self.base_index <= previous <= max(self.base_index, self.compact_to):
            return f"it starts after {previous}; reset to {self.base_index}, compacted up to {self.compact_to}"
        if found.previous_term != self.term_at(previous):
            return f"term {found.previous_term} at {previous}, not {self.term_at(previous)}"
        if tuple(found.entries) != self.entries[previous - self.base_index :]:
            return f"entries up to {previous + len(found.entries)}, not {self.last_index}, or other ones"
        return ""


@dataclass
class RandomWrites:
    """A random sequence of valid writes to a log, with the expected state after each write."""

    chance: Random
    expected: list[ExpectedLog] = field(default_factory=lambda: [ExpectedLog()])
    """Item n is the expected state after n writes. The count continues when the log is reopened."""

    def write(self, log: Log) -> int:
        """Queue one random write, and return its sequence number in ``log``."""
        chance, now = self.chance, self.expected[-1]
        kind = chance.choices(("entries", "conflict", "hard state", "compaction", "reset"), weights=(10, 2, 2, 4, 1))[0]
        hard_state = None
        truncate_from = compact_to = 0
        reset: Snapshot | None = None
        term = max(now.hard_state.term, 1)
        if kind in ("conflict", "hard state") or now.hard_state.term == 0:
            term = now.hard_state.term + 1
            hard_state = HardState(term, chance.choice(("", "n1", "n2")))
        if kind == "conflict":
            truncate_from = chance.randint(now.commit_index + 1, now.last_index + 1)
            now = self._truncated(now, truncate_from)
        if kind == "reset":
            reset = self._reset(now, term)
            now = ExpectedLog(now.hard_state, reset.last_index, reset.last_term, (), reset.last_index, reset.last_index)
        count = chance.randint(1, 3) if kind == "entries" else chance.choice((0, 0, 1))
        made = entries(now.last_index + 1, now.last_index + count, term, size=chance.choice((20, 200, 700)))
        last = now.last_index + count
        commit_index = chance.randint(now.commit_index, last) if chance.random() < 0.6 else 0
        committed = max(now.commit_index, commit_index)
        if kind == "compaction":
            compact_to = chance.randint(max(0, committed - 3), committed)
        self.expected.append(
            ExpectedLog(
                hard_state or now.hard_state,
                now.base_index,
                now.base_term,
                (*now.entries, *made),
                committed,
                max(now.compact_to, compact_to),
            )
        )
        return log.write(
            made,
            hard_state=hard_state,
            truncate_from=truncate_from,
            commit_index=commit_index,
            reset=reset,
            compact_to=compact_to,
        )

    @staticmethod
    def _truncated(now: ExpectedLog, truncate_from: int) -> ExpectedLog:
        kept = now.entries[: truncate_from - 1 - now.base_index]
        return ExpectedLog(now.hard_state, now.base_index, now.base_term, kept, now.commit_index, now.compact_to)

    def _reset(self, now: ExpectedLog, term: int) -> Snapshot:
        """Choose a snapshot to reset the log to. It ends after the commit index, and may end after the last entry."""
        return label(now.commit_index + self.chance.randint(1, 6), term)
