"""Difficult initial states that random faults rarely reach, and from which a cluster must recover.

Each state is the result of a legal history. The real stores write it to the disks before the run begins.
"""

from . import commands, logs, members, snapshots
from .past import INITIAL_STATES, InitialState

__all__ = ["INITIAL_STATES", "InitialState", "commands", "logs", "members", "snapshots"]
