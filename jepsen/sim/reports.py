"""What each follow-up reports, in all logs that a run has had."""

from ...outbox.state.state import FollowUp


class Reports:
    """Remembers the follow-ups of all incarnations.

    If a restore gives a follow-up a new id, it may inherit the ending of its predecessor.
    """

    def __init__(self) -> None:
        self._by_id: dict[str, tuple[int, FollowUp]] = {}
        self._made: dict[str, frozenset[tuple[int, int]]] = {}
        """For each follow-up id, the term and time of every ending that has created a follow-up with that id."""

    def add(self, follow_up: FollowUp, incarnation: int) -> None:
        self._made[follow_up.id] = self._made.get(follow_up.id, frozenset()) | {(follow_up.term, follow_up.time_ns)}
        self._by_id.setdefault(follow_up.id, (incarnation, follow_up))

    def repeats(self, operation_id: str) -> int:
        """How often a log that had lost this follow-up has created it again, under the same id."""
        return max(len(self._made.get(operation_id, ())) - 1, 0)

    def predecessors(self, operation_id: str) -> list[str]:
        """The follow-ups of earlier incarnations that report the same state and result of the same command."""
        if operation_id not in self._by_id:
            return []
        incarnation, subject = self._by_id[operation_id][0], self._subject(operation_id)
        return [name for name, (own, _) in self._by_id.items() if own < incarnation and self._subject(name) == subject]

    def _subject(self, operation_id: str) -> object:
        if operation_id not in self._by_id:
            return operation_id
        _, it = self._by_id[operation_id]
        return self._subject(it.command_id), it.resource, it.effect, it.state, it.result
