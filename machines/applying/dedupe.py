"""The ids of applied proposals and their first results. This is replicated state."""

import uuid
from collections import deque
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from ...api.proposals.envelope import ProposalRetention, Status
from ...base.units import SECOND
from ...raft.core.contents import Volume
from .command_ids import CommandIds
from .dropped_ids import DroppedIds

_MS = 1_000_000
_UUID_LENGTH = 36
_RECORD_BYTES = 80
_DROPPED = "its result is no longer kept, because of ProposalRetention.result_bytes"

DELIVERED = 0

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
    reason_or_ids: str


class Ids:
    """Ids in the order they were applied. The oldest expire first.

    The newest have a record. From version 4 of the rules, the others stay in ``dropped`` until their time is over.
    """

    def __init__(self, records: Iterable[Remembered] = (), forgotten_ns: int = 0, forgotten_index: int = 0) -> None:
        """``forgotten_ns`` is the latest time at which an expired id was applied or created; 0 if none has expired."""
        self._order = deque(records)
        self._by_id = {record.operation_id: record for record in self._order}
        self._result_bytes = sum(map(_size_of, self._order))
        self._emptied = 0
        """This many of the oldest records are known to have no result."""
        self.forgotten_ns = forgotten_ns
        self.forgotten_index = forgotten_index
        """The log index of the newest expired id; 0 if none has expired since the cluster got feature level 7.

        Older snapshots cannot hold it, so before that level the nodes would not agree on it.
        """
        self.dropped = DroppedIds()
        self.commands = CommandIds()
        self.endings: dict[str, int] = {}
        """For each follow-up, ``DELIVERED`` or the lane position at which it was skipped. These do not expire."""

    def __len__(self) -> int:
        return len(self._order) + self.dropped.live

    @property
    def volumes(self) -> list[Volume]:
        return [*self.dropped.volumes, *self.commands.volumes]

    @property
    def last_index(self) -> int:
        return self._order[-1].index if self._order else 0

    @property
    def size_bytes(self) -> int:
        """Roughly the size of what each snapshot has to write again."""
        hashes = self.dropped.recent_bytes + self.commands.recent_bytes
        return self._result_bytes + _RECORD_BYTES * len(self._order) + hashes

    def find(self, operation_id: str) -> Remembered | None:
        return self._by_id.get(operation_id)

    def knows(self, operation_id: str) -> bool:
        """Whether the id is remembered, with or without its record. May read the disk."""
        return operation_id in self._by_id or (self.dropped.live > 0 and self.dropped.get(operation_id) is not None)

    def was_applied(self, operation_id: str, index: int) -> bool | None:
        """Whether the past entry at ``index``, which has this id, was applied. None if that is no longer known."""
        record = self._by_id.get(operation_id)
        if record is not None and record.index == index:
            return True
        # Records expire oldest first. So if an older record still exists, this entry's record cannot have expired, and
        # the entry was never applied.
        return False if self._order and self._order[0].index < index else None

    def is_expired(self, operation_id: str) -> bool:
        """Whether this unknown id may have been applied and then forgotten. Always False unless the id is a UUIDv7."""
        if not self.forgotten_ns:
            return False
        created_ns = _created_ns(operation_id)
        return created_ns is not None and created_ns <= self.forgotten_ns

    def may_have_forgotten_after(self, index: int) -> bool:
        """Whether the id of an entry with a higher index than this may have expired."""
        return self.forgotten_ns > 0 and (self.forgotten_index or self._order[0].index - 1) > index

    def remember(self, record: Remembered, retention: ProposalRetention, rules: int = 0) -> None:
        """Add a record, and drop older ones that exceed ``retention``.

        From version 1 of the rules, the limit of bytes drops only results. Their size can differ between two releases,
        and the nodes must still agree on which proposal is a repeat. From version 4, only its age ends an id.
        """
        self._by_id[record.operation_id] = record
        self._order.append(record)
        self._result_bytes += _size_of(record)
        oldest_ns, dropped = record.time_ns - retention.seconds * SECOND, self.dropped
        while dropped.spans and dropped.spans[0].end_s * SECOND <= oldest_ns:
            span = dropped.expire_oldest()
            self.forgotten_ns = max(self.forgotten_ns, span.newest_ns)
            self.forgotten_index = max(self.forgotten_index, span.last_index)
        while len(self._order) > 1 and (
            len(self._order) > retention.ids
            or (self._result_bytes > retention.result_bytes and not rules)
            or self._order[0].time_ns < oldest_ns
        ):
            old = self._order.popleft()
            self._emptied -= self._emptied > 0
            del self._by_id[name := old.operation_id]
            self._result_bytes -= _size_of(old)
            newest_ns = max(old.time_ns, min(_created_ns(name) or 0, old.time_ns + AHEAD_NS))
            if rules >= 4 and old.time_ns >= oldest_ns:
                dropped.keep(name, old.digest, old.status, old.index, old.time_ns, newest_ns, retention.seconds)
            else:
                self.forgotten_ns = max(self.forgotten_ns, newest_ns)
                self.forgotten_index = old.index if rules else 0
        if self._result_bytes > retention.result_bytes:
            self._drop_results(retention.result_bytes)

    def _drop_results(self, limit: int) -> None:
        while self._result_bytes > limit and self._emptied < len(self._order) - 1:
            if size := _size_of(record := self._order[self._emptied]):
                emptied = replace(record, status=int(Status.RESULT_LOST), result=b"", reason_or_ids=_DROPPED)
                self._order[self._emptied] = self._by_id[record.operation_id] = emptied
                self._result_bytes -= size
            self._emptied += 1

    def records(self) -> list[Remembered]:
        return list(self._order)


def may_return(operation_id: str, time_ns: int) -> bool:
    """Whether an id that is applied at this time counts as new once it has expired. A UUIDv7 is refused instead."""
    created_ns = _created_ns(operation_id)
    return created_ns is None or created_ns > time_ns + AHEAD_NS


def _size_of(record: Remembered) -> int:
    """The size of a result, with the ids of the commands that its proposal has enqueued."""
    return len(record.result) + (0 if record.status else len(record.reason_or_ids))


def _created_ns(operation_id: str) -> int | None:
    """The timestamp of a UUIDv7, or None for any other id."""
    if len(operation_id) != _UUID_LENGTH:
        return None
    try:
        value = uuid.UUID(operation_id)
    except ValueError:
        return None
    return (value.int >> 80) * _MS if value.version == 7 else None
