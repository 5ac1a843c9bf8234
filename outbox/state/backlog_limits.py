"""The limits on a resource's unfinished commands. Both the settings code and the node use this definition."""

from __future__ import annotations

from typing import NamedTuple


class Limits(NamedTuple):
    """The most unfinished commands, and payload bytes, that a resource may have.

    Commands scheduled for a later time are counted separately, against limits of the same size.
    """

    commands: int = 200_000
    payload_bytes: int = 1 << 30
