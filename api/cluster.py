"""Admin methods that change the leader, raise the feature level, and list recent events."""

from msgspec import Struct

from ..base.principal import READ
from ..base.replies import Int64, Token
from ..raft.reports import Consistency
from .method import Query, QueryReply, Timed, change, method


class Leader(Struct, omit_defaults=True):
    """The leader after a transfer or step-down. `drained` says whether the running effects finished first."""

    leader: str
    term: Int64
    drained: bool | None = None


@change("cluster.transfer_leader", idempotent=False, while_halted=True)
class TransferLeader(Timed[Leader]):
    """Transfer leadership to `target`.

    By default, the leader chooses the voter with the highest `node.priority` that is fit to lead, or else the most
    up-to-date voter.
    """

    target: str = ""


@change("cluster.step_down", idempotent=False, while_halted=True)
class StepDown(Timed[Leader]):
    """Step down, and reply once there is a leader again. It may be the same node."""


class Upgrade(Struct):
    previous_level: int
    feature_level: int


@change("cluster.upgrade", idempotent=True, while_halted=True)
class UpgradeCluster(Timed[Upgrade]):
    """Raise the feature level to the highest that the leader supports."""

    dry_run: bool = False


class Stage(Struct):
    stage: str
    seconds: float


class Election(Struct):
    """An election, and how long each stage took until the new leader was active."""

    index: Int64
    time_ns: Int64
    node: str
    token: Token
    stages: list[Stage]


class Activation(Struct):
    """A leader took over a resource. `returned` counts the dispatched commands that went back to the queue."""

    index: Int64
    time_ns: Int64
    resource: str
    token: Token
    holder: str
    returned: int
    in_doubt: int


class RefusedAttempt(Struct):
    id: str
    attempt: int
    token: Token


class NodeEvent(Struct, omit_defaults=True):
    """An event that one node observed. The value of `event` determines which optional fields are set."""

    number: Int64
    time_ns: Int64
    event: str
    node: str
    term: Int64
    resource: str | None
    reason: str | None = None
    leader: str | None = None
    target: str | None = None
    voters: list[str] | None = None
    outgoing: list[str] | None = None
    learners: list[str] | None = None
    times: int | None = None
    attempts: list[RefusedAttempt] | None = None


class Events(QueryReply):
    elections: list[Election]
    activations: list[Activation]
    happened: list[NodeEvent]
    """The answering node's own events, such as stepping down."""


@method("events", READ, Consistency.STALE, while_cut_off=True)
class GetEvents(Query[Events]):
    """Show the elections and activations after a given log index, and this node's own events after a given event
    number."""

    after_index: int = 0
    after_number: int = 0
