"""Values returned by the embedding API."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from ..base.token import FencingToken
from .calls.enqueued_commands import EnqueuedCommand


class _HasCommands:
    """Holds ``Applied.commands`` outside the fields, because programs serialise those and a handle cannot be."""

    __slots__ = ("_commands",)


@dataclass(frozen=True, slots=True)
class Applied[R](_HasCommands):
    """The result of a committed and applied proposal."""

    result: R
    index: int
    """Log index of the first proposal with this id."""
    term: int
    replayed: bool
    """True if the id had already been applied: ``result`` is the original result and the state is unchanged."""

    @property
    def commands(self) -> tuple[EnqueuedCommand, ...]:
        """The commands that ``apply`` has enqueued, in that order. A copy of this object has none."""
        return getattr(self, "_commands", ())


@dataclass(frozen=True, slots=True)
class LogEntry[C]:
    """A proposal that the state machine applied, with its position in the log."""

    index: int
    term: int
    time_ns: int
    """Cluster time, nanoseconds since the Unix epoch."""
    operation_id: str
    """Empty if the proposal had no id."""
    command: C
    """The proposal, as ``apply`` received it."""


@dataclass(frozen=True, slots=True)
class Leadership:
    """A node's view of the current leader."""

    leader: str
    """The leader's node id; empty if unknown."""
    term: int
    leads: bool
    """True if this node is the leader and has applied all entries committed in earlier terms."""
    token: FencingToken | None
    """The fencing token ``(incarnation, term)`` if ``leads``, otherwise None."""
    _holds: Callable[[int], bool] = field(repr=False, compare=False)

    def holds(self) -> bool:
        """Whether this node is still the leader in this term, with a valid lease.

        Check it before each action to avoid rejected writes. Safety still depends on the resource checking the token
        (docs/guarantees.md).
        """
        return self.leads and self._holds(self.term)


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node's status at one moment."""

    node_id: str
    role: str
    """``follower``, ``pre-candidate``, ``candidate``, ``leader`` or ``stopped``."""
    term: int
    leader: str
    """The leader's node id; empty if unknown."""
    commit_index: int
    applied_index: int
    age_s: float | None
    """Maximum age of a stale read on this node, in seconds; None if unknown."""
    voters: tuple[str, ...]
    learners: tuple[str, ...]
    resources: Mapping[str, str]
    """Each resource's activation state on this node, such as ``follower``, ``fencing`` or ``active``."""
    ready: bool
    """As ``/readyz``: a leader whose required resources are active, or a follower that has caught up."""
    incarnation: int = 1
    """Increases with each restore or forced recovery. A joining node needs this value in its :class:`NodeSettings`."""
    removed: bool = False
    """True once this node knows that it was removed from its cluster."""
    snapshot_error: str = ""
    """Why the state machine's last snapshot failed; empty if it did not. The log grows until one succeeds."""
    machine_version: int = 1
    """The cluster's version of the state machine, as far as this node has applied the log. It never falls."""
    version_held_back_by: Mapping[str, str] = field(default_factory=dict)
    """The members that keep the version below that of the newest program, each with the reason."""
    version_needs_cluster_upgrade: bool = False
    """False, since no version waits for ``fencepost cluster upgrade``."""
    stalled: str = ""
    """Why this node applies no entries; empty if it does. A stalled node still votes and forwards proposals."""
    failure: str = ""
    """The message of the error that has stopped this node; empty if none has. ``Node.stopped`` raises that error."""
    held: bool = False
    """Whether the cluster was restored or recovered, and waits for ``Node.release_cluster``."""


@dataclass(frozen=True, slots=True)
class Committed:
    """The log position of a committed outbox command."""

    index: int
    term: int
    replayed: bool
    """True if the id had already been committed."""
