"""The leader's part in follow-ups: it records its ``on_end`` definitions, and gives each follow-up a log index.

What a state machine has enqueued waits in the same queue.
"""

from collections.abc import Callable

from ...base.token import FencingToken
from ..state.causes import Cause
from ..state.codec import Cancel, Definitions, Enqueued, OutboxEntry, Place
from ..state.command_state import CommandState
from ..state.follow_ups import enqueue_entry
from ..state.on_end import MACHINE, OnEnd, OnEndByEffect, OnEndInLane, rows_of
from ..state.phrases import BY_ENTRY
from ..state.record import CommandRecord
from ..state.state import FollowUp
from .context import EffectsContext
from .proposing import propose

ENQUEUED_AT_ONCE = 1024
ENQUEUED_BYTES_MAX = 1 << 20
"""The limits on the follow-ups that get a log index in one round.

The request and the result of each must be parsed, which blocks the leader's loop.
"""


class FollowUps:
    """Proposes the entries for follow-ups during one term, starting when the leader has applied the earlier terms."""

    def __init__(
        self, context: EffectsContext, token: FencingToken, before_cancel: Callable[[CommandRecord], None]
    ) -> None:
        self._context = context
        self._token, self._incarnation = token, token.incarnation
        self._before_cancel = before_cancel
        self._recorded: OnEndByEffect | None = None
        """The ``on_end`` definitions that this leader last put into the log or found there."""
        self._source: OnEndByEffect | None = None
        """This node's configured definitions at the time of the last recording, kept in order to notice a reload."""
        self._enqueuing = False

    @property
    def is_current(self) -> bool:
        """Whether :meth:`record_definitions` has nothing to do."""
        return self._context.on_end is self._source

    def record_definitions(self) -> None:
        """Propose this node's ``on_end`` definitions if they differ from those in the log.

        Call this before proposing an entry that ends a command. The leader appends its entries in the order in which
        they were proposed, so the definitions then apply to that command.
        """
        machine, wanted = self._context.machine, self._context.on_end
        current = machine.on_end if self._recorded is None else self._recorded
        restored = self._recorded is None and machine.incarnation != self._incarnation
        # Keep the recorded definitions of effects that this node lacks, because this node can still cancel or expire
        # their commands. The kept definitions cannot form a cycle with this node's own, which only name effects that
        # it has. A resource that is draining for a reload keeps its definitions too, until its running calls end.
        resources = self._context.resources
        settled = {name: each.definition.effects for name, each in resources.items() if not each.outgoing}
        kept = {
            (name, effect): on_end for (name, effect), on_end in current.items() if effect not in settled.get(name, ())
        }
        self._source, wanted = wanted, {**kept, **wanted}
        if wanted != current or (wanted and restored):
            entry = Definitions(self._incarnation, rows_of(wanted, OnEnd), rows_of(wanted, OnEndInLane))
            propose(self._context.node_loop, entry, failed=self._not_recorded)
        self._recorded = wanted

    def _not_recorded(self) -> None:
        self._recorded = self._source = None

    def enqueue(self) -> None:
        """Propose the entries for what waits in the queue, one round at a time."""
        machine = self._context.machine
        if self._enqueuing or not machine.index_queue:
            return
        entries: list[OutboxEntry] = []
        size, previous, unkept_ns = 0, machine.placed, dict[bool, int]()
        for each in machine.index_queue.values():
            if isinstance(each, FollowUp):
                if (succeeded := each.state == CommandState.SUCCEEDED) not in unkept_ns:
                    unkept_ns[succeeded] = self._context.gate.unkept_from_ns(succeeded)
                if each.time_ns >= unkept_ns[succeeded] and each.resource != MACHINE:
                    break
                entries.append(enqueue_entry(each))
                size += len(each.request) + len(each.result)
            elif each.cancels and entries and self._is_inherited(machine.index_queue.get(each.id)):
                break  # The command may have run before a restore, and can be marked only once it has its index.
            else:
                entries += self._entries_for(each, previous)
                size, previous = size + len(each.payload), (each.index, each.number)
            if len(entries) >= ENQUEUED_AT_ONCE or size >= ENQUEUED_BYTES_MAX:
                break
        if entries:
            self._enqueuing = True
            propose(self._context.node_loop, *entries, applied=self._round_ended, failed=self._round_ended)

    def _entries_for(self, enqueued: Enqueued, previous: tuple[int, int]) -> tuple[OutboxEntry, ...]:
        if not self.is_current:
            self.record_definitions()  # These entries may end a command.
        place = Place(self._token.term, previous, enqueued)
        if not enqueued.cancels:
            return (place,)
        if command := self._context.machine.by_id.get(enqueued.id):
            self._before_cancel(command)
        return Cancel(enqueued.id, self._token, False, f"{BY_ENTRY}{enqueued.index}", True, (Cause.BY_MACHINE,)), place

    @property
    def has_inherited(self) -> bool:
        """Whether anything from an earlier term waits in the queue."""
        return self._is_inherited(next(iter(self._context.machine.index_queue.values()), None))

    def _is_inherited(self, waiting: FollowUp | Enqueued | None) -> bool:
        return waiting is not None and waiting.term < self._token.term

    def _round_ended(self) -> None:
        self._enqueuing = False
        self._context.node_loop.wake()
