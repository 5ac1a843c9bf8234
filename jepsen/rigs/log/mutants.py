"""Bugs in ``Log``, which the simulation must catch."""

from collections.abc import Iterable

from ....client.log import reading, sending
from ....embedded.log import delivery_rows, ids, open_commands, queries, state, streams, tables
from ....embedded.log.delivering import Deliverer
from ....embedded.log.log import Log
from ....outbox.state import delivery_ids
from ...proof.mutants.mutant import Mutant, mutants_of
from ..store.runner import Outcome
from . import rules, simulated
from .deliveries import rules as delivery_rules
from .deliveries import simulated as with_deliveries

_mutant = mutants_of("log")
_in_deliveries = mutants_of("deliveries")

MUTANTS = (
    _mutant("ids are not looked up", ids.AppendIds.known, "self.get(each.id)", "None"),
    _mutant("a condition is not checked", state.State._conflict, "append.expected == last", "True"),
    _mutant("an expected version is ignored", state.State._conflict, "!= expected", "< 0"),
    _mutant("a restart loses tips", streams.Tips.__init__, "self._stored_to + 1", "frozen_to + 1"),
    _mutant("a restored cursor is not noticed", tables.is_restored, "< incarnation", "< 0"),
    _mutant("a key is only the offset", reading.decoded, "each.key", 'f"{each.offset}-0"'),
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
    _in_deliveries(
        "a delivery saves its offset before its commands",
        Deliverer._submit,
        "sent = [",
        "await self._site.node.propose(Advance(self.name, self.round, through))\n    sent = [",
    ),
    _in_deliveries("a delivered record has no lane", Deliverer._convert, "record.stream or self.name", '""'),
    _in_deliveries("a delivery's id is only the offset", Deliverer._convert, "+ key +", '+ f"{record.offset}-0" +'),
    _in_deliveries("a prefix is ignored", Deliverer._convert, "startswith(settings.prefix)", 'startswith("")'),
    _in_deliveries("a rebuild has no new ids", delivery_ids.id_parts, "if round_ else", "if False else"),
    _in_deliveries(
        "a rebuild leaves the earlier commands", open_commands.end_earlier_rounds, "if row.round else", "if False else"
    ),
    _in_deliveries("a restored delivery does not wait", Deliverer._step, "row.incarnation < site.incarnation", "False"),
    _in_deliveries(
        "retention ignores deliveries",
        queries.first_to_keep,
        "min(free, STEP_RECORDS)",
        "STEP_RECORDS",
        None,
        ((delivery_rows.check_truncation, "(before,)", "(0,)"),),
    ),
)


def _run(area: str, seed: int) -> Outcome:
    if area == "deliveries":
        return with_deliveries.run(seed, delivery_rules.History())
    return simulated.run(seed, rules.History())


def catch(mutant: Mutant, seeds: Iterable[int]) -> str:
    """The first seed that fails with the fault, and why. Empty if there is none."""
    for seed in seeds:
        with mutant.plant():
            violations = _run(mutant.area, seed).violations
        if violations:
            return f"seed {seed}: {violations[0].splitlines()[0]:.150}"
    return ""
