"""Searches for a linearization of one object's history.

The algorithm is Wing and Gong's ("Testing and Verifying Concurrent Objects", 1993) with Lowe's improvements ("Testing
for Linearizability", 2017). Calls and returns form one linked list. An operation may be placed next if its call
precedes the first return, and placing it unlinks both. On reaching a return the search backtracks. Visited
configurations are skipped.

Four optimizations prune the search without changing the verdict:

- A read-only operation is placed as soon as it fits, since delaying it cannot help.
- Unknown outcomes are optional, so a configuration is skipped if it was visited with a subset of them placed.
- Identical unknown operations are placed in invocation order.
- An unknown operation that changes nothing is not placed.

The limit is a number of steps, so that the verdict is the same on every machine.
"""

from collections.abc import Hashable, Sequence
from enum import StrEnum
from itertools import pairwise
from math import inf
from typing import NamedTuple

from .models.model import IMPOSSIBLE, Model
from .operation import Operation, Status, own_order


class Verdict(StrEnum):
    """Whether a history is linearizable."""

    OK = "ok"
    """Some order that respects real time produces the recorded results."""
    ILLEGAL = "illegal"
    """No order that respects real time produces the recorded results."""
    UNKNOWN = "unknown"
    """The search reached its step limit."""


class Found(NamedTuple):
    """The result of a search."""

    verdict: Verdict
    order: tuple[int, ...]
    """If the verdict is OK, the linearization, as indexes of operations."""
    steps: int


class _Placed(NamedTuple):
    """An operation that the search has added to the order, with the state to restore when backtracking."""

    operation: int
    state: Hashable
    forced: bool
    """True if the operation was added without any alternative. Backtracking skips over such operations."""


def search(operations: Sequence[Operation], model: Model, steps_max: int) -> Found:
    """Search for a linearization of ``operations``, which must be hashable, valid and all on one key.

    ``steps_max`` limits the total number of times that an operation is tried in a state.
    """
    return _Search(*model.narrowed(operations), steps_max).run()


