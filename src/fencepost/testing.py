"""Tools for testing your own code against fencepost. See docs/testing.md.

:class:`OutboxRunner` runs an application's commands in its tests, and moves its clock.
:func:`effect_contract` checks a handler's declared guarantee under faults; pytest has a fixture and a marker of that
name too. :class:`Cluster` runs several nodes in the test's process, on real ports or under :func:`simulate`.
:func:`check_state_machine` tests a state machine's determinism and snapshots. :func:`effect_context` and
:func:`enqueued` are for unit tests of handlers, and of code that enqueues commands.
"""

from __future__ import annotations

from .jepsen.contracts.report import CellReport, ContractViolated, Report, Verdict
from .jepsen.contracts.run import effect_contract
from .jepsen.contracts.world import ClaimedEffect, NotShown, World
from .jepsen.embedded.checking.script import StateMachineFaulty
from .jepsen.embedded.cluster import Cluster
from .jepsen.embedded.contexts import effect_context
from .jepsen.embedded.draining import Stuck
from .jepsen.embedded.machine_check import check_state_machine
from .jepsen.embedded.outbox_runner import OutboxRunner
from .jepsen.embedded.simulator import simulate
from .runtime.sources.enqueue import enqueued, enqueued_async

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
