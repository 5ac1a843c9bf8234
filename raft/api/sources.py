"""Rows that are still in a source."""

from __future__ import annotations

from msgspec import Struct

from ..principal import READ
from .method import Request, method


class WaitingRow(Struct):
    """A row of an outbox table that is not in the log yet, and why."""

    source: str
    id: int
    resource: str
    lane: str
    explanation: str
    remedy: str


class WaitingRows(Struct):
    """`errors` has the sources that could not be searched."""

    rows: list[WaitingRow]
    errors: dict[str, str]


@method("source.find", READ)
class FindRows(Request[WaitingRows]):
    """Find the first row with this operation id in each source. It scans their tables."""

    id: str
