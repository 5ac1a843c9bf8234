"""What a node reports about its resources. A field has a default if some versions do not send it."""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

from msgspec import UNSET, Struct, UnsetType

from ..base.replies import Int64, Token
from ..base.units import SECOND
from ..raft.reports import Pause

STALL_AFTER_NS = 600 * SECOND
"""The default time after which due work that has not advanced is no longer healthy."""
WARNING_SHARE = 0.75
"""A backlog is near its limit from this share on."""


class HealthState(StrEnum):
    """Whether work gets through to a resource, or comes in from a source."""

    OK = "ok"
    DEGRADED = "degraded"
    """Some calls fail, or some due work does not advance."""
    FAILING = "failing"
    """Nothing gets through."""
    PAUSED = "paused"
    """An operator has paused the resource."""


class Cause(NamedTuple):
    """Something that holds up work, and what an operator can do about it."""

    message: str
    remedy: str


class Severity(StrEnum):
    """How much a finding matters. The first three are the :class:`HealthState` of the same name."""

    FAILING = "failing"
    DEGRADED = "degraded"
    PAUSED = "paused"
    ATTENTION = "attention"
    """Something waits for a person. Only the strict check fails."""
    NOTICE = "notice"
    """No check fails."""


class Exposure(NamedTuple):
    """A way in which one role of a database can gain the rights of another through fencepost's objects."""

    severity: Severity
    message: str
    remedy: str


class Finding(Struct, frozen=True):
    """One reason why work may not get done.

    `subject` is `resource`, `source`, `node`, `cluster`, `log`, `cursor` or `delivery`, and `name` says which. `cause`
    is a short word for programs, such as `stalled` or `dead`; docs/reference/health.md lists them all. `command` is the
    id of the command that the finding is about, if there is one. A `node-stalled` finding names its `member`, and says
    whether that has a usable state and `only_lags`. An `echo` merely follows from a halt or a hold.
    """

    subject: str
    name: str
    severity: Severity
    cause: str
    message: str
    remedy: str = ""
    command: str = ""
    member: str = ""
    only_lags: bool = False
    echo: bool = False

    @property
    def state(self) -> HealthState:
        """The health that the finding leaves its subject."""
        return HealthState.__members__.get(self.severity.name, HealthState.OK)


def deciding(findings: Iterable[Finding], subject: str, name: str) -> Finding | None:
    """The finding that gives a subject its health, or None if that is ``ok``. The most severe must come first."""
    own = (each for each in findings if each.name == name and each.subject == subject)
    return next((each for each in own if each.state is not HealthState.OK), None)


class Health(Struct, kw_only=True):
    """The health as the leader sees it.

    `checked_ns` is the time of the last call, and `stale` means that this was over a minute ago. The two rates cover
    the last minute. `oldest_id` is the first unfinished command that is due, and it has been due since `oldest_ns`.
    `next_try_ns` is set while a breaker holds that command. A source counts rows as attempts.
    """

    state: HealthState
    since_ns: Int64
    checked_ns: Int64
    stale: bool = False
    last_error: str = ""
    last_error_ns: Int64 | None = None
    remedy: str = ""
    attempts_per_s: float = 0.0
    error_rate: float = 0.0
    oldest_id: str | None = None
    oldest_ns: Int64 | None = None
    next_try_ns: Int64 | None = None


class Mode(Struct):
    """A fence's mode and counters, as in ``ports.ModeReport``."""

    mode: str
    since_ns: int | None
    observed_ns: int | None
    unfenced: int
    would_reject: int
    last_unfenced_ns: int | None
    guarded: list[str]
    unguarded: list[str]


class Paused(Struct):
    """The reply to a pause or resume.

    `in_flight` counts the attempts that are still running, and `in_flight_ids` lists the operation ids of the first
    hundred.
    """

    resource: str
    paused: bool
    changed: bool
    waiting: int
    in_flight: int
    in_flight_ids: list[str]
    warnings: list[str]


class BlockedLane(Struct):
    """A blocked lane, the command that blocks it, and the number of commands waiting after that command."""

    lane: str
    reason: str
    id: str
    effect: str
    attempt: int
    error: str
    waiting: int
    cancel_requested: bool | UnsetType = UNSET
    invalid: bool | UnsetType = UNSET
    """Whether the command was invalid when a state machine enqueued it."""


class BlockedLanes(Struct):
    count: int
    lanes: list[BlockedLane]


class BacklogStatus(Struct, kw_only=True):
    """A resource's unfinished commands. Scheduled commands are counted separately, with the same limits.

    `scheduled` includes the commands behind them in their lanes. `used` is the largest fraction of any limit that is in
    use. At 0.75 `warning` is set, and at 1 new commands are refused as BUSY.
    """

    commands: int
    payload_bytes: int
    scheduled: int
    scheduled_bytes: int
    max_commands: int
    max_bytes: int
    used: float
    warning: bool


class ResourceActivation(NamedTuple):
    """The part of a :class:`ResourceStatus` that decides a node's readiness. It is much cheaper to compute.

    Its error is redacted, because anybody may read the probes.
    """

    activation: str
    reloading: bool
    required: bool
    last_error: str


class ResourceStatus(Struct, kw_only=True):
    kind: str
    guarantee: str
    guarantee_reason: str
    effects: list[str] | UnsetType = UNSET
    missing_effects: list[str] | UnsetType = UNSET
    """The resource's effects for which its workers have no handler. Only the leader reports this field."""
    warning: str | UnsetType = UNSET
    """A fault that does not stop the resource, such as a worker's skewed clock. Only the leader reports this field."""
    activation: str
    required: bool
    token: Token | None
    pending: int
    """All unfinished commands, including the `scheduled` ones."""
    scheduled: int = 0
    """The commands whose not-before time is still ahead. The first of them is due at `next_due_ns`."""
    next_due_ns: int | None = None
    backlog: BacklogStatus | None = None
    in_flight: int
    blocked_lanes: BlockedLanes | UnsetType = UNSET
    dead: int
    in_doubt: int
    stale_refusals: int
    claim_refused: bool | UnsetType = UNSET
    """Present if the resource has answered the leader's latest claim with a refusal."""
    fence_mode: Mode | None
    last_error: str
    health: Health | None = None
    """Only the leader measures a resource's health. Other nodes report None."""
    pause: Pause | None = None
    reloading: bool = False
    """Whether the resource is being drained or activated because its definition or secret has changed."""
    states: dict[str, int] | None = None
    """The number of remembered commands in each state."""
