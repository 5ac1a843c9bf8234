"""Tools for testing your own code against fencepost. See docs/testing.md.

:func:`effect_contract` checks a handler's declared guarantee under faults; pytest has a fixture and a marker of that
name too. :class:`Cluster` runs several nodes in the test's process.
"""

from __future__ import annotations

from .jepsen.contracts.report import CellReport, ContractViolated, Report, Verdict
from .jepsen.contracts.run import effect_contract
from .jepsen.contracts.world import ClaimedEffect, NotShown, World
from .jepsen.embedded.cluster import Cluster

__all__ = [
    "CellReport",
    "ClaimedEffect",
    "Cluster",
    "ContractViolated",
    "NotShown",
    "Report",
    "Verdict",
    "World",
    "effect_contract",
]
