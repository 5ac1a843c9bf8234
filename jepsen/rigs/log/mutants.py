"""Bugs in ``Log``, which the simulation must catch."""

from collections.abc import Iterable

from ....client.log import sending
from ....embedded.log import queries, tables
from ....embedded.log.log import Log
from ...proof.mutants.mutant import Mutant, mutants_of
from .rules import History
from .simulated import run

_mutant = mutants_of("log")

MUTANTS = (
    _mutant("ids are not looked up", tables._append, "known.get(each.id)", "None"),
    _mutant("a condition is not checked", tables._append, "each.expected != last", "False"),
    _mutant("a truncation goes one too far", tables._truncate, "before - first", "before - first + 1"),
    _mutant("a consumer resumes one too late", queries.empty_page_of, "saved[0] + 1", "saved[0] + 2"),
    _mutant(
        "a follower skips a record after an error",
        sending.Sender.ask,
        "await asyncio.sleep(PAUSE_S)",
        "await asyncio.sleep(PAUSE_S)\n        if getattr(request, 'wait_s', 0): request.start += 1",
    ),
    _mutant("an unknown outcome is reported as a refusal", sending._Waiting.fail, "self.unknown is not None", "False"),
    _mutant("calls that share an append get one offset", sending._Waiting.succeed, "end == total", "True"),
    _mutant("a restart repeats generated ids", Log._entropy, "self._started.entropy(size)", "str(self).encode()"),
)


def catch(mutant: Mutant, seeds: Iterable[int]) -> str:
    """The first seed that fails with the fault, and why. Empty if there is none."""
    for seed in seeds:
        with mutant.plant():
            violations = run(seed, History()).violations
        if violations:
            return f"seed {seed}: {violations[0].splitlines()[0]:.150}"
    return ""
