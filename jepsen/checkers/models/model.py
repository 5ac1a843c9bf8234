"""The sequential specification that a history is checked against."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from enum import Enum
from typing import Protocol

from ..operation import Operation


class Impossible(Enum):
    """The type of :data:`IMPOSSIBLE`."""

    IMPOSSIBLE = "impossible"


IMPOSSIBLE = Impossible.IMPOSSIBLE
"""Returned by ``step`` if the result is impossible in that state. None cannot be used, because a register may hold
null.
"""


class Model(Protocol):
    """A deterministic object at one key, with immutable states.

    Operations are frozen (``values.freeze``). The results of INFO and DONE operations are unknown and not compared.
    """

    @property
    def name(self) -> str: ...

    @property
    def operations(self) -> frozenset[str]:
        """The supported values of ``Operation.op``."""
        ...

    @property
    def initial(self) -> Hashable: ...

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
        """Return a model and operations that are cheaper to search, given all frozen operations of one key. The new
        operations correspond one to one to the old ones and have the same linearizations. Both may be returned
        unchanged.
        """
        ...

    def shown(self, state: Hashable) -> object:
        """The state as a JSON value, for explanations."""
        ...

    def remarks(self, operations: Sequence[Operation]) -> list[str]:
        """Violations found without a search in one key's operations, as recorded. Each proves the history illegal."""
        ...
