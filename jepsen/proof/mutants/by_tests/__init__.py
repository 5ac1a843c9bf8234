"""The mutants that a named test must catch. ``make endure`` runs them, through tests/jepsen/proof/hunting.py.

The simulator does not import this package, because it needs optional drivers such as asyncpg.
"""

from __future__ import annotations

from . import checkers, core, core_changes, guards, ledgers, node, properties

GROUPS = {
    part.__name__.rpartition(".")[2]: part.MUTANTS
    for part in (core, core_changes, node, checkers, properties, ledgers, guards)
}
"""The mutants by the name of their module."""
