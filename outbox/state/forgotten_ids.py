"""Remembers the ids of forgotten commands, so that none of them is taken for a new one. Needs feature level 9."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from ...raft.core.contents import Volume
from ...raft.core.id_index import IdIndex, StoredIndex
from .on_end import is_follow_up_id
from .operation_id import believed_time_ns, has_uuid_variant
from .related_ids import is_derived

DAY_NS = 86_400 * 1_000_000_000
FIRST_VOLUME = 10**15
"""The archive's volumes have the numbers of their blocks, which never get this high."""

_LAST_DAY = (1 << 16) - 1
_OF_A_MACHINE = re.compile(r"((entry|proposal)-\d+-[0-9a-f]{16}|proposal-[0-9a-f]{32})-\d+\+*").fullmatch


def could_return(operation_id: str, finished_ns: int) -> bool:
    """Whether a caller could submit this id again, and only a record of it would show that it is old.

    A UUIDv7 is refused for its timestamp, unless that came from a clock that was far ahead. The ids that fencepost
    makes for follow-ups, and for what a machine or a database handler enqueues, are never made a second time.
    """
    if len(operation_id) < 26:  # This is only a shortcut: all those ids are longer.
        return True
    if believed_time_ns(operation_id, finished_ns) and has_uuid_variant(operation_id):
        return False
    return not (is_derived(operation_id) or is_follow_up_id(operation_id) or _OF_A_MACHINE(operation_id))


class StoredIds(NamedTuple):
    last_ns: int
    ids: StoredIndex


class ForgottenIds(IdIndex):
    """The value of an id is the day, counted from 1970 in UTC, on which its command finished."""

    def __init__(self) -> None:
        super().__init__("H", FIRST_VOLUME)
        self.last_ns = 0
        """When the last forgotten command finished, whether or not its id needed a hash."""

    def keep(self, ids: list[str], finished_ns: int) -> None:
        self.last_ns = max(self.last_ns, finished_ns)
        if ids:
            self.add(ids, day := min(finished_ns // DAY_NS, _LAST_DAY))
            # These ids must not begin below the floor, because the setting that raised it may have been removed.
            self.floor = min(self.floor, day)

    def oldest_end_ns(self) -> int:
        """A time by which all commands of the oldest day had finished."""
        return self.last_ns if self.floor >= _LAST_DAY else min((self.floor + 1) * DAY_NS, self.last_ns)

    def free_until(self, finished_ns: int) -> None:
        """Let go of the ids of the days that had ended by then, or of all ids if all their commands had."""
        if self.last_ns <= finished_ns:
            self.clear()
        self.floor = min(finished_ns // DAY_NS, _LAST_DAY)

    def stored(self) -> StoredIds:
        return StoredIds(self.last_ns, self.capture())

    def load(self, stored: StoredIds, volumes: Iterable[Volume]) -> None:
        self.last_ns = stored.last_ns
        self.restore(stored.ids, volumes)
