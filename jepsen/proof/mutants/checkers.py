"""Bugs in the history checkers. Each makes a checker accept an illegal history or reject a legal one.

The histories that expose them are in ``rigs/proof/histories.py``.
"""

from ....testing.checkers import Append, Fenced, Register, fence_properties, settling
from ....testing.checkers.search import _Search
from .mutant import mutants_of

_mutant = mutants_of("checkers")


MUTANTS = (
    _mutant(
        "a register read may return any value",
        Register.step,
        "return IMPOSSIBLE if answered and operation.out != state else state",
        "return state",
    ),
    _mutant(
        "the result of a cas is not checked",
        Register.step,
        "if answered and operation.out is not (Truth.TRUE if holds else Truth.FALSE):",
        "if False:",
    ),
    _mutant(
        "the search ignores return times",
        _Search._link,
        "inf if operation.return_ is None else operation.return_",
        "inf",
    ),
    _mutant(
        "the search never backtracks",
        _Search._backtrack,
        "if not forced:",
        "if False:",
    ),
    _mutant(
        "the search skips unvisited configurations",
        _Search._was_visited,
        "if any(not before & ~used for before in met):",
        "if len(self._visited) > 3:",
    ),
    _mutant(
        "any list may be read",
        Append.step,
        "return state if possible else IMPOSSIBLE",
        "return state",
    ),
    _mutant("the fence is not in the model", Fenced.step, "if token < state.token:", "if False:"),
    _mutant(
        "a lower token after a higher one is overlooked",
        fence_properties._lower_after_higher,
        "if highest is not None and each.rank < highest.rank:",
        "if False:",
    ),
    _mutant(
        "an id that was accepted twice is overlooked",
        fence_properties._repeated,
        "if each.idem in accepted:",
        "if False:",
    ),
    _mutant(
        "an uncommitted unknown write stays unknown",
        settling.settle,
        "if operation.status is Status.INFO and name in committed and committed[name] is None:",
        "if False:",
    ),
    _mutant(
        "settling drops log positions",
        settling.settle,
        "operation = history[place]._replace(position=position)",
        "operation = history[place]",
    ),
    _mutant(
        "a lost acknowledged write is overlooked",
        settling.contradictions,
        "if operation.status is Status.OK and committed[name] is None:",
        "if False:",
    ),
    _mutant(
        "a committed refused write is overlooked",
        settling.contradictions,
        "elif operation.status is Status.FAIL and committed[name] is not None:",
        "elif False:",
    ),
)
