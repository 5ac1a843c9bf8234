"""Records that commands may have been executed without a trace in the log (see ``outbox.state.uncertainty``).

A leader proposes these entries before any claim, expiry or cancellation of its term, so they are applied first.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from itertools import batched, chain, groupby, pairwise
from operator import attrgetter

from ...base.logs import get_logger
from ...base.token import FencingToken
from ..capabilities import capabilities, overlooks_repeats
from ..resource import Guarantee
from ..state.causes import Cause
from ..state.codec import ONLY_TO_CANCEL_NS, Cancel, Uncertain
from ..state.command_state import CommandState
from ..state.follow_ups import origin_of
from ..state.receipt import enqueuing_entry
from ..state.record import AT_REST, CommandRecord
from ..state.uncertainty import incarnation_start, is_of_earlier_record
from .context import EffectsContext, ManagedResource
from .policy import began_ns
from .proposing import propose
from .scans import Scan, in_slices

_LOG = get_logger("fencepost.effects")
_DEAD = CommandState.DEAD
_resource = attrgetter("resource")

MARKED_AT_ONCE = 256
"""The most commands that one entry marks as possibly applied."""


class UnrecordedAttempts:
    """Marks the commands that an earlier incarnation may have executed. Created once a leader has caught up.

    ``released`` is called with the commands whose deadlines may now be enforced. ``stopping`` is called with each
    command that is about to go in doubt, because a fenced resource could otherwise be called before that is applied.
    """

    def __init__(
        self,
        context: EffectsContext,
        token: FencingToken,
        released: Callable[[list[CommandRecord]], None],
        stopping: Callable[[CommandRecord], None],
    ) -> None:
        self._context = context
        self._token = token
        self._released = released
        self._stopping = stopping
        self._start = incarnation_start(context.machine, *token, self._now_ns())
        self._reached_ns = 0
        """The latest time that the earlier incarnation is known to have reached, from the stamps of its sources."""
        self._read_back: set[int] = set()
        """The indexes of the commands that were passed to :meth:`mark_late`."""
        self.repeated_entries: dict[int, int] = {}
        """The entries with an ending or a timer that an earlier incarnation may have applied too, and from when."""

    def _now_ns(self) -> int:
        loop = self._context.node_loop
        return loop.cluster_time_ns() + loop.time_uncertainty_ns()

    def scan_unfinished(self) -> Scan:
        """Mark the commands that an earlier incarnation may have executed. Pass others with a deadline
        to ``released``.
        """
        machine, start = self._context.machine, self._start
        marked: Counter[str] = Counter()
        for part in in_slices(chain(*map(dict.values, machine.pending.values()))):
            self._released([each for each in part if each.deadline_ns and not start.inherited(each)])
            self._mark_inherited(inherited := [*filter(start.inherited, part)] if start.term else [])
            marked.update(map(_resource, inherited))
            self._finish_cancellations(part)
            yield len(part)
        for resource, commands in marked.items():
            _LOG.warning("commands_uncertain_after_restore", resource=resource, commands=commands)

    def scan_dead(self) -> Scan:
        """Mark the inherited dead letters as possibly applied, since an earlier incarnation may have redriven them."""
        machine, start = self._context.machine, self._start
        for part in in_slices(chain(*map(dict.values, machine.dead.values())) if start.term else ()):
            dead = [each for each in part if each.state is _DEAD and start.inherited(each)]
            for _, group in groupby(dead, _resource):
                self._mark(list(group))
            yield len(part)

    def _finish_cancellations(self, commands: list[CommandRecord]) -> None:
        """A cancelled row is entered as a command that is never due, and the next entry cancels it. A backup may end
        between the two, and the source has deleted the cancellation since.
        """
        for each in commands:
            if each.term < self._start.term and each.not_before_ns == ONLY_TO_CANCEL_NS:
                cancel = Cancel(each.operation_id, self._token, False, "cancelled before the restore")
                propose(self._context.node_loop, cancel)

    def mark_if_inherited(self, command: CommandRecord) -> None:
        if self._start.inherited(command):
            self._mark_inherited([command])

    def _mark_inherited(self, commands: list[CommandRecord]) -> None:
        """A delivery's command that is not from the backup goes in doubt if its resource would see a new one."""

        def kind_of(each: CommandRecord) -> tuple[str, bool]:
            managed = self._context.resources.get(each.resource) if each.term >= self._start.term else None
            return each.resource, bool(managed and self._overlooks_repeat(managed, self._now_ns() - each.not_before_ns))

        for (_, in_doubt), group in groupby(commands, kind_of):
            self._mark(list(group), in_doubt=in_doubt)

    def mark_late(self, commands: list[CommandRecord]) -> None:
        """Mark those of these commands that have been due, although this incarnation has submitted them."""
        self._read_back.update(each.index for each in commands)
        self._mark_due(commands)

    def delivered(self, operation_id: str, entry_index: int) -> None:
        """The state machine has applied this ending or timer. It may have done so before the restore too, if the
        earlier incarnation had the timer or the ended command, and that was due or cancelled.
        """
        commands = self._context.machine.commands
        if not self._start.term or (delivery := commands.get(operation_id)) is None:
            return
        cause = commands.get(origin_of(delivery) or "") or delivery
        is_new = _is_doubt_of_restore(cause) and delivery.term >= self._start.term
        due_ns = cause.not_before_ns or cause.submitted_ns
        due_ns = min(due_ns, cause.cancel_ns or due_ns)
        if due_ns <= self._start.time_ns and not is_new and self._was_there_before(cause, due_ns):
            self.repeated_entries[entry_index] = due_ns

    def _was_there_before(self, command: CommandRecord, due_ns: int) -> bool:
        """Whether it is from the backup, from a kept row, or a later tick of a timer that is catching up."""
        if command.term < self._start.term:
            return True
        if (entry := enqueuing_entry(command.receipt)) is not None:
            return self.repeated_entries.get(entry, due_ns) < due_ns
        activations = self._context.machine.activations
        own = (each.time_ns for each in activations if each.activation.token.incarnation == self._token.incarnation)
        return command.submitted_ns <= min(own, default=0)

    def mark_new(self, commands: list[CommandRecord]) -> None:
        """Mark the new commands that an earlier incarnation may have made too.

        Those that ``repeated_entries`` have enqueued are marked only if their resource would not recognise a repeat.
        """
        if self._start.term:
            self._mark_inherited([*filter(is_of_earlier_record, commands)])
        for each in commands if self.repeated_entries else ():
            if (since_ns := self.repeated_entries.get(enqueuing_entry(each.receipt) or 0)) is None:
                continue
            managed, delay_ns = self._context.resources.get(each.resource), each.not_before_ns - each.submitted_ns
            was_due = since_ns + delay_ns <= self._start.time_ns
            if was_due and managed and self._overlooks_repeat(managed, self._now_ns() - since_ns - max(delay_ns, 0)):
                self._mark([each], in_doubt=True)

    @staticmethod
    def _overlooks_repeat(managed: ManagedResource, age_ns: int) -> bool:
        """Whether the resource would not recognise a command that it may have had this long ago."""
        has_forgotten = managed.resource.guarantee is Guarantee.KEYED and 0 < managed.definition.horizon_ns < age_ns
        return has_forgotten or overlooks_repeats(managed.resource)

    def reached(self, time_ns: int) -> None:
        """Take into account that the earlier incarnation ran until ``time_ns``, even if the clocks are behind that.

        Cluster time does not move, because a stamp may stem from a wrong clock.
        """
        if time_ns > max(self._reached_ns, self._now_ns()):
            self._reached_ns = time_ns
            _LOG.warning("clocks_behind_source", next_step="synchronise the clocks (NTP)")
            pending = chain(*map(dict.values, self._context.machine.pending.values()))
            self._mark_due([each for each in pending if each.term < self._start.term or each.index in self._read_back])

    def _mark_due(self, commands: list[CommandRecord]) -> None:
        now_ns = max(self._now_ns(), self._reached_ns)
        due = [each for each in commands if each.state not in AT_REST and each.not_before_ns <= now_ns]
        groups = defaultdict[tuple[str, bool], list[CommandRecord]](list)
        for each in due:
            if self._is_too_late(each):
                groups[each.resource, True].append(each)
            elif not each.maybe_applied:
                groups[each.resource, self._has_lost_its_position(each)].append(each)
        for (_, in_doubt), group in groups.items():
            self._mark(group, in_doubt=in_doubt)

    def _has_lost_its_position(self, command: CommandRecord) -> bool:
        """A kept row gets a new lane position, so a resource that deduplicates by position would not recognise it."""
        managed = self._context.resources.get(command.resource)
        return bool(managed and command.index in self._read_back and capabilities(managed.resource).dedupes_by_position)

    def _is_too_late(self, command: CommandRecord) -> bool:
        """Whether the stamps show that the command's deadline or horizon has passed by the time that it can start."""
        if not self._reached_ns or not (managed := self._context.resources.get(command.resource)):
            return False
        start_ns = self._reached_ns + max(command.not_before_ns - self._now_ns(), 0)
        age_ns = start_ns - min(began_ns(command), command.not_before_ns or start_ns)
        return 0 < command.deadline_ns <= start_ns or 0 < managed.definition.horizon_ns < age_ns

    def before_cancel(self, command: CommandRecord) -> None:
        """While kept rows are read back, mark the command, or it would be reported as definitely cancelled."""
        if self._start.may_be_read_back(self._context.machine, command):
            self.mark_late([command])

    def _mark(self, commands: list[CommandRecord], *, in_doubt: bool = False) -> None:
        """Propose entries that mark these commands as possibly applied. The commands must all belong to
        one resource.
        """
        for command in commands if in_doubt else ():
            self._stopping(command)
        for part in map(list, batched(commands, MARKED_AT_ONCE, strict=False)):
            propose(self._context.node_loop, self._entry(part, in_doubt), applied=partial(self._released, part))

    def _entry(self, commands: list[CommandRecord], in_doubt: bool) -> Uncertain:
        name, token = commands[0].resource, self._token
        active, managed = self._context.machine.tokens.get(name), self._context.resources.get(name)
        # It is safe if the guarantee found here is unknown or outdated, because the dispatcher itself never repeats a
        # command at a naked resource.
        guarantee = active.guarantee if active else managed.resource.guarantee if managed else None
        in_doubt |= guarantee == Guarantee.NAKED
        return Uncertain(name, token, [each.index for each in commands], in_doubt)


def _is_doubt_of_restore(command: CommandRecord) -> bool:
    """Whether the command's latest ending is that a restore has put it in doubt."""
    endings = [row for before, row in pairwise(command.rows) if row.state in AT_REST and row.state != before.state]
    return bool(endings) and endings[-1].state == CommandState.IN_DOUBT and Cause.UNRECORDED in endings[-1].causes
