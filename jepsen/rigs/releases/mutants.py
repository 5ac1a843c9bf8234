"""Bugs in the verdicts and the trials. Each is listed with a seed that catches it, which is tried first."""

from collections.abc import Iterable

from ....machines.applying.applier import ProposalApplier
from ....machines.applying.trials import run_trial
from ....machines.hosts.staging import Staging
from ....machines.sqlite.machine import SqliteMachine
from ....machines.sqlite.recording import replay
from ....machines.verdicts.checker import Checker
from ....machines.verdicts.decide import _on_tie, decide
from ....machines.verdicts.gate import ProgramGate
from ....machines.verdicts.rejoining import Rejoining
from ....machines.verdicts.repair import Repair
from ....machines.verdicts.scans import Scans
from ....machines.verdicts.sequencer import Sequencer
from ...proof.mutants.mutant import Mutant, mutants_of
from .rules import History
from .run import problem_in

_mutant = mutants_of("verdicts")
_on_leader = mutants_of("trials")
_EDITS_WIN_TIES = ((Checker.report, "self._edited_at > 0", "False"),)
"""Turns off the rule that a node which has noticed an edit loses a tie. With that rule the wrong state would not win,
and bugs in handling a wrong winner would stay hidden."""

MUTANTS: dict[Mutant, int] = {
    _mutant(
        "a result is shown before the cluster has settled it",
        Checker.cleared_index,
        "if self._unsettled else",
        "if False else",
        None,
        ((Checker.is_applied_alone, "return bool(", "return False and bool("),),
    ): 900536,
    _mutant(
        "one failing node abandons a command", decide, "failed and is_majority(tally.configuration, failed)", "failed"
    ): 900359,
    _mutant(
        "a field is admitted before every member has it", ProgramGate.admits, "if self._lacking[2] and", "if False and"
    ): 900508,
    _mutant(
        "rows that no command touches are not compared", Scans._begin_if_due, "if is_due or", "if False and"
    ): 900521,
    _mutant("half of an abandoned command stays in memory", Staging._take, "not failure.is_clean", "False"): 900553,
    _mutant("a tie is split at once", _on_tie, "> 1 and tally.same_build and", "> 1 or"): 900559,
    _mutant(
        "a tie does not wait for an absent voter",
        _on_tie,
        "outstanding | silent.difference(tally.slow)",
        "outstanding",
        None,
        _EDITS_WIN_TIES,
    ): 900582,
    _mutant(
        "a tie is settled without the checksums",
        _on_tie,
        "if not each.is_verified",
        "if False",
        None,
        ((Checker._verify, "if self._verifying != index", "if False"),),
    ): 900517,
    _mutant("replicas without a majority are never split", _on_tie, "if len(camps) > 1 and", "if False and"): 900511,
    _mutant("voters that have given way are not called back", Rejoining.look, "if is_due and", "if False and"): 900381,
    _mutant("no pause between copies", Repair.begin_pause, "self._pause_ends_at, self._rested_at =", "_ ="): 900564,
    _mutant(
        "no finding after a lost tie", Checker._has_lost, "if not is_firm", "if False", None, _EDITS_WIN_TIES
    ): 900559,
    _mutant("a finding after every lost vote", Checker._has_lost, "if not is_firm", "if True"): 900359,
    _on_leader(
        "an entry counts although its base has changed",
        ProposalApplier._is_void,
        "(entry.term, self.applied, self.version)",
        "(entry.term, recorded.base, self.version)",
    ): 1000008,
    _on_leader(
        "a rejection counts although its base has changed",
        ProposalApplier._is_void,
        "if (recorded.term,",
        "if recorded.status != REJECTED and (recorded.term,",
    ): 1000008,
    _on_leader("a replay does not compare its rows", replay, "if db.compares and", "if False and"): 1000003,
    _on_leader(
        "a node runs the program in place of the replay",
        ProposalApplier._apply,
        "if recalled or self._recorded is None:",
        "if True:",
    ): 1000000,
    _on_leader(
        "a node runs a migration in place of the replay",
        ProposalApplier._raise_version,
        "if recalled is None and self._recorded is not None:",
        "if False:",
    ): 1000000,
    _on_leader(
        "a kept trial is committed although only a part has come back",
        SqliteMachine._writer,
        "if self._trial.is_complete",
        "if True",
    ): 2000000,
    _on_leader(
        "a kept trial is rolled back without replaying what has come back", SqliteMachine._writer, "in matched", "in ()"
    ): 2000000,
    _on_leader("an entry lacks its commands", run_trial, "script, applier.enqueued", "script, ()"): 1000000,
    _on_leader(
        "the id of a proposal that has raised is forgotten",
        ProposalApplier.apply,
        " or recorded.status == status:",
        ":",
    ): 1000001,
    _on_leader(
        "a leader with an edited file goes on",
        vars(Sequencer)["trouble"].fget,
        "and self._checker.awaits_scan",
        "and False",
    ): 1000003,
}


def catch(mutant: Mutant, seeds: Iterable[int]) -> str:
    """The first seed that fails only with the fault, and why. Empty if there is none."""
    for seed in (MUTANTS[mutant], *seeds):
        with mutant.plant():
            problem = problem_in(seed, History())
        if problem and not problem_in(seed, History()):
            return f"seed {seed}: {problem.splitlines()[0]:.150}"
    return ""
