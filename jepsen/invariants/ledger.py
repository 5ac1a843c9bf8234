"""The checker's record of a cluster's leaders and committed log. It is unrelated to the ledger at a resource."""

from collections.abc import Sequence
from typing import NamedTuple

from ...outbox.state.codec import (
    REDO,
    REDRIVE,
    SUBMIT,
    Command,
    Redo,
    Redrive,
    decode,
    encode,
    entry_type_of,
    receipt_in,
)
from ...raft.core.configuration import Configuration
from ...raft.core.entry import Entry, EntryKind
from .observed import Leadership, ObservedNode
from .reference import Reference
lazy from ..sim.world import World


class Commit(NamedTuple):
    """The newest commit. A quorum of ``configuration`` held every entry up to ``index``."""

    index: int  # type: ignore[assignment]  # the thesis's word; tuple.index is not used
    term: int
    """The term of the entry at ``index``."""
    configuration: Configuration
    by: str


class Ledger:
    """The checker's record of the cluster's leaders and committed entries.

    All properties share it, and only read it.
    """

    def __init__(self, world: World, incarnation: int = 1) -> None:
        self.world = world
        self.incarnation = incarnation
        self.forced_index = 0
        """The index of the configuration that a forced recovery appended, if any."""
        self.redriven: set[str] = set()
        """Ids for which a redrive was committed."""
        self.moved: set[str] = set()
        """Those of them that were sent to the end of their lanes."""
        self.put_back_at: dict[str, int] = {}
        """By id: the index of the latest redrive in place."""
        self.redone: set[str] = set()
        """Ids for which a redo of a lost effect was committed."""
        self.unknowable: set[str] = set()
        """The ids of commands whose state in the cluster may be wrong, because a restore or forced recovery lost log
        entries about them (docs/reference/going-back.md).
        """
        self.endings_kept_to = 0
        """After a restore: the backup or the source holds every ending up to this index of the lost log."""
        self.right_log: Ledger | None = None
        """If this cluster runs on the wrong disks: the log that it lacks, whose endings the source has kept."""
        self.failed_before: set[str] = set()
        """After a restore: the ids of the commands that had failed or become dead letters in the lost log."""
        self.nodes: dict[str, ObservedNode] = {}
        self.base = 0
        """Entries up to this index are committed, but their contents are unknown."""
        self.base_term = 0
        self.adopted_to = 0
        """Entries up to this index were already committed when the run began."""
        self.committed: list[Entry] = []
        """The committed entries after ``base``, as seen by the first node to commit them."""
        self.committed_in: list[int] = []
        """The term in which each entry of ``committed`` was committed."""
        self.commit: Commit | None = None
        self.leaderships: dict[int, Leadership] = {}
        """The leader of each term."""
        self.no_ops: dict[int, int] = {}
        """The index of each term's committed no-op."""
        self.commands: dict[int, Command] = {}
        """Every committed submission, including repeats, by index."""
        self.first_index: dict[str, int] = {}
        """The index at which each operation id was first committed."""
        self.reference = Reference(self)
        self.quorum_lost = False
        """Whether the disks of a majority were lost or altered, in which case committed entries may be gone."""

    @property
    def now_ns(self) -> int:
        return self.world.agenda.now_ns

    @property
    def last_index(self) -> int:
        """The highest index that is known to be committed."""
        return self.base + len(self.committed)

    def term_at(self, index: int) -> int:
        """The term of the committed entry at ``index``, or -1 if it is unknown."""
        place = index - self.base - 1
        if 0 <= place < len(self.committed):
            return self.committed[place].term
        return self.base_term if place == -1 else -1

    def entry(self, index: int) -> Entry | None:
        place = index - self.base - 1
        return self.committed[place] if 0 <= place < len(self.committed) else None

    def slice(self, first: int, last: int) -> list[Entry]:
        """The known committed entries with ``first <= index <= last``."""
        return self.committed[max(first - self.base - 1, 0) : max(last - self.base, 0)]

    def extend(self, entries: Sequence[Entry], term: int) -> None:
        """Append entries that were committed in ``term``."""
        self.committed += entries
        self.committed_in += [term] * len(entries)
        for entry in entries:
            if entry.kind == EntryKind.NO_OP:
                self.no_ops.setdefault(entry.term, entry.index)
            elif is_outbox(entry, REDRIVE) and isinstance(redrive := decode(entry.data), Redrive):
                self.redriven.add(redrive.operation_id)
                if redrive.in_place:
                    self.put_back_at[redrive.operation_id] = entry.index
                else:
                    self.moved.add(redrive.operation_id)
            elif is_outbox(entry, REDO) and isinstance(redo := decode(entry.data), Redo):
                self.redone.add(redo.operation_id)
            elif is_submission(entry):
                command = decode(entry.data)
                assert isinstance(command, Command)
                self.commands[entry.index] = command
                self.first_index.setdefault(command.operation_id, entry.index)

    def begin_at(self, index: int, term: int) -> None:
        """Treat the entries up to ``index`` as committed, with unknown contents."""
        self.base, self.base_term = index, term
        self.committed.clear()
        self.committed_in.clear()

    def successor(self, kept_index: int, kept_term: int, *, forced: bool) -> Ledger:
        """Create the checker's record for the cluster that follows a restore or forced recovery.

        ``kept_index`` and ``kept_term`` identify the last entry that survived. The new record lists the commands that
        were lost.
        """
        ledger = Ledger(self.world, self.incarnation + 1)
        ledger.right_log = self.right_log
        ledger.forced_index = kept_index + 1 if forced else 0
        ledger.redriven, ledger.moved = set(self.redriven), set(self.redriven)
        ledger.put_back_at = {name: index for name, index in self.put_back_at.items() if index <= kept_index}
        database = self.world.database
        # The leader keeps an ending before it stores a stamp of a later time.
        kept_ns = database.serial() if database and database.keep_ns else 0
        ledger.endings_kept_to = max([kept_index, *(each.index for each in self.committed if each.time_ns < kept_ns)])
        commands = self.reference.at_end().machine.commands.values()
        failed = {each.operation_id for each in commands if any(row.state in ("failed", "dead") for row in each.rows)}
        ledger.failed_before = self.failed_before | failed
        later = (name for name, index in self.first_index.items() if index > kept_index)
        ledger.unknowable = self.unknowable | {name for name in later if not (database and database.keeps(name))}
        lost = (decode(each.data) for each in self.slice(kept_index + 1, self.last_index) if is_outbox(each, REDRIVE))
        ledger.unknowable |= {each.operation_id for each in lost if isinstance(each, Redrive)}
        # A forced recovery can commit entries that the old cluster had overwritten. The state of any command may then
        # be wrong.
        if self.term_at(kept_index) != kept_term:
            ledger.unknowable |= {*self.first_index, *self.reference.at_end().machine.commands}
        return ledger

    def members(self) -> list[ObservedNode]:
        """The running members."""
        return [self.nodes[node.name] for node in self.world.members()]

    def holders(self, configuration: Configuration, index: int, term: int) -> list[str]:
        """The voters whose disks hold this entry durably, or held it until the test declared the disk lost."""
        voters = all_voters(configuration)
        return [name for name in voters if name in self.nodes and self.nodes[name].holds(index, term)]


def is_submission(entry: Entry) -> bool:
    return is_outbox(entry, SUBMIT)


def as_requested(entry: Entry) -> bytes:
    """The entry's data without the receipt that the leader adds to the command of a row."""
    return encode(decode(entry.data)) if is_submission(entry) and receipt_in(entry.data) else entry.data


def is_outbox(entry: Entry, kind: int) -> bool:
    return entry.kind == EntryKind.OUTBOX and len(entry.data) > 1 and entry_type_of(entry.data) == kind


def all_voters(configuration: Configuration) -> list[str]:
    return sorted({*configuration.voters, *configuration.outgoing})


def lacking(configuration: Configuration, holders: Sequence[str]) -> str:
    """Describe the set of voters (current or outgoing) of which ``holders`` are not a majority. Returns an empty string
    if ``holders`` are a quorum.
    """
    for part, voters in (("voters", configuration.voters), ("outgoing voters", configuration.outgoing)):
        if voters and len([name for name in voters if name in holders]) < len(voters) // 2 + 1:
            return f"{part} {', '.join(voters)}"
    return ""
