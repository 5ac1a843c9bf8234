"""The ids of applied proposals and their first results. This is replicated state."""

from __future__ import annotations

import uuid
from collections import deque
from collections.abc import Iterable
from itertools import islice

import msgspec

from ...base.units import SECOND
from .envelope import Retention

_MS = 1_000_000
_UUID_LENGTH = 36
_RECORD_BYTES = 80

AHEAD_NS = 60 * SECOND
"""How far an id's timestamp may be ahead of cluster time for the id to be recognised after it has expired.

Unknown ids no newer than the newest expired id are refused. Without this bound, one client with a very fast clock could
therefore cause every new id to be refused.
"""


class Remembered(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """There are many of these, so they are kept out of the garbage collector's passes, which block the loop."""

    operation_id: str
    digest: bytes
    """Digest of the encoded command."""
    index: int
    term: int
    time_ns: int
    """The cluster time at which the proposal was applied."""
    status: int
    result: bytes
    detail: str


class Ids:
    """Ids in the order they were applied. The oldest expire first."""

    def __init__(self, records: Iterable[Remembered] = (), forgotten_ns: int = 0) -> None:
        """``forgotten_ns`` is the latest time at which an expired id was applied or created; 0 if none has expired."""
        # The garbage collector skips a dict of such records, but would visit each item of a list or deque.
        self._by_id = {record.operation_id: record for record in records}
        self._next_to_expire: deque[Remembered] = deque()
        self._result_bytes = sum([len(record.result) for record in self._by_id.values()])
        self.forgotten_ns = forgotten_ns

    def __len__(self) -> int:
        return len(self._by_id)

    @property
    def last_index(self) -> int:
        return next(reversed(self._by_id.values())).index if self._by_id else 0

    @property
    def size_bytes(self) -> int:
        """Roughly the size of the records in a snapshot."""
        return self._result_bytes + _RECORD_BYTES * len(self._by_id)

    def find(self, operation_id: str) -> Remembered | None:
        return self._by_id.get(operation_id)

    def was_applied(self, operation_id: str, index: int) -> bool | None:
        """Whether the past entry at ``index``, which has this id, was applied. None if that is no longer known."""
        record = self._by_id.get(operation_id)
        if record is not None and record.index == index:
            return True
        # Records expire oldest first. So if an older record still exists, this entry's record cannot have expired, and
        # the entry was never applied.
        return False if self._by_id and self._oldest().index < index else None

    def is_expired(self, operation_id: str) -> bool:
        """Whether this unknown id may have been applied and then forgotten. Always False unless the id is a UUIDv7."""
        if not self.forgotten_ns:
            return False
        created_ns = _created_ns(operation_id)
        return created_ns is not None and created_ns <= self.forgotten_ns

    def remember(self, record: Remembered, retention: Retention) -> None:
        """Add a record, and drop older ones that exceed ``retention``."""
        self._by_id[record.operation_id] = record
        self._result_bytes += len(record.result)
        oldest_ns = record.time_ns - retention.seconds * SECOND
        while len(self._by_id) > 1 and (
            len(self._by_id) > retention.ids
            or self._result_bytes > retention.result_bytes
            or self._oldest().time_ns < oldest_ns
        ):
            forgotten = self._by_id.pop(self._oldest().operation_id)
            self._next_to_expire.popleft()
            self._result_bytes -= len(forgotten.result)
            created_ns = min(_created_ns(forgotten.operation_id) or 0, forgotten.time_ns + AHEAD_NS)
            self.forgotten_ns = max(self.forgotten_ns, forgotten.time_ns, created_ns)

    def _oldest(self) -> Remembered:
        if not self._next_to_expire:  # A dict finds its first item only after all deleted ones, so take many at once.
            self._next_to_expire.extend(islice(self._by_id.values(), 1 + len(self._by_id) // 64))
        return self._next_to_expire[0]

    def records(self) -> list[Remembered]:
        """Return a copy of the records."""
        return list(self._by_id.values())


def _created_ns(operation_id: str) -> int | None:
    """The timestamp of a UUIDv7, or None for any other id."""
    if len(operation_id) != _UUID_LENGTH:
        return None
    try:
        value = uuid.UUID(operation_id)
    except ValueError:
        return None
    return (value.int >> 80) * _MS if value.version == 7 else None
