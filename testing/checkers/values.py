"""Converts JSON values to hashable values that are equal exactly if the JSON values are equal.

In Python ``True == 1``, lists are unhashable, and a tuple of pairs could be an array or an object. A checker that
confused such values would accept impossible results.
"""

from collections.abc import Hashable
from enum import Enum

from .operation import ApplyValue, CasValue, Operation


class Truth(Enum):
    """JSON booleans, distinct from 0 and 1."""

    FALSE = "false"
    TRUE = "true"


def frozen(value: object) -> Hashable:
    """Convert arrays to tuples, objects to frozensets of pairs and booleans to :class:`Truth`.

    Raises TypeError for any other unhashable value.
    """
    if isinstance(value, bool):
        return Truth.TRUE if value else Truth.FALSE
    if isinstance(value, (list, tuple)):
        return tuple(frozen(item) for item in value)
    if isinstance(value, dict):
        return frozenset((name, frozen(item)) for name, item in value.items())
    if not isinstance(value, Hashable):
        raise TypeError(f"{type(value).__name__} is not a JSON value")
    hash(value)
    return value


def freeze(operation: Operation) -> Operation:
    """A copy of the operation whose value and result are hashable."""
    value = operation.value
    if isinstance(value, CasValue):
        value = CasValue(frozen(value.from_), frozen(value.to))
    elif not isinstance(value, ApplyValue):
        value = frozen(value)
    return operation._replace(value=value, out=frozen(operation.out))


def thawed(value: object) -> object:
    """The inverse of :func:`frozen`, for display."""
    if isinstance(value, Truth):
        return value is Truth.TRUE
    if isinstance(value, tuple):
        return [thawed(item) for item in value]
    if isinstance(value, frozenset):
        return {str(name): thawed(item) for name, item in sorted(value, key=lambda pair: str(pair[0]))}
    return value
