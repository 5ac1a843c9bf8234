"""The proposals of a ``Log``, and their results. They are a stored format (docs/formats.md).

Version 1 of the machine takes only ``Truncate`` and the kinds whose names begin with ``First``.
"""

from typing import Annotated

from msgspec import Meta, Struct

from ...api.records import APPEND_RECORDS_MAX, Append, Name, Offset


class FirstAppend(Struct, array_like=True, frozen=True, gc=False):
    id: Name
    records: Annotated[list[bytes], Meta(min_length=1, max_length=APPEND_RECORDS_MAX)]
    expected: Offset | None = None


class FirstAppends(Struct, tag="append", array_like=True):
    appends: list[FirstAppend]


class Appends(Struct, tag="write", array_like=True):
    appends: list[Append]
    incarnation: Offset = 0
    salt: Offset = 0
    """A random number. The first one of each incarnation goes into the keys of all its records."""


class Truncate(Struct, tag="truncate", array_like=True):
    before: Offset


class FirstSetCursor(Struct, tag="cursor", array_like=True):
    name: Name
    offset: Offset | None
    """None deletes the cursor."""
    time_ns: Offset = 0
    rewind: bool = False


class SetCursor(FirstSetCursor, tag="save"):
    incarnation: Offset = 0
    confirms: bool = False
    """Whether only to make the cursor valid for this incarnation. ``offset`` is then ignored."""
    stream: str = ""


class Convert(Struct, tag="convert", array_like=True):
    """Moves some ids from the table of version 1 into the index."""


class Begin(Struct, tag="begin", array_like=True):
    """Creates a delivery, unless it exists."""

    name: Name
    at_end: bool
    incarnation: Offset
    declared: list[Name]
    """All deliveries of the proposing node. If the log has another, this one may be that under a new name."""


class Advance(Struct, tag="advance", array_like=True):
    name: Name
    round: Offset
    offset: Offset


class Confirm(Struct, tag="confirm", array_like=True):
    name: Name
    incarnation: Offset


class Rewind(Struct, tag="rewind", array_like=True):
    name: Name
    round: Offset
    start: Offset
    incarnation: Offset


class Forget(Struct, tag="forget", array_like=True):
    name: Name


DeliveryChange = Begin | Advance | Confirm | Rewind | Forget
Change = FirstAppends | Appends | Truncate | FirstSetCursor | SetCursor | Convert | DeliveryChange


class Position(Struct, omit_defaults=True):
    """``offset`` is a cursor's or delivery's, or the first one left by a truncation. ``last`` is the log's last."""

    offset: int | None
    last: int
    is_restored: bool = False


def in_second_form(change: Change) -> Change:
    if type(change) is FirstAppends:
        return Appends([Append(each.id, each.records, each.expected) for each in change.appends])
    if type(change) is FirstSetCursor:
        return SetCursor(change.name, change.offset, change.time_ns, change.rewind)
    return change
