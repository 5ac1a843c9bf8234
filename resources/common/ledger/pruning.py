"""Chooses the ledger rows to delete, a few at a time, once the cluster has forgotten their commands.

Rows are scanned in order of acceptance, which is nearly log order, so the expired ones come first.
"""

from collections.abc import Sequence
from typing import NamedTuple


class Row(NamedTuple):
    accepted: int
    ours: bool
    """Whether the row belongs to this resource and incarnation. Rows of earlier incarnations are kept, because a
    restored cluster may repeat their commands and reuses their indexes.
    """
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused


class PruneResult(NamedTuple):
    expired: list[int]
    """The sequence numbers to delete."""
    begin: int
    """The next pass starts after this sequence number."""
    more: bool
    """Whether another pass may find more rows to delete."""


def choose_pruned(rows: Sequence[Row], *, below: int, newest: int, begin: int, limit: int) -> PruneResult:
    """Choose which of ``rows`` to delete. They are the first ``limit`` rows after the sequence number ``begin``.

    The cluster has forgotten the commands whose log index is less than ``below``. The row with the sequence number
    ``newest`` is never deleted, because numbering continues from it.
    """
    expired = [row.accepted for row in rows if row.ours and row.index < below and row.accepted < newest]
    going = set(expired)
    stays = next((row.accepted for row in rows if row.ours and row.accepted not in going), 0)
    end = stays - 1 if stays else rows[-1].accepted if rows else begin
    return PruneResult(expired, end, len(rows) == limit and (end > begin or bool(expired)))
