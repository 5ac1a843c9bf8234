"""The mutants that a named test must catch. ``make endure`` runs them, through tests/jepsen/proof/hunting.py.

The simulator does not import this package, because it needs optional drivers such as asyncpg.
"""

from __future__ import annotations

from . import (
    applying,
    checkers,
    core,
    core_changes,
    effects,
    guards,
    ledgers,
    node,
    outbox,
    properties,
    proxy,
    storage,
    transcripts,
)

GROUPS = {
    part.__name__.rpartition(".")[2]: part.MUTANTS
    for part in (
        core,
        core_changes,
        transcripts,
        node,
        applying,
        outbox,
        effects,
        storage,
        checkers,
        properties,
        ledgers,
        guards,
        proxy,
    )
}
"""The mutants by the name of their module."""
