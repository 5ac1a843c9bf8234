"""The state, the events and the actions of :func:`~.step.step`. They hold kinds, ids and numbers, and no sentences."""

from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto

from msgspec import Struct

from ...base.token import FencingToken
from ...outbox.resource import Guarantee
from ...outbox.state.codec import Losses
from ...outbox.state.loss_table import CommandLoss, LossTable, Lost
from ...outbox.state.record import CommandRecord
from ...raft.node.apply.counterparts import Counterpart, Disagreement
from ..table import Owner, SourceState, Stamp

_NO_RECORD = Counterpart()


RELEASE_KEY = "release"
"""The key of the record that releases a held cluster. Its ``incarnation`` is the released one. ``accepted`` lists the
sources that were released unchecked, for which the leader does not wait if they are unavailable.
"""


def source_key(name: str) -> str:
    return f"source {name}"


def resource_key(name: str) -> str:
    return f"resource {name}"


def server_key(resource: str) -> str:
    """The record of the server on which a resource's ledger was last checked. See ``servers``."""
    return f"server {resource}"


def new_rows_key(source: str) -> str:
    """The key of the record that lets new rows reuse the ids of the rows lost up to the stamp ``issued``."""
    return f"new-rows {source}"


class LogState(Struct, frozen=True):
    """What ``step`` knows about the log when it decides."""

    owner: Owner
    """The cluster's id, and the highest token that this log has issued."""
    index: int = 0
    now_ns: int = 0
    records: Mapping[str, Counterpart] = {}
    losses: LossTable = LossTable()
    guarantees: Mapping[str, Guarantee] = {}
    """The guarantee of each resource that this node defines."""
    vanished: Collection[str] = ()
    """The sources that were once read, and that this node does not define."""
    has_scopes: bool = False

    def record(self, key: str) -> Counterpart:
        return self.records.get(key, _NO_RECORD)

    def disagreements(self) -> list[tuple[str, Disagreement]]:
        return [(key, each) for key, record in self.records.items() for each in record.disagreements]


# -- events ---------------------------------------------------------------------------------------


class Event(Struct, frozen=True):
    """What ``step`` decides about. It has one rule for each subclass."""


class NodeStarts(Event, frozen=True):
    """A lone node is about to start. It has not applied its log, so ``LogState.now_ns`` is that of its last entry."""

    name: str
    source: SourceState


class SourceRead(Event, frozen=True):
    """A relay has read its source's claim and stamp, and has taken no row since."""

    name: str
    source: SourceState
    inherited: int = 0
    """How many commands this leader found unfinished. A newer copy of the log may have executed or cancelled them."""
    oldest_ns: int = 0
    """When the oldest unfinished command was submitted."""
    forgotten_ns: int = 0
    """Commands that finished up to this time may be forgotten."""
    recovered: int | None = None
    """How many rows :class:`ReadKeptRows` has brought back, or None if it has not been carried out yet."""


class RowsChecked(Event, frozen=True):
    """One page of the result of :class:`CheckRows`. ``present`` says by command whether the table has its row."""

    name: str
    lost: Lost
    present: Mapping[str, bool]


class LossesReviewed(Event, frozen=True):
    """The source has the stamp ``serial``. Each loss is paired with a serial from before the log took the lost row."""

    name: str
    serial: int
    losses: Sequence[tuple[CommandLoss, int]]


class KnownRowRead(Event, frozen=True):
    """A row of the source has the id of this command."""

    name: str
    command: CommandRecord


class ReusedIdRead(Event, frozen=True):
    """A row has the id of this command, and either the command's row is lost or a redone handler has enqueued it."""

    command: CommandRecord
    has_same_content: bool
    redone_index: int
    """If a handler that was executed again has enqueued the row, the log index of its first execution; else 0."""
    is_cancelled: bool
    """Whether the source has a cancellation of that id."""


class LedgerAnswered(Event, frozen=True):
    name: str
    server: str
    sources: Mapping[str, str]
    """By source, the server on which this leader has last compared it; empty if it has not."""
    confirmed: Collection[str]
    """The sources whose addresses were checked after the ledger reached its server, and have not moved."""


