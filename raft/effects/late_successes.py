"""Successes that came too late for the tenure they belong to.

Success is a fact, whoever leads by then: an effect that was under way when its leader lost office may
have been done all the same. This process knows it and may be the only one that does, since a naked
resource cannot be asked. So it is kept, and put on record when this node leads again.
"""

from __future__ import annotations

from functools import partial

from ..core.token import FencingToken
from ..logs import get_logger
from ..outbox.codec import Outcome, OutcomeRow
from .batch import in_parts
from .proposing import Proposer, propose

_LOG = get_logger("fencepost.effects")

LATE_ROWS_MAX = 10_000
"""Kept by one process; more than this many effects are hardly ever under way at once."""


class LateSuccesses:
    """Kept from one tenure to the next."""

    def __init__(self) -> None:
        self._kept: list[Outcome] = []

    def __len__(self) -> int:
        return sum(len(late.rows) for late in self._kept)

    def keep(self, resource: str, token: FencingToken, rows: list[OutcomeRow]) -> None:
        """``rows`` are successes and nothing else: failure is an opinion, and dies with the office."""
        if len(self) + len(rows) > LATE_ROWS_MAX:
            _LOG.warning("late successes not kept", resource=resource, token=str(token), commands=len(rows))
            return
        self._kept += [Outcome(resource, token, part) for part in in_parts(rows)]

    def propose(self, proposer: Proposer) -> None:
        """Put all of them on record. What is recorded already, or again, changes nothing."""
        kept, self._kept = self._kept, []
        for late in kept:
            _LOG.info("late successes recorded", resource=late.resource, token=str(late.token), commands=len(late.rows))
            propose(proposer, late, failed=partial(self.keep, *late))
