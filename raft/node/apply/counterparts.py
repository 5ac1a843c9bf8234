"""What the log records about its counterparts: the sources and fences that also remember a part of its history.

The leader decides what a record says (``sources/agreement``), and the cluster's state machine only stores it.
The field names are part of the format.
"""

import re
from enum import StrEnum

from msgspec import Struct, field


class Loss(StrEnum):
    LOG = "log"
    """The log is another one than the counterpart has served, or an older copy."""
    RESTORE = "restore"
    """The log lacks rows because it was restored or recovered, or because the table was handed over to it."""
    DATABASE = "database"
    """The source's database has gone back in time."""


class Other(StrEnum):
    """Who has used the counterpart since this log did."""

    COPY = "copy"
    LOG = "log"
    UNKNOWN = "unknown"
    """A copy of this log or another log, of which only the token is known."""
    CLUSTER = "cluster"
    """The cluster that has handed the table over."""


class Disagreement(Struct, frozen=True, kw_only=True, omit_defaults=True):
    loss: Loss
    message: str = ""
    remedy: str = ""
    """At feature level 5, these two sentences stand in for the fields after ``lasting``."""
    evidence: str
    """Equal for two comparisons that have found the same thing."""
    incarnation: int
    index: int
    """The log's last index when this was found."""
    halts: bool = False
    """Whether the cluster takes no write and dispatches nothing."""
    lasting: bool = False
    """Whether the evidence may have been overwritten, so that a comparison which finds nothing does not end this."""
    other: Other | None = None
    other_incarnation: int = 0
    missing: int = 0
    """How many rows and cancellations the side that has gone back knows nothing of."""
    unfinished: int = 0
    """How many unfinished commands the other log had."""
    repeatable: int = 0
    """How many unfinished commands of this log the other log may have executed or cancelled."""
    emptied: bool = False
    """Whether the database has no stamp at all."""

    @property
    def seen_incarnation(self) -> int:
        """The other log's incarnation. A record of feature level 5 names the next one in its remedy."""
        named = re.search(r"--incarnation (\d+)", self.remedy) if self.remedy else None
        return int(named[1]) - 1 if named else self.other_incarnation


class Forgetting(Struct, frozen=True, array_like=True):
    """Delays the pruning of ledgers, which must recognise every command that a restore can read from kept rows."""

    prunable: int = 0
    """The commands below this log index were forgotten at least ``keep_rows`` ago."""
    next: int = 0
    since_ns: int = 0
    """The commands below ``next`` were forgotten by this time."""


class ReusableIds(Struct, frozen=True, array_like=True):
    """The ids that an older database may give out again, of the commands that have no receipt to tell their rows by."""

    index: int
    """A row is refused if it has the id of such a command up to this log index."""
    last_row: int | None = None
    """Only version 0.5.0 uses this."""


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
    reusable_ids: ReusableIds | None = field(default=None, name="suspects")
    disagreements: tuple[Disagreement, ...] = ()
    accepted: tuple[str, ...] = ()
    """The evidence of the disagreements that an operator accepted last."""
    retired: bool = False
    """Whether the source was renamed, or an operator has accepted its removal. Its record stays, in case it returns."""
    receipts_from: int = 0
    """Every command that was taken after a stamp with at least this serial has a receipt. 0 below feature level 6."""
    lead_ns: int = 0
    """The most by which a serial has been ahead of the cluster time at which it was issued. From feature level 6."""
    ledger_from: int | None = 0
    """The log index since which a resource has had a ledger; None while it is fenced without one. From level 6."""


class SetCounterpart(Struct, frozen=True, tag="counterpart", omit_defaults=True):
    """Replaces a record. It counts only in the term in which it was prepared, and needs feature level 5."""

    key: str
    """``source NAME``, ``resource NAME``, or ``table HISTORY`` for a table that a source has led to earlier."""
    term: int
    record: Counterpart
    by: str = ""
    note: str = ""
    """``by`` and ``note`` are set if an operator has accepted the record's disagreements."""
