"""Generates random writes to a log from a seed, and tracks the expected state of the log after each write."""

from dataclasses import dataclass, field
from random import Random

from fencepost.jepsen.crashes.plan import State
from fencepost.raft.core.entry import HardState, Snapshot

from .world import Log, entries, label


@dataclass
class RandomWrites:
    """A random sequence of valid writes to a log, with the expected state after each write."""

    chance: Random
    expected: list[State] = field(default_factory=lambda: [State()])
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
            now = now._replace(entries=now.entries[: truncate_from - 1 - now.base_index])
        if kind == "reset":
            reset = self._reset(now, term)
            base = reset.last_index
            now = now._replace(
                base_index=base, base_term=reset.last_term, entries=(), commit_index=base, compact_to=base
            )
        count = chance.randint(1, 3) if kind == "entries" else chance.choice((0, 0, 1))
        made = entries(now.last_index + 1, now.last_index + count, term, size=chance.choice((20, 200, 700)))
        last = now.last_index + count
        commit_index = chance.randint(now.commit_index, last) if chance.random() < 0.6 else 0
        committed = max(now.commit_index, commit_index)
        if kind == "compaction":
            compact_to = chance.randint(max(0, committed - 3), committed)
        self.expected.append(
            now._replace(
                hard_state=hard_state or now.hard_state,
                entries=(*now.entries, *made),
                commit_index=committed,
                compact_to=max(now.compact_to, compact_to),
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

    def _reset(self, now: State, term: int) -> Snapshot:
        """Choose a snapshot to reset the log to. It ends after the commit index, and may end after the last entry."""
        return label(now.commit_index + self.chance.randint(1, 6), term)
