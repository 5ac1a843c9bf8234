"""The outbox's replicated state, without the rules that change it."""

from collections import OrderedDict, deque
from operator import attrgetter
from typing import NamedTuple

from msgspec import Struct

from ...base.levels import ARCHIVE_LEVEL, CAUSES_LEVEL
from .archive import Archive
from .backlog import Backlog, Unplaced
from .capture import Captures
from .causes import Causes
from .codec import Activation, BeginCancel, Election, Enqueued, LostEnding, Retention
from .command_state import CommandState
from .forgotten_ids import ForgottenIds
from .loss_table import LossTable
from .on_end import AnyOnEnd
from .record import TERMINAL, CommandRecord
from .rounds import Rounds
from .runs import Run
from .tables import ID_PARTS, INDEX_BITS, RecordsById, RecordsByIndex, Remembered

EVENTS_KEPT = 100
"""How many elections, and how many activations, the state remembers."""


class ElectionRecord(NamedTuple):
    index: int  # type: ignore[assignment]  # shadows tuple.index
    time_ns: int
    election: Election


class ActivationRecord(NamedTuple):
    index: int  # type: ignore[assignment]  # shadows tuple.index
    time_ns: int
    activation: Activation
    returned: int
    """How many of the earlier leaders' dispatched commands became ready to be dispatched again."""
    in_doubt: int


class Contradiction(NamedTuple):
    """A command that has taken effect, although it had ended in the state ``ending``."""

    operation_id: str
    resource: str
    ending: CommandState
    is_repeated: bool
    """Whether the command was sent again or replaced before its success was known."""


class Purge(Struct, frozen=True):
    """Describes the last time that forgotten commands were erased from the archive.

    It is stored as a map, so the field names are part of the format.
    """

    index: int = 0
    """The log index of the purge. Snapshots from this index on hold none of the erased commands."""
    time_ns: int = 0
    forgotten: int = 0
    """The total number of forgotten commands at the time of the purge."""
    log_index: int = 0
    """All the erased commands finished at or before this log index."""


class Spared(NamedTuple):
    """Which forgotten commands the resources' ledgers must still recognise, because a restore can bring them back."""

    prunable: int = 0
    """The commands below this log index were forgotten at least ``SPARED_NS`` ago."""
    next: int = 0
    since_ns: int = 0
    """The commands below ``next`` were forgotten by this time."""


