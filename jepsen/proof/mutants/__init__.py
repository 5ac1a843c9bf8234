"""One-line bugs for every part of the product and for its checkers. ``make prove`` must catch every one."""

from importlib import import_module

from .mutant import Mutant

_MODULES = (
    "protocol",
    "storage",
    "transport",
    "machines",
    "outbox",
    "follow_ups",
    "effects",
    "enqueuing",
    "answers",
    "features",
    "sources",
    "resource",
    "scopes",
    "checkers",
    "invariants",
)

MUTANTS: dict[str, Mutant] = {
    mutant.name: mutant for module in _MODULES for mutant in import_module(f".{module}", __name__).MUTANTS
}
"""All mutants, by name."""

__all__ = ["MUTANTS", "Mutant"]
