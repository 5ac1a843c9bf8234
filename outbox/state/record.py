"""The replicated state of one command (docs/lifecycle.md)."""

from collections.abc import Mapping
from typing import Any, ClassVar, NamedTuple

from msgspec import Struct, field
from msgspec.structs import astuple, replace

from ...base.metadata import NO_METADATA
from ...base.token import FencingToken
from .causes import Cause, Causes, kind_of
from .codec import Command, digest_fields
from .command_state import CommandState
from .phrases import stated_or_in

TERMINAL = frozenset({CommandState.SUCCEEDED, CommandState.FAILED, CommandState.DEAD, CommandState.CANCELLED})

AT_REST = TERMINAL | {CommandState.IN_DOUBT}
"""The states in which no attempt is scheduled, so waiting clients are answered."""

FINAL = TERMINAL - {CommandState.DEAD}
"""The states in which a command can be archived and forgotten.

Such a command never changes again, except that an operator can redrive a failed command, or redo a lost effect.
"""


class HistoryRow(NamedTuple):
    """One transition of a command, and the entry that caused it."""

    index: int  # type: ignore[assignment]  # shadows tuple.index
    time_ns: int
    state: str
    attempt: int
    token: FencingToken | None
    note: str
    stated: Causes | None = None
    """None below feature level 10, and in the rows of a compact record."""

    @property
    def causes(self) -> Causes:
        return stated_or_in(self.stated, self.note)


class CommandRecord(Struct, array_like=True, eq=False, gc=False, forbid_unknown_fields=True):
    """The replicated state of one command.

    Snapshots and blocks store these fields in this order. Nodes compare blocks, so a new field needs a new feature
    level.

    From feature level 2 a record is *compact* while its command is on course to succeed at the first attempt: its
    digest and first history row are derived, and it shares the other rows with its batch. Any other change *expands*
    it.
    """

    operation_id: str
    resource: str
    effect: str
    lane: str
    payload: bytes
    stored_digest: bytes
    """The digest of the command's resource, effect, lane and payload. It is empty only while the record is compact."""
    index: int
    term: int
    submitted_ns: int
    """The cluster time of the entry that submitted the command."""
    state: CommandState = CommandState.COMMITTED
    attempt: int = 0
    """The number of the last attempt; 0 before the first."""
    failures: int = 0
    """Attempts that count against the retry limit."""
    lost_attempts: int = 0
    """The number of attempts whose leader crashed or was deposed before it recorded an outcome."""
    token: FencingToken | None = None
    """The token of the last attempt."""
    result: bytes = b""
    error: str = ""
    next_try_ns: int = 0
    finished_ns: int = 0
    rows: list[HistoryRow] = field(default_factory=list)
    """The stored history. A compact record shares this list with its batch, so the list is then never mutated."""
    lane_position: int = 0
    """The command's position in its lane: the log index of its submission, or of the entry that moved it."""
    not_before_ns: int = 0
    deadline_ns: int = 0
    cancel_ns: int = 0
    """Cluster time of the cancellation request, or 0."""
    maybe_applied: bool = False
    """Whether an attempt without an answer may have been applied. Refusals of later attempts do not clear this."""
    metadata: ClassVar[Mapping[str, str]] = NO_METADATA
    """Empty here. Only :class:`RecordWithMetadata` has a real field, so that other commands need no space for it."""
    receipt: ClassVar[bytes] = b""
    """Likewise a real field only in :class:`RecordOfRow`."""

    @property
    def digest(self) -> bytes:
        return self.stored_digest or digest_fields(self.resource, self.effect, self.lane, self.payload)

    @property
    def waits_for_its_dispatch(self) -> bool:
        """Whether the command is executed only after its dispatch entry has committed, even at a fenced resource."""
        return self.deadline_ns > 0 or self.not_before_ns > 0

    @property
    def causes(self) -> Causes:
        """The causes of the command's latest change, and so of its ending if it has ended."""
        return stated_or_in(self.rows[-1].stated if self.rows else (), self.error, self.operation_id)

    def has_had(self, *causes: Cause, after: int = 0) -> bool:
        """Whether a history row with a log index above ``after`` has one of the causes."""
        return any(kind_of(each) in causes for row in self.rows if row.index > after for each in row.causes)

    def is_command(self, command: Command) -> bool:
        """Whether this record is for the same command. Comparing fields avoids hashing a large payload."""
        return (
            self.payload == command.payload
            and self.resource == command.resource
            and self.effect == command.effect
            and self.lane == command.lane
        )

    @property
    def history(self) -> list[HistoryRow]:
        if self.stored_digest:
            return self.rows
        return [HistoryRow(self.index, self.submitted_ns, CommandState.COMMITTED, 0, None, ""), *self.rows]


class RecordWithMetadata(CommandRecord):
    """The record of a command that has metadata. It needs feature level 3, and is never compact."""

    metadata: dict[str, str] = {}  # type: ignore[misc]  # a class variable in the base


class RecordOfRow(RecordWithMetadata):
    """The record of a command that has a receipt. It needs feature level 6, and can be compact without metadata."""

    receipt: bytes = b""  # type: ignore[misc]  # a class variable in the base


def attach_metadata(command: CommandRecord, metadata: Mapping[str, str], receipt: bytes = b"") -> CommandRecord:
    """A copy of a command with this metadata and receipt. Call this before adding the command to the state."""
    if not (metadata or receipt):
        return command
    fields: tuple[Any, ...] = (*astuple(command), dict(metadata), receipt)
    return RecordOfRow(*fields) if receipt else RecordWithMetadata(*fields[:-1])


def without_causes(command: CommandRecord) -> CommandRecord:
    """A copy that encodes as it must below feature level 10, where a history row has one field less."""
    rows: Any = [row[:-1] for row in command.rows]
    return replace(command, rows=rows)


def as_stored(command: RecordOfRow) -> CommandRecord:
    """Convert a decoded record back to the class that it had, so that it encodes to the same bytes."""
    if command.receipt:
        return command
    fields = astuple(command)
    return RecordWithMetadata(*fields[:-1]) if command.metadata else CommandRecord(*fields[:-2])
