"""The ids of proposals whose results were dropped before their time was over. This is replicated state.

An id's value in the index has, from the top: the end of its span in seconds, its status, and 28 bits of a check. The
check covers the id and the proposal, so neither a reused id nor one that merely shares a hash passes for a repeat.
"""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple
from zlib import crc32

from ...api.proposals.envelope import Status
from ...base.units import SECOND
from ...raft.core.id_index import RECENT_MIN, IdIndex

FIRST_VOLUME = 2 * 10**15
"""The volumes of the application's machine have this number or a higher one, and those of the outbox lower ones."""
SPANS = 1000
"""The retention is divided into this many spans, whose ids expire together. So an id lasts up to one span longer."""
SPAN_S_MAX = 3600

_CHECK_BITS = 28
_CHECK = (1 << _CHECK_BITS) - 1
_STATUSES = (Status.RESULT_LOST, Status.REJECTED, Status.ABANDONED, Status.INVALID)
_CODES = {int(status): code for code, status in enumerate(_STATUSES)} | {int(Status.APPLIED): 0}
_TIME_SHIFT = _CHECK_BITS + 2
_IDS_FOR_A_SHRINK = 64


class Span(NamedTuple):
    """The ids that were applied before ``end_s``, and after those of the previous span."""

    end_s: int
    ids: int
    last_index: int
    newest_ns: int
    """The latest time at which one of them was applied or created."""


class DroppedIds(IdIndex):
    def __init__(self) -> None:
        super().__init__("Q", FIRST_VOLUME)
        self.spans: deque[Span] = deque()
        self.live = 0
        """The number of ids in the spans. The index also holds expired ones, until it rewrites their volumes."""

    def continue_with(self, spans: Iterable[Span]) -> None:
        self.spans = deque(spans)
        self.live = sum([span.ids for span in self.spans])

    def status_of(self, operation_id: str, digest: bytes) -> Status | None:
        """What a proposal with this id and digest is told. None if the id is not here."""
        if (value := self.get(operation_id)) is None:
            return None
        is_same = value & _CHECK == _check_of(operation_id, digest)
        return _STATUSES[value >> _CHECK_BITS & 3] if is_same else Status.REUSED

    def keep(
        self, operation_id: str, digest: bytes, status: int, index: int, time_ns: int, newest_ns: int, seconds: int
    ) -> None:
        """Add the id of the entry with this index and time. ``seconds`` is the retention."""
        spans = self.spans
        if spans and time_ns < spans[-1].end_s * SECOND:
            end_s, ids, _, earlier_ns = spans[-1]
            spans[-1] = Span(end_s, ids + 1, index, max(earlier_ns, newest_ns))
        else:
            end_s = max(time_ns // SECOND, self.floor >> _TIME_SHIFT) + min(seconds // SPANS or 1, SPAN_S_MAX)
            spans.append(Span(end_s, 1, index, newest_ns))
        self.live += 1
        value = end_s << _TIME_SHIFT | _CODES[status] << _CHECK_BITS | _check_of(operation_id, digest)
        self.add((operation_id,), value)
        self.settle()
        # After a peak, the few new ids would take months to cause a rewrite of every volume.
        if self.count > 2 * self.live + RECENT_MIN and not self.count % _IDS_FOR_A_SHRINK:
            self.shrink()

    def expire_oldest(self) -> Span:
        span = self.spans.popleft()
        self.live -= span.ids
        self.floor = span.end_s + 1 << _TIME_SHIFT
        if not self.spans:
            self.clear()
        return span


def _check_of(operation_id: str, digest: bytes) -> int:
    return crc32(digest, crc32(operation_id.encode())) & _CHECK
