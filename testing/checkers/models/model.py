"""The sequential specification that a history is checked against."""

from collections.abc import Hashable, Sequence
from typing import Protocol

from ..operation import Operation
from ..values import thawed

IMPOSSIBLE = sentinel("IMPOSSIBLE")
"""Returned by ``step`` if the operation's recorded result is impossible in the given state. None cannot serve this
purpose, because a register may hold null.
"""


class Model(Protocol):
    """A deterministic object at one key, with immutable states.

    Operations have been made hashable by ``values.freeze``. The results of INFO and DONE operations are unknown, and
    are not compared.
    """

    name: str
    operations: frozenset[str]
    """The supported values of ``Operation.op``."""
    initial: Hashable

    def step(self, state: Hashable, operation: Operation) -> Hashable:
        """The state after ``operation``, or :data:`IMPOSSIBLE`."""
        ...

    def observes(self, operation: Operation) -> bool:
        """Whether the operation is read-only in **every** state that allows it, like a read or a failed cas. The search
        adds such an operation to the order as soon as its result is legal.
        """
        ...

    def complaint(self, operation: Operation) -> str:
        """Why an operation, as recorded, is invalid for this model; empty if it is valid."""
        ...

    def narrowed(self, operations: Sequence[Operation]) -> tuple[Model, Sequence[Operation]]:
        """Given all operations on one key, return a model and operations that are cheaper to search. The new operations
        correspond one to one to the old ones and have the same linearizations. A model may return itself and the
        operations unchanged.
        """
        ...

    def shown(self, state: Hashable) -> object:
        """The state as a JSON value, for explanations."""
        return thawed(state)

    def remarks(self, operations: Sequence[Operation]) -> list[str]:
        """Describe the violations in one key's operations that can be found without a search. Each of them proves the
        history illegal.
        """
        return []
