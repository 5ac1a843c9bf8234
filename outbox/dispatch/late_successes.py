"""Keeps the successes of effects that finished after their leader was deposed.

A deposed leader cannot append an outcome, and at a naked resource it may be the only process that knows of the success.
It therefore records these successes when it leads again.
"""

from __future__ import annotations

from functools import partial

from ...base.logs import get_logger
from ...base.token import FencingToken
from ..state.codec import Outcome, OutcomeRow
from .calls.batch import in_parts
from .proposing import NodeLoop, propose

_LOG = get_logger("fencepost.effects")

LATE_ROWS_MAX = 10_000
"""The most successes that one process keeps. More effects than this rarely run at once."""


class LateSuccesses:
    """Successes that a deposed leader could not put into the log, kept until this node leads again."""

    def __init__(self) -> None:
        self._kept: list[Outcome] = []

    def __len__(self) -> int:
        return sum(len(late.rows) for late in self._kept)

    def keep(self, resource: str, token: FencingToken, rows: list[OutcomeRow]) -> None:
        """Keep ``rows``, which must be successes. The state machine would ignore a deposed leader's failures."""
        if len(self) + len(rows) > LATE_ROWS_MAX:
            _LOG.warning("late_successes_not_kept", resource=resource, token=str(token), commands=len(rows))
            return
        self._kept += [Outcome(resource, token, part) for part in in_parts(rows)]

    def propose(self, proposer: NodeLoop) -> None:
        """Propose all the kept successes. Recording a success twice is harmless."""
        kept, self._kept = self._kept, []
        for late in kept:
            propose(proposer, late, applied=partial(_log_recorded, late), failed=partial(self.keep, *late))


def _log_recorded(late: Outcome) -> None:
    _LOG.info("late_successes_recorded", resource=late.resource, token=str(late.token), commands=len(late.rows))
