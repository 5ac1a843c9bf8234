"""What the log records about the application's machine, from feature level 7 (docs/contributing/machines.md).

The leader decides what a record says (``machines/verdicts``), and the cluster's state machine only stores it.
The field names are part of the format.
"""

from msgspec import Struct
from msgspec.structs import replace

from ...core.entry import Entry

LISTED_MAX = 10
"""How many abandoned commands the state lists. It counts the others."""


class Admitted(Struct, frozen=True, tag="admitted", omit_defaults=True):
    """The program that all members have."""

    version: int
    features: tuple[int, ...]
    """Hashes of the kinds of command and their fields. Empty if the command's type does not tell them."""
    library: str
    """The version of SQLite."""
    rules: int
    votes: bool
    """Whether later entries are applied only once their outcome is settled."""
    on_leader: bool = False
    """Whether only the leader runs the program. Later proposals must be ``Recorded`` entries if this is true, and plain
    entries if it is false. An entry of the other form is void."""


class Settled(Struct, frozen=True, tag="settled"):
    """Every entry up to ``through`` has its outcome. ``marks`` describes those that follow ``after``."""

    after: int
    through: int
    marks: bytes
    build: str
    """The program that has computed the marks."""
    firm: bool
    """Whether a majority has computed these marks, not counting nodes whose state is a copy that no scan has
    checked."""


class Abandoned(Struct, frozen=True, tag="abandoned", omit_defaults=True):
    index: int
    error: str
    """Empty if an operator has listed the entry in ``skip_entries``."""
    version: int = 0
    """For a migration, the version to which it was to lead."""
    build: str = ""


class Split(Struct, frozen=True, tag="split"):
    """The replicas differ, and no majority says which is right. Earlier marks no longer count."""

    what: str


class Keep(Struct, frozen=True, tag="keep"):
    """An operator has chosen this node's state, so every other member takes a copy."""

    node: str


class Dismiss(Struct, frozen=True, tag="dismiss"):
    """An operator has seen the findings about the entries up to ``through``."""

    through: int


class AllowVersion(Struct, frozen=True, tag="allow-version"):
    version: int


class Scan(Struct, frozen=True, tag="scan"):
    """Each node hashes the slice of ``table`` behind the key ``after``. A pass begins with both empty."""

    table: str = ""
    after: bytes = b""


class Scanned(Struct, frozen=True, tag="scanned"):
    """A pass has ended."""

    firm: bool
    """Whether it has shown that the copies from before its start are right."""


class Shrink(Struct, frozen=True, tag="shrink"):
    """An operator wants each node to write its file anew. That changes no row."""


Verdict = Admitted | Settled | Abandoned | Split | Keep | Dismiss | AllowVersion | Scan | Scanned | Shrink


class MachineRecord(Struct, frozen=True, omit_defaults=True):
    admitted: Admitted | None = None
    settled: int = 0
    abandoned: tuple[Abandoned, ...] = ()
    """The latest commands that were abandoned and not dismissed."""
    abandoned_count: int = 0
    failed_migration: Abandoned | None = None
    allowed_version: int = 0
    split: str = ""
    split_index: int = 0
    """The index of the latest ``Split`` or ``Keep``. No difference that was found before it counts."""
    scan: Scan | None = None
    """The latest slice of the pass that is under way."""
    scan_index: int = 0
    pass_index: int = 0
    pass_ns: int = 0
    """With ``pass_index``, the entry at which the latest pass began."""
    compared_index: int = 0
    """A copy of the state that a node took before this index has been confirmed by a scan."""
    shrink_index: int = 0
    switch_index: int = 0
    """The index of the entry that last changed ``on_leader``. The first ``Admitted`` does not count as a change."""

    @property
    def on_leader(self) -> bool:
        return self.admitted is not None and self.admitted.on_leader


def record_after(record: MachineRecord, verdict: Verdict, entry: Entry) -> MachineRecord:
    match verdict:
        case Settled():
            return replace(record, settled=max(record.settled, verdict.through))
        case Admitted():
            switches = record.admitted is not None and verdict.on_leader != record.on_leader
            return replace(record, admitted=verdict, switch_index=entry.index if switches else record.switch_index)
        case Abandoned(version=0, error=""):
            return record
        case Abandoned(version=0):
            listed = (*record.abandoned, verdict)[-LISTED_MAX:]
            return replace(record, abandoned=listed, abandoned_count=record.abandoned_count + 1)
        case Abandoned():
            # The next try may come with another release, and the operator chooses its moment again.
            return replace(record, failed_migration=verdict, allowed_version=0)
        case Split(what):
            return replace(record, split=what, split_index=entry.index, scan=None)
        case Keep():
            return replace(record, split="", split_index=entry.index, scan=None)
        case Dismiss(through):
            return _dismissed(record, through)
        case AllowVersion(version):
            return replace(record, allowed_version=version)
        case Scan("", b""):
            return replace(record, scan=verdict, scan_index=entry.index, pass_index=entry.index, pass_ns=entry.time_ns)
        case Scan():
            return replace(record, scan=verdict, scan_index=entry.index)
        case Scanned(firm):
            return replace(record, scan=None, compared_index=record.pass_index if firm else record.compared_index)
        case Shrink():
            return replace(record, shrink_index=entry.index)


def _dismissed(record: MachineRecord, through: int) -> MachineRecord:
    """What has happened since the operator looked stays."""
    left, migration = tuple(each for each in record.abandoned if each.index > through), record.failed_migration
    is_compared_again = bool(record.split) and record.split_index <= through
    return replace(
        record,
        abandoned=left,
        abandoned_count=record.abandoned_count if left == record.abandoned else len(left),
        failed_migration=migration if migration and migration.index > through else None,
        split="" if is_compared_again else record.split,
        pass_ns=0 if is_compared_again else record.pass_ns,
    )
