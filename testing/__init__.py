"""Tools for testing your own code against fencepost. See docs/testing.md.

:class:`OutboxRunner` runs an application's commands in its tests, and moves its clock.
:func:`effect_contract` checks a handler's declared guarantee under faults; pytest has a fixture and a marker of that
name too. :class:`Cluster` runs several nodes in the test's process, on real ports or under :func:`simulate`.
:func:`check_state_machine` tests a state machine's determinism and snapshots. :func:`effect_context` and
:func:`enqueued` are for unit tests of handlers, and of code that enqueues commands.
"""

# The names are loaded when first used, because pytest imports this package for its plugin in every run.
lazy from ..sources.enqueue import enqueued, enqueued_async
lazy from .contracts.report import CellReport, ContractViolated, Report, Verdict
lazy from .contracts.run import effect_contract
lazy from .contracts.world import ClaimedEffect, NotShown, World
lazy from .embedded.checking.script import StateMachineFaulty
lazy from .embedded.cluster import Cluster
lazy from .embedded.contexts import effect_context
lazy from .embedded.draining import Stuck
lazy from .embedded.machine_check import check_state_machine
lazy from .embedded.outbox_runner import OutboxRunner
lazy from .embedded.simulator import simulate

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
