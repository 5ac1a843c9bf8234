"""Planted bugs in the history checkers. A bug that makes a checker accept an illegal history matters most, because
nobody would notice it.
"""

from __future__ import annotations

from ....checkers import explanation, fence_properties, linearizability, search, settling, values
from ....checkers.models.append import Append
from ....checkers.models.fenced import Fenced
from ....checkers.models.reads import Reads
from ....checkers.models.register import Register
from ..mutant import caught_by_tests

_mutant = caught_by_tests("checkers", "tests/jepsen/checkers")
_EXAMPLES = (
    "test_register.py::test_legal_history_is_accepted",
    "test_register.py::test_illegal_history_is_rejected",
    "test_append.py::test_legal_history_is_accepted",
    "test_append.py::test_illegal_history_is_rejected",
    "test_fenced.py::test_legal_history_is_accepted",
    "test_fenced.py::test_illegal_history_is_rejected",
)
"""The tests of hand-written histories."""

MUTANTS = (
    # -- time
    _mutant(
        "real time is ignored",
        search._Search._link,
        "events.append((operation.invoke, 0, i))",
        "events.append((-inf, 0, i))",
        *_EXAMPLES,
    ),
    _mutant(
        "nothing is concurrent",
        search._Search._link,
        "events.append((inf if operation.return_ is None else operation.return_, 1, self._n + i))",
        "events.append((operation.invoke, 1, self._n + i))",
        *_EXAMPLES,
    ),
    _mutant(
        "touching intervals count as sequential",
        search._Search._link,
        "events.append((operation.invoke, 0, i))",
        "events.append((operation.invoke, 2, i))",
        *_EXAMPLES,
    ),
    _mutant(
        "a process has no order of its own", search._own_order, "after[i] = 1 << before", "after[i] = 0", *_EXAMPLES
    ),
    _mutant(
        "the log has no order",
        search._Search._in_log,
        "if operation.position",
        "if False and operation.position",
        "test_oracle.py::test_checker_agrees_with_brute_force_on_small_histories",
    ),
    # -- outcomes
    _mutant(
        "an unknown outcome is a success",
        search._Search.__init__,
        "[operation.status is Status.INFO for operation in operations]",
        "[False for operation in operations]",
        *_EXAMPLES,
    ),
    _mutant(
        "an unknown outcome is a failure",
        search._Search._counts,
        "status is not Status.FAIL and",
        "status is Status.DONE and",
        *_EXAMPLES,
    ),
    _mutant("a failure is a success", search._Search._counts, "status is not Status.FAIL and", "", *_EXAMPLES),
    _mutant(
        "a settled outcome is still unknown",
        search._Search.__init__,
        "[operation.status is Status.INFO for",
        "[operation.status is not Status.OK for",
        *_EXAMPLES,
    ),
    _mutant(
        "the answer of an unknown cas is believed",
        Register.step,
        "if answered and operation.out is not",
        "if operation.out is not",
        *_EXAMPLES,
    ),
    # -- the search
    _mutant(
        "the visited set ignores the state", search._Search._was_visited, "(done, state)", "(done, None)", *_EXAMPLES
    ),
    _mutant(
        "the visited set compares subsets the wrong way round",
        search._Search._was_visited,
        "not before & ~used",
        "not used & ~before",
        *_EXAMPLES,
    ),
    _mutant(
        "unknown operations with different values count as identical",
        search._twins,
        "(operation.op, operation.value)",
        "(operation.op, None)",
        *_EXAMPLES,
    ),
    _mutant(
        "a return taken out is never put back",
        search._Search._backtrack,
        "self._relink(self._n + i)",
        "pass",
        *_EXAMPLES,
    ),
    _mutant(
        "backtracking stops at forced moves instead of choices",
        search._Search._backtrack,
        "if not forced:",
        "if forced:",
        *_EXAMPLES,
    ),
    _mutant(
        "reaching the step limit counts as illegal",
        search._Search.run,
        "self._found(Verdict.UNKNOWN)",
        "self._found(Verdict.ILLEGAL)",
        "test_explanation.py::test_step_limit_gives_unknown_never_a_wrong_verdict",
    ),
    _mutant(
        "keys are one object",
        linearizability.check,
        "keys.setdefault(operation.key, [])",
        "keys.setdefault(history[0].key, [])",
        *_EXAMPLES,
    ),
    # -- the models
    _mutant("true is 1", values.frozen, "if isinstance(value, bool):", "if value is None:", *_EXAMPLES),
    _mutant(
        "every cas counts as read-only",
        Register.observes,
        "return operation.status is Status.OK and operation.out is Truth.FALSE",
        "return True",
        *_EXAMPLES,
    ),
    _mutant("values that a cas compares are merged", Register.narrowed, "seen |= {", "seen & {", *_EXAMPLES),
    _mutant("a state may not outgrow the reads", Append._bounded, "len(state) <= reads.longest", "True", *_EXAMPLES),
    _mutant(
        "a write does not hinder narrowing", Append.narrowed, "not writes or _first(writes, others)", "True", *_EXAMPLES
    ),
    _mutant("an ambiguous read places its pieces", Reads._split, "ways[end] != 1", "not ways[end]", *_EXAMPLES),
    _mutant("a repeated piece has one place", Reads.__init__, "self._pieces[piece] == 1", "True", *_EXAMPLES),
    _mutant("an equal token is stale", Fenced.step, "if token < state.token:", "if token <= state.token:", *_EXAMPLES),
    _mutant(
        "a duplicate does not fence",
        Fenced.step,
        "FenceState(token, applied)",
        "FenceState(state.token if known else token, applied)",
        *_EXAMPLES,
    ),
    _mutant("an id used twice is treated as unique", Fenced.narrowed, "== 1", "<= 2", *_EXAMPLES),
    _mutant(
        "a lower token may follow a duplicate",
        fence_properties._lower_after_higher,
        "each.answer != Answer.STALE",
        "each.answer == Answer.ACCEPTED",
        "test_fenced.py::test_illegal_history_is_rejected",
    ),
    _mutant(
        "concurrent applies count as ordered",
        fence_properties._lower_after_higher,
        "passed[returned].end < each.operation.invoke",
        "passed[returned].end < each.end",
        "test_oracle.py::test_checker_agrees_with_brute_force_on_small_histories",
    ),
    # -- settling and explanations
    _mutant(
        "uncommitted operations stay unknown",
        settling.settle,
        "committed[name] is None:",
        "False:",
        "test_settle.py::test_read_of_uncommitted_write_is_found",
    ),
    _mutant(
        "the log gives no earliest time",
        settling.settle,
        "start, end = starts[at], ends[at]",
        "start, end = operation.invoke, ends[at]",
        "test_settle.py::test_a_dirty_read_is_found",
    ),
    _mutant(
        "the log gives no latest time",
        settling.settle,
        "start, end = starts[at], ends[at]",
        "start, end = starts[at], None",
        "test_settle.py::test_a_lost_write_is_found",
    ),
    _mutant(
        "positions are lost",
        settling.settle,
        "history[place]._replace(position=position)",
        "history[place]",
        "test_settle.py::test_log_positions_decide_the_order_of_concurrent_operations",
    ),
    _mutant(
        "an answer before the blocked one is blamed",
        explanation.explain,
        "places[returns[illegal - 1]]",
        "places[returns[legal - 1]]",
        "test_explanation.py::test_blamed_operation_is_the_last_of_the_shortest_illegal_prefix",
    ),
)
