"""A string or a list that grows at its end: append, read, and write (replace the whole)."""

from collections.abc import Hashable, Sequence

from ..operation import Operation, Status
from .model import IMPOSSIBLE, Model
from .reads import Reads, Value

BEYOND = sentinel("BEYOND")
"""Stands for every state that is not a prefix of any value that a client read. In such a state, no recorded read can be
linearized until a write replaces the value.
"""


class Append(Model):
    """The model of a string or list. It starts empty, and null counts as empty. ``append`` and ``sappend`` are
    synonyms.

    :meth:`narrowed` uses the values that clients read to avoid trying every order of concurrent appends. It merges all
    states that no read can follow into :data:`BEYOND`, and allows an append only at the offset where a read saw it.
    """

    operations = frozenset({"read", "write", "append", "sappend"})

    def __init__(
        self, kind: type[str] | type[list[object]], reads: Reads | None = None, *, only_grows: bool = False
    ) -> None:
        self.name = "string" if kind is str else "list"
        self._kind = kind
        self._empty: Value = "" if kind is str else ()
        self._reads = reads
        self._only_grows = only_grows
        self.initial: Hashable = self._bounded(self._empty)

    def step(self, state: Hashable, operation: Operation) -> Hashable:
        if operation.op == "read":
            possible = operation.status is not Status.OK or self._whole(operation.out) == state
            return state if possible else IMPOSSIBLE
        if operation.op == "write":
            return self._bounded(self._whole(operation.value))
        piece = self._piece(operation)
        if self._reads is not None and not self._reads.may_follow(state, piece):
            return IMPOSSIBLE
        return BEYOND if state is BEYOND else self._bounded(state + piece)

    def observes(self, operation: Operation) -> bool:
        return operation.op == "read"

    def complaint(self, operation: Operation) -> str:
        if operation.op == "read":
            if operation.status is not Status.OK or operation.out is None or self._fits(operation.out):
                return ""
            return f"`out` is not a {self.name}, as the other operations require"
        if operation.op == "write":
            if operation.value is None or self._fits(operation.value):
                return ""
            return f"`value` is not a {self.name}, as the other operations require"
        if self._kind is str and not isinstance(operation.value, str):
            return "`value` appended to a string is not a string"
        return ""

    def narrowed(self, operations: Sequence[Operation]) -> tuple[Model, Sequence[Operation]]:
        numbers: dict[Hashable, int] = {}

        def number(element: Hashable) -> int:
            return numbers.setdefault(element, len(numbers))

        def sortable(operation: Operation) -> Operation:
            """Replace each element of a list by a number, so that lists can be sorted."""
            if self._kind is str or operation.status is Status.FAIL:
                return operation
            if operation.op == "write":
                return operation._replace(value=tuple(map(number, self._whole(operation.value))))
            if operation.op != "read":
                return operation._replace(value=number(operation.value))
            answered = operation.status is Status.OK
            return operation._replace(out=tuple(map(number, self._whole(operation.out)))) if answered else operation

        operations = [sortable(operation) for operation in operations]
        possible = [operation for operation in operations if operation.status is not Status.FAIL]
        writes = [operation for operation in possible if operation.op == "write"]
        others = [operation for operation in possible if operation.op != "write"]
        reads = Reads(
            [
                self._empty,
                *(self._whole(each.out) for each in others if each.op == "read" and each.status is Status.OK),
            ],
            [self._empty, *(self._whole(each.value) for each in writes)],
            [self._piece(each) for each in others if each.op != "read"],
        )
        return Append(self._kind, reads, only_grows=not writes or _first(writes, others)), operations

    def _fits(self, value: object) -> bool:
        return isinstance(value, str) if self._kind is str else isinstance(value, (list, tuple))

    def _whole(self, value: object) -> Value:
        return self._empty if value is None else value

    def _piece(self, append: Operation) -> Value:
        return append.value if self._kind is str else (append.value,)

    def _bounded(self, state: Value) -> Hashable:
        """Simplify the state after an append or write, to shrink the search.

        A state that is a prefix of a value that a client read is returned unchanged. Any other state becomes IMPOSSIBLE
        if it contradicts the longest read, and BEYOND if it does not.
        """
        reads = self._reads
        if reads is None or reads.has_prefix(state):
            whole: Hashable = state
            return whole
        # If the value only grows, every state up to the length of the longest read must be a prefix of that read.
        return IMPOSSIBLE if self._only_grows and len(state) <= reads.longest else BEYOND


def _first(replaced: Sequence[Operation], others: Sequence[Operation]) -> bool:
    """Whether there is just one write, which succeeded before all other operations and so sets the initial value."""
    if len(replaced) != 1 or replaced[0].status is not Status.OK or replaced[0].return_ is None:
        return False
    end = replaced[0].return_
    return all(end < operation.invoke for operation in others)
