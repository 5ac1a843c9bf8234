"""What a node reports about itself. It stands apart from the leader's facts, because clients need only this."""

from collections.abc import Sequence

from msgspec import Struct

from ...base.replies import Int64


class Rewrite(Struct, frozen=True):
    """What a node has made of the request to shrink its file, which has the log index `index`.

    `state` is `waiting`, `running`, `done` or `failed`. `before_bytes` is 0 if the node no longer knows it.
    """

    index: Int64
    state: str
    before_bytes: Int64 = 0
    after_bytes: Int64 = 0
    reason: str = ""


class ChangedResult(Struct, frozen=True):
    """The first entry whose outcome was different when a node applied it a second time.

    `change` describes the difference, for example "has another result".
    """

    entry: Int64
    change: str


class Overruled(Struct, frozen=True):
    """A sign that the cluster may have kept the wrong state at this entry.

    Either the node gave way to a tie, a minority or an unconfirmed copy, or an operator has kept its state although it
    contradicts what callers were told. If it `is_apart`, another node has another result, and neither has given way.
    """

    entry: Int64
    reason: str
    is_apart: bool = False


class Drift(Struct, frozen=True):
    """How a node's outcomes compare with those that callers were told while the replicas were split.

    The node has compared the entries from ``since`` to ``through``. At least ``count`` of them had a different outcome,
    and ``first`` is the index of the first. Another ``unknown`` entries could not be compared.
    """

    since: int = 0
    through: int = 0
    count: int = 0
    first: int = 0
    unknown: int = 0


class Tables(Struct, frozen=True):
    """A hash of each table of a split replica, from the scan that began at ``index``. The key "" is the schema."""

    index: int
    hashes: dict[str, int]


class NodeFacts(Struct, kw_only=True, omit_defaults=True):
    """What a node says of itself. Nodes send this to each other as a map, so the field names are part of the format."""

    node: str
    definitions: str = ""
    giving_up: str = ""
    retention: str = ""
    timing: str = ""
    has_machine: bool | None = None
    low_disk: str = ""
    slow_disk: str = ""
    out_of_descriptors: str = ""
    snapshot_error: str = ""
    stuck_queries: Sequence[str] = ()
    differs_from: Sequence[str] = ()
    """The members whose latest state digest is not this node's."""
    problems: Sequence[str] = ()
    reload_error: str = ""
    needs_restart: Sequence[str] = ()
    loopback: str = ""
    tls_warnings: Sequence[str] = ()
    expires_soon: bool = False
    rewrite: Rewrite | None = None
    changed_result: ChangedResult | None = None
    overruled: Overruled | None = None
    drift: Drift | None = None
    tables: Tables | None = None
    results: Sequence[tuple[int, int, bytes]] = ()
    """The index, term and outcome of the latest proposals, unless the machine is a ``SqliteMachine``."""
    rivals: dict[str, str] = {}
    """The nodes of a second cluster of this id that dial this node, each with the reason."""
    priority: int = 0
    unfit: str = ""
    """Why this node should not be given leadership now. Only a node with a priority reports this."""
    reaches: Sequence[str] = ()
    """The members to which this node is connected in both directions. Only a node with a priority reports this."""
    requested_term: int = 0
    """The current term, if it resulted from a transfer or step-down that an operator requested from this node."""
    # Nodes that differ in these do not talk to each other. So only a client that asks all nodes can compare them.
    cluster_id: str = ""
    incarnation: str = ""
    origin: str = ""
    excluded: str = ""
    conflicts: dict[str, str] = {}
