"""What the parts of a node observe. They draw no conclusions; :func:`~.findings.assess` does."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ...raft.core.messages import Stalled
from ...raft.node.apply.verdicts import MachineRecord
from ...raft.reports import Clocks, Pause
from ..state.record import CommandRecord
from ..state.state import Contradiction
from ..status import STALL_AFTER_NS, Cause, Exposure
from .node_facts import NodeFacts


class Waiting(NamedTuple):
    """A due command, and the time since which nothing excuses its lack of progress."""

    command: CommandRecord
    since_ns: int


class Hold(NamedTuple):
    """Why a relay leaves the due rows of a resource in the table."""

    reason: str
    full: str
    """The resource that lacks room: that of the rows, or that of their follow-ups."""
    relayed_ns: int
    """When the relay last took a row of their resource, or else when it started."""
    since_ns: int
    """Since when the relay has left rows in the table because of the resource ``full``."""


class UnusableEffect(NamedTuple):
    """An effect that cannot be executed as it is defined."""

    effect: str
    reason: str
    waiting: CommandRecord | None
    """One of the due commands that wait for this effect, if there are any."""


@dataclass(slots=True, kw_only=True)
class CallFacts:
    """The outcomes of a resource's recent calls."""

    last_error: Cause
    attempts: int
    transient_failures: int
    rejections_in_a_row: int
    last_call_failed: bool
    was_ok: bool
    """Whether the previous assessment found the resource ``ok``."""
    has_new_failure: bool
    """Whether an attempt has failed transiently since the previous assessment."""
    turned_away: CommandRecord | None
    """An unfinished command for which the resource has repeatedly not been ready."""


@dataclass(slots=True, kw_only=True)
class DispatchFacts:
    """What the leader sees of a resource that it defines."""

    calls: CallFacts
    due: int
    in_flight: int
    interval_ns: int
    """The rate limit's time between attempts."""
    activation: str
    inactive_ns: int
    unreachable: bool
    target_down: bool
    breaker_holds: bool
    loop_blocked_s: float
    overdue_call: str
    """The operation id of a call that its timeout has not ended."""
    unread_source: str
    """A source that has to be read for cancellations before a due command may start."""
    undefined_effect: str
    unusable_effects: Sequence[UnusableEffect] = ()
    unknown_fields: Sequence[tuple[CommandRecord, str, int]] = ()
    """For the commands that wait for a newer handler: one of them, its error, and how many have that error."""
    held: Cause | None = None
    """Why no command starts on the server that the resource's ledger reaches, and for how long that has been so."""
    held_ns: int = 0
    restored_lane: str = ""
    """A lane that has been waiting for the queries that follow a restore."""
    withheld: CommandRecord | None = None
    """A due command that must not start because the log or a database has gone back in time."""
    obstacle: CommandRecord | None
    """A blocked or failing command that keeps a due command of its lane waiting."""
    exposures: Sequence[Exposure] = ()


@dataclass(slots=True, kw_only=True)
class ResourceFacts:
    """There is one for every name that is defined or has commands."""

    defined: bool = True
    pending: int = 0
    dead: int = 0
    in_doubt: int = 0
    pause: Pause | None = None
    dispatch: DispatchFacts | None = None
    longest_wait: Waiting | None = None
    explanation: str = ""
    """What the command of ``longest_wait`` is waiting for."""
    moved_ns: int = 0
    """When an attempt last ended one of its commands, or when its last pause ended."""
    failed_follow_ups: Collection[CommandRecord] = ()
    """The follow-ups that have failed, and that no operator has redriven or discarded."""
    may_redrive_first: bool = False
    """Whether the first of those can still be sent again."""
    backlog_used: float = 0.0
    """The largest share of any of its limits that is in use."""
    refused_lately: bool = False
    """Whether a submission or a proposal, as opposed to a source's row, was recently refused at one of its limits."""
    hung: str = ""
    """In a worker: says so if handlers that have timed out occupy all threads."""


@dataclass(slots=True, kw_only=True)
class SourceFacts:
    """There is one for every source that is defined, or that the cluster has read before."""

    defined: bool = True
    counted: bool = True
    """Whether this leader has counted the table's rows."""
    uncounted: str = ""
    """Why the rows cannot be counted, although the table can be read."""
    failure: Cause | None = None
    holding: Sequence[Hold] = ()
    feeds: Collection[str] = ()
    """The resources for which this leader has taken rows, or has left some in the table."""
    refused: int = 0
    first_refused: tuple[int, str] | None = None
    """The id and the error of the oldest refused row."""
    waiting_since_ns: int | None = None
    """The time since which a due row has not advanced, or else since which the table has not been read."""
    unread_tables: Sequence[str] = ()
    """The database's other outbox tables that have rows, and that no node reads."""
    exposures: Sequence[Exposure] = ()
    shortfall: Cause | None = None
    """What its tables lack for the comparison with the log, or for keeping rows and endings."""


class MemberFacts(NamedTuple):
    """What a node sees of a member."""

    votes: bool
    silent_ns: int
    behind: int
    """How many entries the member lacks. Only a leader knows that."""
    restarts: int = 0
    """How often the member has been started again since it last stayed up."""
    restarting_ns: int = 0
    """The time since the first of those starts."""


class Stranded(NamedTuple):
    """What a leader knows of the voters, if none that is connected has a usable state of the application's machine."""

    absent: Sequence[str]
    differing: Sequence[str]
    """Those that still have their own state, which is not the cluster's."""
    failing: Sequence[str]
    """Those whose program cannot apply an entry."""


@dataclass(slots=True, kw_only=True)
class Facts:
    now_ns: int = 0
    stall_after_ns: int = STALL_AFTER_NS
    cluster_id: str = ""
    catching_up: bool = False
    """Whether a new leader has yet to apply its log, or to measure the progress of its commands."""
    queued_since_ns: int | None = None
    """Since when the first follow-up, or the first item that a state machine has enqueued, has waited for its index."""
    overbooked: Sequence[str] = ()
    """The resources that have so many scheduled commands that the leader refuses proposals."""
    time_error_ns: int = 0
    """How far cluster time is ahead of the clocks, or (negative) behind them, if the leader cannot correct that."""
    resources: Mapping[str, ResourceFacts] = field(default_factory=dict)
    sources: Mapping[str, SourceFacts] = field(default_factory=dict)
    disagreements: Sequence[tuple[str, str, str, str, bool]] = ()
    """For each source or fence that contradicts the log: subject, name, message, remedy, and whether work is halted."""
    lost_effects: Mapping[str, Cause] = field(default_factory=dict)
    contradictions: Collection[Contradiction] = ()
    stalled_nodes: Mapping[str, Stalled] = field(default_factory=dict)
    """The reports of the members that apply no entries or lag."""
    stranded: Stranded | None = None
    unmet_switch: tuple[str, str] | None = None
    """Why the cluster has not switched to ``apply_on="leader"`` although all members ask for it, and the remedy."""
    machine: MachineRecord = field(default_factory=MachineRecord)
    machine_version: int = 1
    history_conflicts: Mapping[str, str] = field(default_factory=dict)
    """The reason why a node's history is not the cluster's, by node."""
    strangers: Sequence[str] = ()
    """The peers in the settings of a node that was founded alone, while it is the only member."""
    nodes: Sequence[NodeFacts] = ()
    members: Mapping[str, MemberFacts] = field(default_factory=dict)
    clocks: Clocks | None = None
    lasted_ns: Mapping[tuple[str, str], int] = field(default_factory=dict)
    """For how long there has been a finding about a node, by node and cause."""
