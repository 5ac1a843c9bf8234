"""Tools for testing your own code against fencepost. See docs/testing.md.

:class:`OutboxRunner` runs an application's commands in its tests, and moves its clock.
:func:`effect_contract` checks a handler's declared guarantee under faults; pytest has a fixture and a marker of that
name too. :class:`Cluster` runs several nodes in the test's process, on real ports or under :func:`simulate`.
:func:`check_state_machine` tests a state machine's determinism and snapshots. :func:`effect_context` and
:func:`enqueued` are for unit tests of handlers, and of code that enqueues commands.
"""

from __future__ import annotations

from importlib import import_module

# The names are loaded when first used, because pytest imports this package for its plugin in every run.
_NAMES_BY_MODULE = {
    "..sources.enqueue": ["enqueued", "enqueued_async"],
    ".contracts.report": ["CellReport", "ContractViolated", "Report", "Verdict"],
    ".contracts.run": ["effect_contract"],
    ".contracts.world": ["ClaimedEffect", "NotShown", "World"],
    ".embedded.checking.script": ["StateMachineFaulty"],
    ".embedded.cluster": ["Cluster"],
    ".embedded.contexts": ["effect_context"],
    ".embedded.draining": ["Stuck"],
    ".embedded.machine_check": ["check_state_machine"],
    ".embedded.outbox_runner": ["OutboxRunner"],
    ".embedded.simulator": ["simulate"],
}
_MODULE_OF = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names}

__all__ = sorted(_MODULE_OF)


def __getattr__(name: str) -> object:
    if name not in _MODULE_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_MODULE_OF[name], __name__), name)
    return value


def __dir__() -> list[str]:
    return list(__all__)
