"""What the writers, the operator and the targets of the deliveries have seen, in the order in which they saw it."""

from typing import NamedTuple

from msgspec import Struct

PROJECTION, HOOK, PART = "projection", "hook", "part"
PREFIXES = {PROJECTION: "", HOOK: "", PART: "b"}
"""The deliveries. The first goes to the fenced projection, and the others share the keyed stub."""


class Row(NamedTuple):
    """A record as a target gets it."""

    offset: int
    name: str
    stream: str
    version: int
    key: str


class Stored(Struct, frozen=True):
    """An append was acknowledged. ``key`` is empty if the record was truncated before its writer could read it."""

    offset: int
    name: str
    stream: str
    key: str


class Taken(Struct, frozen=True):
    """The stub has applied a request, because it did not know the id."""

    delivery: str
    id: str
    row: Row


class Projected(Struct, frozen=True):
    """The projection's rows, in the order in which they took effect."""

    rows: list[Row]


class Looked(Struct, frozen=True):
    """One answer of ``info``: the first offset that is left, and the offset of each delivery."""

    first: int
    offsets: dict[str, int]


class Rebuilt(Struct, frozen=True):
    """A rebuild has succeeded, and its resource is still paused. The log has since reached ``last``."""

    delivery: str
    start: int
    last: int


class Restored(Struct, frozen=True):
    """The restored log ends at ``last``. No writer is at work."""

    last: int


class Confirming(Struct, frozen=True):
    delivery: str


class Settled(Struct, frozen=True):
    """The writers have ended at ``last``, and the deliveries had time to finish. ``rows`` are the projection's."""

    last: int
    rows: list[Row]
    findings: list[str] = []
    """What the status still reports of the deliveries."""


Event = Stored | Taken | Projected | Looked | Rebuilt | Restored | Confirming | Settled
