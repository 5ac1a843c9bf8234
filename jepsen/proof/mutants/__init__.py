"""One-line bugs for every part of the product and for its checkers. ``make prove`` must catch every one."""

from . import (
    answers,
    checkers,
    effects,
    enqueuing,
    features,
    follow_ups,
    invariants,
    machines,
    outbox,
    protocol,
    resource,
    scopes,
    sources,
    storage,
    transport,
)
from .mutant import Mutant

MUTANTS: dict[str, Mutant] = {
    mutant.name: mutant
    for part in (
        protocol,
        storage,
        transport,
        machines,
        outbox,
        follow_ups,
        effects,
        enqueuing,
        answers,
        features,
        sources,
        resource,
        scopes,
        checkers,
        invariants,
    )
    for mutant in part.MUTANTS
}
"""All mutants, by name."""

__all__ = ["MUTANTS", "Mutant"]
