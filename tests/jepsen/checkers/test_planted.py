"""Plants bugs in the checker one at a time, and requires that a test catches each.

Bugs that accept a wrong history matter most, because nobody notices a checker that accepts everything.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from fencepost.jepsen.checkers import Verdict, explanation, fence_properties, linearizability, search, settling, values
from fencepost.jepsen.checkers.models.append import Append
from fencepost.jepsen.checkers.models.fenced import Fenced
from fencepost.jepsen.checkers.models.reads import Reads
from fencepost.jepsen.checkers.models.register import Register

from ...raft.core.planting import planted
from . import test_append, test_explanation, test_fenced, test_register, test_settle
from .building import judge
from .objects import KINDS
from .small_histories import compare, near, small

pytestmark = pytest.mark.endure


def handwritten_histories() -> None:
    """Check all hand-written histories of registers, strings, lists and fenced resources."""
    for history in test_register.LEGAL.values():
        assert judge(Register(), *history).verdict is Verdict.OK
    for history in test_register.ILLEGAL.values():
        assert judge(Register(), *history).verdict is Verdict.ILLEGAL
    for kind in test_append.KINDS:
        for history in test_append.LEGAL.values():
            assert judge(Append(kind), *map(test_append.as_kind(kind), history)).verdict is Verdict.OK
        for history in test_append.ILLEGAL.values():
            assert judge(Append(kind), *map(test_append.as_kind(kind), history)).verdict is Verdict.ILLEGAL
    for history in test_fenced.LEGAL.values():
        assert judge(Fenced(), *history).verdict is Verdict.OK
    for _, history in test_fenced.ILLEGAL.values():
        assert judge(Fenced(), *history).verdict is Verdict.ILLEGAL


def oracle_comparison() -> None:
    for name in KINDS:
        compare(0, 300, name, small)
        compare(0, 300, name, near)


class Fault(NamedTuple):
    name: str
    function: Callable[..., Any]
    line: str
    fault: str
    found_by: Callable[[], None]


FAULTS = (
    # -- time
    Fault(
        "real time is ignored",
        search._Search._link,
        "events.append((operation.invoke, 0, i))",
        "events.append((-inf, 0, i))",
        handwritten_histories,
    ),
    Fault(
        "nothing is concurrent",
        search._Search._link,
        "events.append((inf if operation.return_ is None else operation.return_, 1, self._n + i))",
        "events.append((operation.invoke, 1, self._n + i))",
        handwritten_histories,
    ),
    Fault(
        "touching intervals count as sequential",
        search._Search._link,
        "events.append((operation.invoke, 0, i))",
        "events.append((operation.invoke, 2, i))",
        handwritten_histories,
    ),
    Fault(
        "a process has no order of its own",
        search._own_order,
        "after[i] = 1 << before",
        "after[i] = 0",
        handwritten_histories,
    ),
    Fault(
        "the log has no order",
        search._Search._in_log,
        "if operation.position",
        "if False and operation.position",
        oracle_comparison,
    ),
    # -- outcomes
    Fault(
        "an unknown outcome is a success",
        search._Search.__init__,
        "[operation.status is Status.INFO for operation in operations]",
        "[False for operation in operations]",
        handwritten_histories,
    ),
    Fault(
        "an unknown outcome is a failure",
        search._Search._counts,
        "status is not Status.FAIL and",
        "status is Status.DONE and",
        handwritten_histories,
    ),
    Fault("a failure is a success", search._Search._counts, "status is not Status.FAIL and", "", handwritten_histories),
    Fault(
        "a settled outcome is still unknown",
        search._Search.__init__,
        "[operation.status is Status.INFO for",
        "[operation.status is not Status.OK for",
        handwritten_histories,
    ),
    Fault(
        "the answer of an unknown cas is believed",
        Register.step,
        "if answered and operation.out is not",
        "if operation.out is not",
        handwritten_histories,
    ),
    # -- the search
    Fault(
        "the visited set ignores the state",
        search._Search._was_visited,
        "(done, state)",
        "(done, None)",
        handwritten_histories,
    ),
    Fault(
        "the visited set compares subsets the wrong way round",
        search._Search._was_visited,
        "not before & ~used",
        "not used & ~before",
        handwritten_histories,
    ),
    Fault(
        "unknown operations with different values count as identical",
        search._twins,
        "(operation.op, operation.value)",
        "(operation.op, None)",
        handwritten_histories,
    ),
    Fault(
        "a return taken out is never put back",
        search._Search._backtrack,
        "self._relink(self._n + i)",
        "pass",
        handwritten_histories,
    ),
    Fault(
        "backtracking stops at forced moves instead of choices",
        search._Search._backtrack,
        "if not forced:",
        "if forced:",
        handwritten_histories,
    ),
    Fault(
        "reaching the step limit counts as illegal",
        search._Search.run,
        "self._found(Verdict.UNKNOWN)",
        "self._found(Verdict.ILLEGAL)",
        test_explanation.test_step_limit_gives_unknown_never_a_wrong_verdict,
    ),
    Fault(
        "keys are one object",
        linearizability.check,
        "keys.setdefault(operation.key, [])",
        "keys.setdefault(history[0].key, [])",
        handwritten_histories,
    ),
    # -- the models
    Fault("true is 1", values.frozen, "if isinstance(value, bool):", "if value is None:", handwritten_histories),
    Fault(
        "every cas counts as read-only",
        Register.observes,
        "return operation.status is Status.OK and operation.out is Truth.FALSE",
        "return True",
        handwritten_histories,
    ),
    Fault("values that a cas compares are merged", Register.narrowed, "seen |= {", "seen & {", handwritten_histories),
    Fault(
        "a state may not outgrow the reads",
        Append._bounded,
        "len(state) <= reads.longest",
        "True",
        handwritten_histories,
    ),
    Fault(
        "a write does not hinder narrowing",
        Append.narrowed,
        "not writes or _first(writes, others)",
        "True",
        handwritten_histories,
    ),
    Fault(
        "an ambiguous read places its pieces", Reads._split, "ways[end] != 1", "not ways[end]", handwritten_histories
    ),
    Fault("a repeated piece has one place", Reads.__init__, "self._pieces[piece] == 1", "True", handwritten_histories),
    Fault(
        "an equal token is stale",
        Fenced.step,
        "if token < state.token:",
        "if token <= state.token:",
        handwritten_histories,
    ),
    Fault(
        "a duplicate does not fence",
        Fenced.step,
        "FenceState(token, applied)",
        "FenceState(state.token if known else token, applied)",
        handwritten_histories,
    ),
    Fault("an id used twice is treated as unique", Fenced.narrowed, "== 1", "<= 2", handwritten_histories),
    Fault(
        "a lower token may follow a duplicate",
        fence_properties._lower_after_higher,
        "each.answer != Answer.STALE",
        "each.answer == Answer.ACCEPTED",
        lambda: test_fenced.test_illegal(*test_fenced.ILLEGAL["a lower token after a duplicate with a higher one"]),
    ),
    Fault(
        "concurrent applies count as ordered",
        fence_properties._lower_after_higher,
        "passed[returned].end < each.operation.invoke",
        "passed[returned].end < each.end",
        oracle_comparison,
    ),
    # -- settling and explanations
    Fault(
        "uncommitted operations stay unknown",
        settling.settle,
        "committed[name] is None:",
        "False:",
        test_settle.test_read_of_uncommitted_write_is_found,
    ),
    Fault(
        "the log gives no earliest time",
        settling.settle,
        "start, end = starts[at], ends[at]",
        "start, end = operation.invoke, ends[at]",
        test_settle.test_a_dirty_read_is_found,
    ),
    Fault(
        "the log gives no latest time",
        settling.settle,
        "start, end = starts[at], ends[at]",
        "start, end = starts[at], None",
        test_settle.test_a_lost_write_is_found,
    ),
    Fault(
        "positions are lost",
        settling.settle,
        "history[place]._replace(position=position)",
        "history[place]",
        test_settle.test_positions_order_concurrent_operations,
    ),
    Fault(
        "an answer before the blocked one is blamed",
        explanation.explain,
        "places[returns[illegal - 1]]",
        "places[returns[legal - 1]]",
        lambda: test_explanation.test_blocked_operation_ends_shortest_illegal_prefix("register"),
    ),
)


@pytest.mark.parametrize("fault", FAULTS, ids=[fault.name for fault in FAULTS])
def test_a_planted_fault_is_found(fault: Fault) -> None:
    with planted(fault.function, fault.line, fault.fault), pytest.raises((AssertionError, TypeError)):
        fault.found_by()


def test_checks_pass_without_planted_faults() -> None:
    for found_by in dict.fromkeys(fault.found_by for fault in FAULTS):
        found_by()
