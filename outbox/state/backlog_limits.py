"""The limits on a resource's unfinished commands. Both the settings code and the node use this definition."""

from typing import NamedTuple

LIMITS_IN_ALL = 2
"""All unfinished commands of a resource together may reach this many times its limits."""


class Limits(NamedTuple):
    """The most unfinished commands, and payload bytes, that a resource may have.

    Scheduled commands are counted separately, against limits of the same size. So are the commands behind them.
    """

    commands: int = 200_000
    payload_bytes: int = 1 << 30
