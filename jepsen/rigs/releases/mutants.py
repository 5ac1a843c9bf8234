"""Bugs in the verdicts about a machine. Each is listed with a seed that catches it, which is tried first."""

from __future__ import annotations

from collections.abc import Iterable

from ....runtime.embedding.hosts.staging import Staging
from ....runtime.embedding.verdicts.checker import Checker
from ....runtime.embedding.verdicts.decide import decide
from ....runtime.embedding.verdicts.gate import ProgramGate
from ....runtime.embedding.verdicts.scans import Scans
from ...proof.mutants.mutant import Mutant, mutants_of
from .rules import History
from .run import problem_in

_mutant = mutants_of("verdicts")

MUTANTS: dict[Mutant, int] = {
    _mutant(
        "a result is shown before the cluster has settled it",
        Checker.cleared_index,
        "if self._unsettled else",
        "if False else",
        None,
        ((Checker.is_applied_alone, "return bool(", "return False and bool("),),
    ): 8,
    _mutant(
        "one failing node abandons a command", decide, "failed and is_majority(tally.configuration, failed)", "failed"
    ): 42,
    _mutant(
        "a field is admitted before every member has it", ProgramGate.admits, "if self._lacking[2] and", "if False and"
    ): 68,
    _mutant("rows that no command touches are not compared", Scans._begin_if_due, "if is_due or", "if False and"): 22,
    _mutant("half of an abandoned command stays in memory", Staging._take, "not failure.is_clean", "False"): 9,
}


def catch(mutant: Mutant, seeds: Iterable[int]) -> str:
    """The first seed that fails only with the fault, and why. Empty if there is none."""
    for seed in (MUTANTS[mutant], *seeds):
        with mutant.plant():
            problem = problem_in(seed, History())
        if problem and not problem_in(seed, History()):
            return f"seed {seed}: {problem.splitlines()[0]:.150}"
    return ""