class FollowUp(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A follow-up that has no log index yet, with the details of how the original command ended.

    It is stored as a map, so the field names are part of the format.
    """

    id: str
    resource: str
    effect: str
    lane: str
    term: int
    time_ns: int
    command_id: str
    command_resource: str
    command_effect: str
    state: CommandState
    result: bytes
    error: str
    request: bytes
    metadata: dict[str, str] = {}


class OutboxState:
    """Plain data, changed only by the outbox's rules."""

    def __init__(self) -> None:
        self.level = 1
        """The cluster's feature level. If a level changed how an entry is applied, lower levels keep the
        old behaviour.
        """
        self.by_id = RecordsById()
        self.by_index = RecordsByIndex()
        """``by_id`` and ``by_index`` hold the *resident* commands: all that are not archived."""
        self.archive = Archive()
        self.commands = Remembered(self.by_id, self.archive)
        """Every command, by operation id."""
        self.unsealed = 0
        """The estimated bytes of the commands that have finished since commands were last moved to the archive."""
        self.unhashed: set[CommandRecord] = set()
        """Commands that the current entry has ended, and whose hashes are not in ``hash_sum`` yet. Most are archived at
        once, and then never need them. It is empty between entries."""
        self.inputs = 0
        """A running checksum of the applied entries. It covers compact commands, which have no hashes in the digest."""
        self.pending: dict[str, dict[int, CommandRecord]] = {}
        """Unfinished commands by resource and index, in the order of their lane positions."""
        self.put_back: list[CommandRecord] = []
        """The commands that a series of redrives has left out of that order. It is empty between batches of entries."""
        self.backlogs: dict[str, Backlog] = {}
        self.dead: dict[str, dict[int, CommandRecord]] = {}
        """By resource, then by index: the dead letters."""
        self.failed_follow_ups: dict[str, dict[int, CommandRecord]] = {}
        """By resource, then by index: the follow-ups that have failed. Like dead letters, they wait for an operator,
        and are neither archived nor forgotten until then. From feature level 6.
        """
        self.runs: dict[int, Run] = {}
        """By index: the runs of the unfinished commands whose history is full."""
        self.last_endings: dict[str, tuple[int, int]] = {}
        """By resource: when the command that an outcome ended last was due, and when it ended.

        Only health reads this and ``runs``. They are not part of the digest.
        """
        self.ended: deque[CommandRecord] = deque()
        """The finished commands that are not archived yet, in the order in which they finished."""
        self.retention = Retention()
        self.forgotten = 0
        """How many commands the retention has removed so far."""
        self.forgotten_ids_ns = 0
        """The latest timestamp in the id of any forgotten command. An unknown id up to this time may have been used."""
        self.forgotten_ids = ForgottenIds()
        self.spared = Spared()
        self.stable_ids_ns = 0
        """When the feature level rose from below 8 to 9 or higher, if follow-ups were defined by then; otherwise 0."""
        self.rounds = Rounds()
        """Counted only from feature level 8, and only if an effect has ever had ``on_end``."""
        self.purge = Purge()
        self.counts: dict[str, dict[CommandState, int]] = {}
        """By resource: how many commands are in each state."""
        self.tokens: dict[str, Activation] = {}
        """By resource: the activation with the highest token applied so far."""
        self.fenced_terms: dict[str, int] = {}
        """For each resource, the last term in which it was activated as ``fenced``. Empty below feature level 3."""
        self.strengthened: dict[str, int] = {}
        """For each resource, the index of the last activation that raised its guarantee. From feature level 4."""
        self.newer_endings: dict[str, str] = {}
        """Maps an undelivered follow-up's id to that of its command's next follow-up. From feature level 4."""
        self.on_end: dict[tuple[str, str], AnyOnEnd] = {}
        """The ``on_end`` definitions in force, by resource and effect."""
        self.incarnations: list[tuple[int, int]] = []
        """(log index, incarnation) of the first entry in which each incarnation recorded ``on_end`` definitions."""
        self.index_queue: OrderedDict[str, FollowUp | Enqueued] = OrderedDict()
        """What waits for a log index, by id, oldest first: follow-ups, and what a state machine has enqueued."""
        self.unplaced = Unplaced()
        self.placed = (0, 0)
        """The position of the state machine's last command or cancellation that has left that queue."""
        self.losses = LossTable()
        self.cancelling: dict[int, BeginCancel] = {}
        """The selections that are being cancelled, by the index of their entry. From feature level 8."""
        self.contradictions: dict[str, Contradiction] = {}
        """By operation id, oldest first, until an operator dismisses them. From feature level 8."""
        self.lost_endings: dict[str, LostEnding] = {}
        """By operation id, until a command with that id is enqueued or made as a follow-up. From feature level 9."""
        self.elections: deque[ElectionRecord] = deque(maxlen=EVENTS_KEPT)
        self.activations: deque[ActivationRecord] = deque(maxlen=EVENTS_KEPT)
        self.hash_sum = 0
        """The sum of hashes from which the digest is made (see ``state_digest``)."""
        self.cluster_time_ns = 0
        self.last_applied = 0
        """Index of the last outbox entry applied; entries of other kinds do not move it."""
        self.captures = Captures()
        """The views of this state that snapshots in progress are reading. They keep reading it even if
        it is replaced.
        """

    @property
    def compact(self) -> bool:
        """Whether the feature level allows compact command records and the archive."""
        return self.level >= ARCHIVE_LEVEL

    def stated(self, causes: Causes | None = ()) -> Causes | None:
        """What a new history row with these causes stores."""
        return causes if self.level >= CAUSES_LEVEL else None

    @property
    def incarnation(self) -> int:
        """The incarnation that recorded the ``on_end`` definitions; 0 if none has."""
        return self.incarnations[-1][1] if self.incarnations else 0

    def sort_pending(self, resource: str, *, recount: bool = True) -> None:
        """Bring ``pending`` into the order of the lane positions. This takes time in proportion to the backlog."""
        in_places = sorted(self.pending[resource].values(), key=attrgetter("lane_position"))
        self.pending[resource] = {command.index: command for command in in_places}
        if recount:
            self.backlogs[resource] = Backlog.of(in_places)

    @property
    def done_watermark(self) -> int:
        """Every command up to this lane position is finished or dead."""
        firsts = [next(iter(pending.values())).lane_position for pending in self.pending.values() if pending]
        return min(firsts) - 1 if firsts else self.last_applied

    @property
    def lowest_remembered(self) -> int:
        """The lowest log index of any remembered command, or else the index of the next entry."""
        return min(filter(None, (self.by_index.first(), self.archive.lowest_index())), default=self.last_applied + 1)

    @property
    def in_order(self) -> list[CommandRecord]:
        """The commands that are not archived, in log order."""
        return [command for part in self.by_index.parts.values() for command in part.values()]

    def counts_of(self, resource: str) -> dict[CommandState, int]:
        """The resource's command counts by state. For a new resource, this also creates its other tables."""
        counts = self.counts.get(resource)
        if counts is None:
            counts = self.counts[resource] = dict.fromkeys(CommandState, 0)
            self.pending[resource] = {}
            self.backlogs[resource] = Backlog()
            self.dead[resource] = {}
            self.failed_follow_ups[resource] = {}
        return counts

    def is_failed_follow_up(self, command: CommandRecord) -> bool:
        """Whether the command is a follow-up whose failure waits for an operator."""
        return command.index in self.failed_follow_ups.get(command.resource, ())

    def place_record(self, command: CommandRecord) -> None:
        """Add a command to all tables and counts."""
        self.by_id[command.operation_id] = command
        self.by_index[command.index] = command
        resource, state = command.resource, command.state
        self.counts_of(resource)[state] += 1
        if state not in TERMINAL:
            self.pending[resource][command.index] = command
            self.backlogs[resource].count(command, 1)
            self.backlogs[resource].track(command)
        elif state is CommandState.DEAD:
            self.dead[resource][command.index] = command

    def remove_records(self, commands: list[CommandRecord]) -> None:
        """Remove finished commands from ``by_id`` and ``by_index``."""
        if self.captures.active:
            for command in commands:
                self.captures.keep(command)
        by_id, by_index, mask = self.by_id.parts, self.by_index.parts, ID_PARTS - 1
        for command in commands:
            operation_id, index = command.operation_id, command.index
            part = by_index[index >> INDEX_BITS]
            del by_id[hash(operation_id) & mask][operation_id], part[index]
            if not part:
                del by_index[index >> INDEX_BITS]

    def discard(self) -> None:
        """Free the state in small steps. Freeing it at once would hold the GIL throughout."""
        self.by_index.discard()  # This does not empty the shards, which a snapshot in progress may still be reading.
        self.pending.clear()
        self.backlogs.clear()
        self.dead.clear()
        self.failed_follow_ups.clear()
        self.ended.clear()
        self.by_id.discard()
