"""One operation of a recorded history: its request, result and time interval."""

import json
from enum import StrEnum
from math import inf
from typing import NamedTuple

from ...base.token import FencingToken


class Status(StrEnum):
    """What the client knows about the outcome of its operation."""

    OK = "ok"
    """The operation took effect once, between ``invoke`` and ``return_``, and returned ``out``."""
    FAIL = "fail"
    """The operation certainly did not take effect."""
    INFO = "info"
    """The outcome is unknown. The operation may take effect once, at any time after ``invoke``, or never."""
    DONE = "done"
    """The operation took effect once, between ``invoke`` and ``return_`` (or the end of the history), with an unknown
    result. ``settle`` gives this status to INFO operations that it finds in the log.
    """


class CasValue(NamedTuple):
    """The ``value`` of a ``cas``: write ``to`` if the current value is ``from_``."""

    from_: object
    to: object


class ApplyValue(NamedTuple):
    """The ``value`` of an ``apply``: its fencing token and operation id."""

    token: int | FencingToken
    idem: str | int

    @property
    def rank(self) -> tuple[int, int]:
        """The token as a comparable (incarnation, term) pair. A plain integer gets incarnation 0."""
        return (0, self.token) if isinstance(self.token, int) else (self.token[0], self.token[1])


class Answer(StrEnum):
    """The ``out`` of an ``apply``."""

    ACCEPTED = "accepted"
    DUPLICATE = "duplicate"
    STALE = "stale"


class Operation(NamedTuple):
    """One line of a history.

    Times are integers on a scale that all processes share, such as nanoseconds or event numbers. If one operation
    returns exactly when another is invoked, they are concurrent unless they belong to the same process.
    """

    process: int | str
    op: str
    """``read``, ``write``, ``cas``, ``append``, ``sappend`` or ``apply``. Each model supports some of these."""
    key: int | str
    """Keys are independent: each has an object of its own."""
    value: object
    """The argument: a JSON value, a :class:`CasValue` or an :class:`ApplyValue`; None for a read."""
    out: object
    """The result of a read, cas or apply. Otherwise ignored."""
    invoke: int
    return_: int | None
    """None if there was no response. Ignored for INFO."""
    status: Status = Status.OK
    position: int | None = None
    """The operation's position in the log, if ``settle`` found it there. Positions fix the order of the operations on a
    key. Ignored for INFO and FAIL.
    """


Identity = tuple[int | str, int | str, int]


def identity_of(operation: Operation) -> Identity:
    """Identify an operation by ``(process, key, invoke)``. A process has at most one operation in flight per key."""
    return operation.process, operation.key, operation.invoke


def own_order(operation: Operation) -> tuple[int, float]:
    """Sort key that puts the operations of one process in the order in which the process issued them. If two were
    invoked at the same time, an operation without a response comes first.
    """
    if operation.return_ is None or operation.status is Status.INFO:
        return operation.invoke, -inf
    return operation.invoke, operation.return_


def describe(operation: Operation) -> str:
    """The operation in one line: ``process 3 cas(0 -> 3) = false [27, 29]``."""
    value = operation.value
    if isinstance(value, CasValue):
        asked = f"{as_text(value.from_)} -> {as_text(value.to)}"
    elif isinstance(value, ApplyValue):
        asked = f"token {value.token}, {as_text(value.idem)}"
    else:
        asked = "" if operation.op == "read" else as_text(value)
    answered = operation.status is Status.OK and operation.op in ("read", "cas", "apply")
    answer = f" = {as_text(operation.out)}" if answered else ""
    end = "" if operation.return_ is None or operation.status is Status.INFO else str(operation.return_)
    status = "" if operation.status is Status.OK else f" {operation.status.value}"
    position = "" if operation.position is None else f" at position {operation.position}"
    who = f"process {as_text(operation.process)}"
    return f"{who} {operation.op}({asked}){answer} [{operation.invoke}, {end}]{status}{position}"


def as_text(value: object) -> str:
    """Format a value as one line of JSON, with control characters escaped."""
    text = json.dumps(value, ensure_ascii=False, default=repr)
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)
