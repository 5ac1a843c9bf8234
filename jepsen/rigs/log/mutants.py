"""Bugs in ``Log``, which the simulation must catch."""

from collections.abc import Iterable

from ....client.log import reading, sending
from ....embedded.log import ids, queries, state, streams, tables
from ....embedded.log.log import Log
from ...proof.mutants.mutant import Mutant, mutants_of
from .rules import History
from .simulated import run

_mutant = mutants_of("log")

MUTANTS = (
    _mutant("ids are not looked up", ids.AppendIds.known, "self.get(each.id)", "None"),
    _mutant("a condition is not checked", state.State._conflict, "append.expected == last", "True"),
    _mutant("an expected version is ignored", state.State._conflict, "!= expected", "< 0"),
    _mutant("a restart loses tips", streams.Tips.__init__, "self._stored_to + 1", "frozen_to + 1"),
    _mutant("a restored cursor is not noticed", tables.is_restored, "< incarnation", "< 0"),
    _mutant("a key is only the offset", reading.decoded, "each.time_ns ^ each.salt", "0"),
    _mutant("a truncation goes one too far", tables.truncate, "before - first", "before - first + 1"),
    _mutant("a consumer resumes one too late", queries.find, "else after + 1", "else after + 2"),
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
