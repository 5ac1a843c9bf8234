"""The proposals of a ``Log``, and their results. They are a stored format (docs/formats.md).

Version 1 of the machine has neither ``Convert`` nor the fields ``streams``, ``incarnation``, ``salt`` and ``confirms``.
"""

from msgspec import Struct

from ...api.records import Append, Name, Offset


class Appends(Struct, tag="append", array_like=True):
    appends: list[Append]
    incarnation: Offset = 0
    salt: Offset = 0
    """A random number. The first one of each incarnation goes into the keys of all its records."""


class Truncate(Struct, tag="truncate", array_like=True):
    before: Offset


class SetCursor(Struct, tag="cursor", array_like=True):
    name: Name
    offset: Offset | None
    """None deletes the cursor, unless ``confirms`` is set."""
    time_ns: Offset = 0
    rewind: bool = False
    incarnation: Offset = 0
    confirms: bool = False


class Convert(Struct, tag="convert", array_like=True):
    """Moves some ids from the table of version 1 into the index."""


Change = Appends | Truncate | SetCursor | Convert


class Position(Struct, omit_defaults=True):
    """``offset`` is a cursor's offset, or the first one left by a truncation. ``last`` is the log's last offset."""

    offset: int | None
    last: int
    is_restored: bool = False