class _Search:
    """One search, over a linked list of calls and returns. With ``n`` operations, list node ``i`` is the call of
    operation ``i``, node ``n + i`` is its return, and node ``2n`` is the sentinel.
    """

    def __init__(self, model: Model, operations: Sequence[Operation], steps_max: int) -> None:
        self._operations = operations
        self._model = model
        self._steps_max = steps_max
        self._steps = 0
        self._n = len(operations)
        self._end = 2 * self._n
        self._next = [self._end] * (2 * self._n + 1)
        self._previous = [self._end] * (2 * self._n + 1)
        self._observes = [model.observes(operation) for operation in operations]
        self._optional = [operation.status is Status.INFO for operation in operations]
        self._after = _own_order(operations)
        for before, i in pairwise(self._in_log()):
            self._after[i] |= 1 << before
        self._twin = _twins(operations, self._after)
        self._left = 0
        """The number of operations that certainly took effect and are not in the order yet."""
        self._link()
        self._state = model.initial
        self._done = 0
        """Bit set of the operations in the order that certainly took effect."""
        self._used = 0
        """Bit set of the operations in the order whose outcome is unknown."""
        self._placed: list[_Placed] = []
        self._visited: dict[tuple[int, Hashable], list[int]] = {}
        """The search states seen so far: for each pair of ``_done`` and ``_state``, the values that ``_used`` has had.
        """

    def _counts(self, i: int) -> bool:
        """Whether the search must consider operation ``i``. It skips failed operations, and reads without a result."""
        status = self._operations[i].status
        return status is Status.OK or (status is not Status.FAIL and not self._observes[i])

    def _in_log(self) -> list[int]:
        """The operations that certainly took effect and have a log position, in log order."""
        known = [
            (operation.position, i)
            for i, operation in enumerate(self._operations)
            if operation.position is not None and self._counts(i) and not self._optional[i]
        ]
        return [i for _, i in sorted(known)]

    def _link(self) -> None:
        """Link calls and returns by time. Calls come first on a tie, which makes the operations concurrent."""
        events: list[tuple[float, int, int]] = []
        for i in filter(self._counts, range(self._n)):
            operation = self._operations[i]
            events.append((operation.invoke, 0, i))
            if not self._optional[i]:
                self._left += 1
                events.append((inf if operation.return_ is None else operation.return_, 1, self._n + i))
        at = self._end
        for _, _, node in sorted(events):
            self._next[at], self._previous[node] = node, at
            at = node
        self._next[at], self._previous[self._end] = self._end, at

    def run(self) -> Found:
        self._place_observers()
        node = self._next[self._end]
        while self._left:
            if self._steps > self._steps_max:
                return self._found(Verdict.UNKNOWN)
            if node < self._n:
                if self._place(node):
                    self._place_observers()
                    node = self._next[self._end]
                else:
                    node = self._next[node]
                continue
            # This is the return of an operation that is not in the order yet. Every candidate before the return has
            # been tried, so backtrack.
            changed = self._backtrack()
            if changed is None:
                return self._found(Verdict.ILLEGAL)
            node = self._next[changed]
        return self._found(Verdict.OK)

    def _found(self, verdict: Verdict) -> Found:
        order = tuple(placed.operation for placed in self._placed) if verdict is Verdict.OK else ()
        return Found(verdict, order, self._steps)

    # -- placing -----------------------------------------------------------------------------------

    def _place(self, i: int) -> bool:
        """Append operation ``i`` to the order, if that is legal and leads to a search state not visited before."""
        if self._after[i] & ~self._done or self._twin[i] & ~self._used:
            return False
        self._steps += 1
        state = self._model.step(self._state, self._operations[i])
        if state is IMPOSSIBLE:
            return False
        done, used = self._done, self._used
        if self._optional[i]:
            if state == self._state:
                return False
            used |= 1 << i
        else:
            done |= 1 << i
        if self._was_visited(done, used, state):
            return False
        self._take(i, state, done, used, forced=False)
        return True

    def _place_observers(self) -> None:
        """Append to the order every read-only operation that is legal in the current state."""
        node = self._next[self._end]
        while node < self._n:
            if self._observes[node] and not self._after[node] & ~self._done:
                self._steps += 1
                if self._model.step(self._state, self._operations[node]) is not IMPOSSIBLE:
                    self._take(node, self._state, self._done | 1 << node, self._used, forced=True)
            node = self._next[node]

    def _was_visited(self, done: int, used: int, state: Hashable) -> bool:
        met = self._visited.setdefault((done, state), [])
        if any(not before & ~used for before in met):
            return True
        met.append(used)
        return False

    def _take(self, i: int, state: Hashable, done: int, used: int, *, forced: bool) -> None:
        self._placed.append(_Placed(i, self._state, forced))
        self._state, self._done, self._used = state, done, used
        if not self._optional[i]:
            self._left -= 1
            self._unlink(self._n + i)
        self._unlink(i)

    def _backtrack(self) -> int | None:
        """Remove from the order the last freely chosen operation and everything after it. Returns that operation, or
        None if no choice is left to undo.
        """
        while self._placed:
            i, self._state, forced = self._placed.pop()
            self._relink(i)
            if self._optional[i]:
                self._used ^= 1 << i
            else:
                self._left += 1
                self._relink(self._n + i)
                self._done ^= 1 << i
            if not forced:
                return i
        return None

    # -- the list ----------------------------------------------------------------------------------

    def _unlink(self, node: int) -> None:
        """Unlink a node. It keeps its pointers, so :meth:`_relink` can restore nodes in reverse order."""
        before, after = self._previous[node], self._next[node]
        self._next[before], self._previous[after] = after, before

    def _relink(self, node: int) -> None:
        self._next[self._previous[node]] = self._previous[self._next[node]] = node


def _own_order(operations: Sequence[Operation]) -> list[int]:
    """For each operation, a bit mask of its process's previous operation, if that returned at the very time at which
    this one was invoked. The timestamps alone would make the two operations look concurrent.
    """
    after = [0] * len(operations)
    latest: dict[int | str, int] = {}
    for i in sorted(range(len(operations)), key=lambda i: own_order(operations[i])):
        operation = operations[i]
        # The times of a DONE operation were derived from the log, so they do not show the order within its process.
        if operation.status in (Status.FAIL, Status.DONE):
            continue
        before = latest.get(operation.process)
        if before is not None and operations[before].return_ == operation.invoke:
            after[i] = 1 << before
        if operation.status is Status.OK:
            latest[operation.process] = i
    return after


def _twins(operations: Sequence[Operation], after: Sequence[int]) -> list[int]:
    """For each operation with an unknown outcome, a bit mask of its twin: the previous identical such operation."""
    twins = [0] * len(operations)
    latest: dict[tuple[str, object], int] = {}
    for i in sorted(range(len(operations)), key=lambda i: operations[i].invoke):
        operation = operations[i]
        # An operation that must follow its process's previous operation is not interchangeable, so it has no twin.
        if operation.status is not Status.INFO or after[i]:
            continue
        asked = (operation.op, operation.value)
        if asked in latest:
            twins[i] = 1 << latest[asked]
        latest[asked] = i
    return twins
