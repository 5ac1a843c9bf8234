"""The limits on a resource's unfinished commands, which its settings and the node share."""

from __future__ import annotations

from typing import NamedTuple


class Limits(NamedTuple):
    """The most unfinished commands that a resource may have. Scheduled commands have as much again to themselves."""

    commands: int = 200_000
    payload_bytes: int = 1 << 30
