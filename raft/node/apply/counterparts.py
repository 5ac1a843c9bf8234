"""What the log records about its counterparts: the sources and fences that also remember a part of its history.

The leader decides what a record says (``runtime/sources/agreement``), and the cluster's state machine only stores it.
The field names are part of the format.
"""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

STAMPS_LEVEL = 5
"""The feature level from which the log holds these records."""


class Loss(StrEnum):
    LOG = "log"
    """The log is another one than the counterpart has served, or an older copy."""
    RESTORE = "restore"
    """The log was restored or recovered, and lacks rows that were taken since."""
    DATABASE = "database"
    """The source's database has gone back in time."""


class Disagreement(Struct, frozen=True, kw_only=True, omit_defaults=True):
    loss: Loss
    message: str
    remedy: str
    evidence: str
    """Equal for two comparisons that have found the same thing."""
    incarnation: int
    index: int
    """The log's last index when this was found."""
    halts: bool = False
    """Whether the cluster takes no command and dispatches nothing."""
    lasting: bool = False
    """Whether the evidence may have been overwritten, so that a comparison which finds nothing does not end this."""


class Forgetting(Struct, frozen=True, array_like=True):
    """Delays the pruning of ledgers, which must recognise every command that a restore can read from kept rows."""

    prunable: int = 0
    """The commands below this log index were forgotten at least ``keep_rows`` ago."""
    next: int = 0
    since_ns: int = 0
    """The commands below ``next`` were forgotten by this time."""


class Suspects(Struct, frozen=True, array_like=True):
    """The rows that were in an older database's table when that was accepted. Some may not have been read yet."""

    index: int
    """They are refused if they have the id of a command up to this log index."""
    last_row: int | None = None
    """None until the relay has looked it up."""


class Counterpart(Struct, frozen=True, kw_only=True, omit_defaults=True):
    history: str = ""
    """The name under which the source knows this log."""
    incarnation: int = 0
    issued: int = 0
    """The serial of the latest stamp that the source may have. ``incarnation`` has issued it."""
    confirmed: int = 0
    """The serial of a stamp that the source is known to have stored."""
    taken: int = 0
    """How many rows the source has deleted with stamps up to ``issued``."""
    forgetting: Forgetting | None = None
    suspects: Suspects | None = None
    disagreements: tuple[Disagreement, ...] = ()
    accepted: tuple[str, ...] = ()
    """The evidence of the disagreements that an operator accepted last."""
    retired: bool = False
    """Whether the source was renamed, or an operator has accepted its removal. Its record stays, in case it returns."""


class SetCounterpart(Struct, frozen=True, tag="counterpart", omit_defaults=True):
    """Replaces a record. It counts only in the term in which it was prepared, and needs feature level 5."""

    key: str
    """``source NAME``, ``resource NAME``, or ``table HISTORY`` for a table that a source has led to earlier."""
    term: int
    record: Counterpart
    by: str = ""
    note: str = ""
    """``by`` and ``note`` are set if an operator has accepted the record's disagreements."""
