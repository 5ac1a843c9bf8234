"""Executes a run, which is a group of consecutive attempts of one effect, in one round trip.

The driver returns the rows of all executions in one list, so each row also carries the number of its attempt.
"""

import re
import time
from collections.abc import Callable, Sequence
from typing import Any

from ..common.sql.named_parameters import Numbered
from ..common.sql.values import result_keys
from .errors import Cause, cause_of

RUN_BYTES_MAX = 16 * 1024
"""The most bytes that are sent in one round trip, chosen to fit into a single socket write.

No server timeout applies while a request is half sent. A leader that froze between two writes would therefore keep the
fence row locked indefinitely.
"""
RUN_LENGTH_FIRST = 16
RUN_LENGTH_MAX = 256
QUICK_S = 0.25
"""If a round trip is faster than this, the next may carry twice as many attempts, and otherwise half as many.

Round trips must stay short, because all their attempts share one timeout.
"""

_NUMBER = "fencepost_attempt"
_CAN_RETURN = frozenset({"insert", "update", "delete"})
_END = re.compile(r"[\s;]*\Z")


class Runs:
    """The batched form of a statement, on one connection at a time."""

    def __init__(self, numbered: Numbered, clock_s: Callable[[], float] = time.monotonic) -> None:
        self._sql = _numbering(numbered)
        """The SQL of the batched statement; empty if the statement cannot be batched."""
        self._prepared: Any = None
        self._names: list[str] = []
        self._length = RUN_LENGTH_FIRST
        self._clock_s = clock_s

    @property
    def length_max(self) -> int:
        """The most attempts that may be sent in one round trip."""
        return self._length if self._sql else 1

    def forget(self) -> None:
        self._prepared = None

    async def prepare(self, connection: Any) -> None:
        """Prepare once per connection. Raises the server's errors; a permanent one also turns batching off."""
        if self._prepared is not None:
            return
        try:
            prepared = await connection.prepare(self._sql)
        except Exception as error:
            if cause_of(error) not in (Cause.SERVER, Cause.CONTENTION):
                # The server rejects the batched SQL, so stop batching. For example, a rewrite rule (CREATE RULE) on the
                # table can forbid the added RETURNING clause.
                self._sql = ""
            raise
        self._names = result_keys([each.name for each in prepared.get_attributes()[:-1]])
        self._prepared = prepared

    async def send(self, values: Sequence[Sequence[Any]]) -> list[list[dict[str, Any]]]:
        """Execute once per set of values and return the rows of each, which are empty without RETURNING. Raises the
        first error."""
        began_s = self._clock_s()
        try:
            rows = await self._prepared.fetchmany([(*each, number) for number, each in enumerate(values)])
        except TimeoutError:
            self._length = 1
            raise
        took_s = self._clock_s() - began_s
        if took_s > QUICK_S:
            self._length = max(1, self._length // 2)
        elif len(values) >= self._length:
            self._length = min(2 * self._length, RUN_LENGTH_MAX)
        found: list[list[dict[str, Any]]] = [[] for _ in values]
        for row in rows:
            found[row[-1]].append(dict(zip(self._names, row.values(), strict=False)) if self._names else {})
        return found


def _numbering(numbered: Numbered) -> str:
    """Extend the statement to return its attempt's number as the last column. Empty if that is impossible.

    If the SQL contains the word RETURNING, that is assumed to start its last clause. If the assumption is wrong, the
    server rejects the extended statement.
    """
    words = numbered.words
    if not words or words[0] not in _CAN_RETURN:
        return ""
    column = f"${len(numbered.names) + 1}::bigint AS {_NUMBER}"
    # Append on a new line, because the user's SQL may end with a -- comment.
    return f"{_END.sub('', numbered.sql)}\n{', ' if 'returning' in words else 'RETURNING '}{column}"


def size_of(values: Sequence[Any]) -> int:
    """An upper estimate of the values' size on the wire."""
    size = 64
    for value in values:
        if isinstance(value, str):
            size += 8 + (len(value) if value.isascii() else 4 * len(value))
        elif isinstance(value, bytes):
            size += 8 + len(value)
        elif type(value) is not int and isinstance(value, list | tuple):
            size += size_of(value)
        else:
            size += 24
    return size
