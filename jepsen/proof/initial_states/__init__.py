"""Difficult initial states that random faults rarely reach, and from which a cluster must recover.

Each state is the result of a legal history. The real stores write it to the disks before the run begins.
"""

from __future__ import annotations

from . import commands, logs, members, snapshots
from .past import HARD_STATES, HardState

__all__ = ["HARD_STATES", "HardState", "commands", "logs", "members", "snapshots"]