class StampWanted(Event, frozen=True):
    """A relay needs a new stamp to delete ``rows`` rows, whose commands are committed. The table has ``stored``."""

    name: str
    stored: Stamp
    rows: int
    unfinished: int
    holder: str
    keep_ns: int = 0
    remembers_from: int = 0


class StampStored(Event, frozen=True):
    name: str
    stamp: Stamp


class ClaimRefused(Event, frozen=True):
    """A resource has refused this leader. ``fence`` is its token if known, and ``active`` the last one in the log."""

    name: str
    fence: FencingToken | None
    active: FencingToken | None
    by_member: bool
    """Whether the fence's holder ran on one of this cluster's data directories, or on a copy of one."""
    inherited: int


class ClaimAccepted(Event, frozen=True):
    name: str
    has_ledger: bool


class DispatchWanted(Event, frozen=True):
    unanswered: Collection[str] = ()
    """After a start of all nodes, the sources that have neither answered nor failed."""
    unread: Collection[str] = ()
    """After a restore, the sources whose kept rows have not been read."""
    checking: Collection[str] = ()
    """The sources that have gone back in time, and whose lost rows are not all recorded yet."""
    patient: bool = False
    """Whether the leader is still new enough to wait for a silent source."""
    undelivered: Collection[str] = ()
    """After a release, the sources whose waiting cancellations have not been delivered."""


class CommandDue(Event, frozen=True):
    command: CommandRecord


class OperatorAccepts(Event, frozen=True):
    name: str
    """A source or a resource; empty for all."""
    takes_new_rows: bool = False


# -- actions, each of which begins when the one before it is durable ------------------------------


class Why(Enum):
    DISAGREEMENT = auto()
    OTHER_CLUSTER = auto()
    KEPT_DIRECTORY = auto()
    COMPARING = auto()
    KEPT_ROWS_UNREAD = auto()
    CANCELLATIONS_UNREAD = auto()
    ROW_LOST = auto()
    ID_OF_LOST_ROW = auto()
    ID_MAY_BE_REUSED = auto()
    EFFECT_LOST = auto()
    SERVER_UNCOMPARED = auto()
    SERVERS_DIFFER = auto()


class Refuse(Struct, frozen=True):
    """What the event has asked for must not happen. ``key`` names the counterpart that is the cause."""

    why: Why
    key: str = ""
    disagreement: Disagreement | None = None
    source: SourceState = SourceState()
    operation_id: str = ""


class Store(Struct, frozen=True):
    """Commit this record. If the log has it already, that is skipped unless ``proves_leadership`` is set."""

    key: str
    record: Counterpart
    proves_leadership: bool = False


class Claim(Struct, frozen=True):
    """Replace the table's claim by this leader's."""


class ReadKeptRows(Struct, frozen=True):
    """Enter the rows that were kept after the stamp ``since``, and then compare again."""

    since: int


class CheckRows(Struct, frozen=True):
    """Look for the rows that the log has taken from one of ``tables`` since the stamp ``serial`` was issued."""

    tables: Collection[int]
    serial: int
    since_ns: int
    """Their commands were not submitted before this time."""
    went_back: bool
    """Whether the source is known to have lost a stamp."""


class RenewStamp(Struct, frozen=True):
    """Store a new stamp before any row is taken."""


class UseStamp(Struct, frozen=True):
    stamp: Stamp


class StepDown(Struct, frozen=True):
    """Give up leadership, so that further elections raise the term above that of the fence."""


class Rename(Struct, frozen=True):
    """The row asks for other work than the command with its id. Give the row this new id, and read it again."""

    operation_id: str


class Repeat(Struct, frozen=True):
    """Delete the row without submitting it, because the log's command with its id does the same work."""


Action = Refuse | Store | Losses | Claim | ReadKeptRows | CheckRows | RenewStamp | UseStamp | StepDown | Rename | Repeat
