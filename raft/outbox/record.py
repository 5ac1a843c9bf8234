"""The replicated state of one command (docs/lifecycle.md)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, NamedTuple

from msgspec import Struct, field
from msgspec.structs import astuple

from ..core.command_state import CommandState
from ..core.token import FencingToken
from ..metadata import NO_METADATA
from .codec import Command, digest_fields

TERMINAL = frozenset({CommandState.SUCCEEDED, CommandState.FAILED, CommandState.DEAD, CommandState.CANCELLED})

AT_REST = TERMINAL | {CommandState.IN_DOUBT}
"""The states in which no attempt is scheduled, so waiting clients are answered."""

FINAL = TERMINAL - {CommandState.DEAD}
"""Only commands in these states are archived and forgotten. They never change again, unless a failed one is redriven.
"""


class HistoryRow(NamedTuple):
    """One transition of a command, and the entry that caused it."""

    index: int  # type: ignore[assignment]  # shadows tuple.index
    time_ns: int
    state: str
    attempt: int
    token: FencingToken | None
    note: str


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
    """Empty exactly if the command is compact."""
    index: int
    term: int
    submitted_ns: int
    """Cluster time of the entry that committed it."""
    state: CommandState = CommandState.COMMITTED
    attempt: int = 0
    """The number of the last attempt; 0 before the first."""
    failures: int = 0
    """Attempts that count against the retry limit."""
    lost_attempts: int = 0
    """Attempts whose leader was lost before it recorded an outcome."""
    token: FencingToken | None = None
    """The token of the last attempt."""
    result: bytes = b""
    error: str = ""
    next_try_ns: int = 0
    finished_ns: int = 0
    rows: list[HistoryRow] = field(default_factory=list)
    """The stored history. While the command is compact, the list is shared and never changed in place."""
    lane_position: int = 0
    """The position in its lane: its index, or that of its latest redrive."""
    not_before_ns: int = 0
    deadline_ns: int = 0
    cancel_ns: int = 0
    """Cluster time of the cancellation request, or 0."""
    maybe_applied: bool = False
    """An unanswered attempt may have been applied, and later refusals cannot rule that out."""
    metadata: ClassVar[Mapping[str, str]] = NO_METADATA
    """A field only of :class:`RecordWithMetadata`, so other commands spend no memory or stored byte on it."""

    @property
    def digest(self) -> bytes:
        return self.stored_digest or digest_fields(self.resource, self.effect, self.lane, self.payload)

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
    """From feature level 3. It is stored with one more item, and is never compact."""

    metadata: dict[str, str] = {}  # type: ignore[misc]  # a class variable in the base


def attach_metadata(command: CommandRecord, metadata: Mapping[str, str]) -> CommandRecord:
    """A new, expanded command with this metadata. Call it before the command enters the state and its digest."""
    if not metadata:
        return command
    return RecordWithMetadata(*astuple(command), metadata=dict(metadata))  # type: ignore[misc]  # not repeated


def as_stored(command: RecordWithMetadata) -> CommandRecord:
    """Undo the decoding of a plain command as one with metadata, so that it is encoded as before."""
    return command if command.metadata else CommandRecord(*astuple(command)[:-1])
