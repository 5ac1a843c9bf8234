"""Tools for testing your own code against fencepost. See docs/testing.md.

:class:`OutboxRunner` runs an application's commands in its tests, and moves its clock.
:func:`effect_contract` checks a handler's declared guarantee under faults; pytest has a fixture and a marker of that
name too. :class:`Cluster` runs several nodes in the test's process, on real ports or under :func:`simulate`.
:func:`check_state_machine` tests a state machine's determinism and snapshots. :func:`effect_context` and
:func:`enqueued` are for unit tests of handlers, and of code that enqueues commands.
"""

from __future__ import annotations

from ..sources.enqueue import enqueued, enqueued_async
from .contracts.report import CellReport, ContractViolated, Report, Verdict
from .contracts.run import effect_contract
from .contracts.world import ClaimedEffect, NotShown, World
from .embedded.checking.script import StateMachineFaulty
from .embedded.cluster import Cluster
from .embedded.contexts import effect_context
from .embedded.draining import Stuck
from .embedded.machine_check import check_state_machine
from .embedded.outbox_runner import OutboxRunner
from .embedded.simulator import simulate

__all__ = [
    "CellReport",
    "ClaimedEffect",
    "Cluster",
    "ContractViolated",
    "NotShown",
    "OutboxRunner",
    "Report",
    "StateMachineFaulty",
    "Stuck",
    "Verdict",
    "World",
    "check_state_machine",
    "effect_context",
    "effect_contract",
    "enqueued",
    "enqueued_async",
    "simulate",
]
