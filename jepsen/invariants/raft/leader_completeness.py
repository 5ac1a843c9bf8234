"""Leader completeness: what was committed in a term is in the log of every later leader (thesis figure 3.2)."""

from collections.abc import Sequence

from ....raft.core.entry import Entry
from ....raft.core.invariants import Summary
from ..observed import Leadership, ObservedNode
from ..property import Property


class LeaderCompleteness(Property):
    name = "leader completeness"

    def elected(self, node: ObservedNode, leadership: Leadership) -> None:
        """A new leader has every entry committed in earlier terms."""
        ledger, image = self.ledger, node.asked
        # Delayed votes can elect a leader for a past term. That leader need not have entries committed in later terms.
        owed = len(ledger.committed)
        while owed and ledger.committed_in[owed - 1] >= leadership.term:
            owed -= 1
        first, last = max(image.previous_index, ledger.base) + 1, ledger.base + owed
        if last < first:
            if owed and last < image.previous_index and image.snapshot is None:
                raise self.broken(f"{node} leads term {leadership.term} without the entries up to {last}")
            return
        wanted, held = ledger.slice(first, last), image.slice(first, last)
        if wanted == held:
            return
        by_index = {entry.index: entry for entry in held}
        missing = next(entry for entry in wanted if by_index.get(entry.index) != entry)
        raise self.broken(
            f"{node} leads term {leadership.term} without {missing}, committed in term "
            f"{ledger.committed_in[missing.index - ledger.base - 1]}; it has {by_index.get(missing.index)} there"
        )

    def first_committed(self, node: ObservedNode, entries: Sequence[Entry], before: Summary) -> None:
        """Check that leaders already elected in later terms have the last of these entries. By log matching, they then
        have the earlier entries too.
        """
        last, term = entries[-1], node.raft.current_term
        for later in self.ledger.leaderships.values():
            if later.term > term and later.term_at(last.index) not in (last.term, -1):
                raise self.broken(
                    f"{node} commits {last} in term {term}, and {later.name} leads term {later.term} with an entry of "
                    f"term {later.term_at(last.index)} there"
                )
