"""Appends the leader's verdicts, one proposal at a time."""

from collections.abc import Sequence
from typing import Any

from ...raft.core.entry import EntryKind
from ...raft.core.events import Role
from ...raft.node.apply.cluster import encode_change
from ...raft.node.apply.verdicts import Verdict
from ...raft.node.loop import RaftLoop
from ...raft.node.waiters.proposals import Unawaited
from .lookahead import Lookahead


class Recorder(Unawaited):
    """It does not wait for its entries to be applied, because the leader may itself be stalled."""

    def __init__(self, loop: RaftLoop, lookahead: Lookahead) -> None:
        self._loop, self._lookahead = loop, lookahead
        self._is_proposing = False
        self._last = (0, 0)

    @property
    def is_ready(self) -> bool:
        """Whether this node leads, and its lookahead has all that was decided before."""
        raft, (index, term) = self._loop.raft, self._last
        needed = max(raft.term_start_index, index if term == raft.current_term else 0)
        return raft.role is Role.LEADER and not self._is_proposing and self._lookahead.read_index >= needed

    def append(self, *verdicts: Verdict, urgent: bool = True) -> None:
        self._is_proposing = True
        propose = self._loop.propose_internal if urgent else self._loop.propose_deferred
        propose(EntryKind.CLUSTER, [encode_change(each) for each in verdicts], self, verdicts)

    def accepted(self, keys: Sequence[Any], first_index: int, term: int) -> None:
        self._is_proposing, self._last = False, (first_index + len(keys) - 1, term)

    def refused(self, keys: Sequence[Any], code: str = "", leader: str = "") -> None:
        self._is_proposing = False
