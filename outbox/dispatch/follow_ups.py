"""The leader's part in follow-ups: it records its ``on_end`` definitions, and gives each follow-up a log index."""

from __future__ import annotations

from contextlib import suppress

from ...base.errors import FencepostError
from ..state.codec import Definitions, Enqueue
from ..state.follow_ups import enqueue_entry
from ..state.on_end import OnEndByEffect
from .context import EffectsContext
from .proposing import propose

ENQUEUED_AT_ONCE = 1024
ENQUEUED_BYTES_MAX = 1 << 20
"""The limits on the follow-ups that get a log index in one round.

The request and the result of each must be parsed, which blocks the leader's loop.
"""

LEVEL_TOO_LOW = "it has an effect with on_end, which needs feature level 3"
UPGRADE = "fencepost cluster upgrade"


class FollowUps:
    """Proposes the entries for follow-ups during one term, starting when the leader has applied the earlier terms."""

    def __init__(self, context: EffectsContext, incarnation: int) -> None:
        self._context = context
        self._incarnation = incarnation
        self._recorded: OnEndByEffect | None = None
        """The ``on_end`` definitions that this leader last put into the log or found there."""
        self._source: OnEndByEffect | None = None
        """This node's configured definitions at the time of the last recording, kept in order to notice a reload."""
        self._enqueuing = False
        self.blocked: frozenset[str] = frozenset()
        """The resources that use ``on_end`` while the feature level is too low for follow-ups.

        Their commands must not end yet, because their follow-ups would never be created.
        """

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
        if machine.level < 3 and wanted:
            self.blocked = frozenset(resource for resource, _ in wanted)
            self._not_recorded()
            # If the cluster is new and has not chosen its feature level yet, this call makes it raise the level.
            with suppress(FencepostError):
                self._context.require_level("on_end", 3)
            return
        current = machine.on_end if self._recorded is None else self._recorded
        restored = self._recorded is None and machine.incarnation != self._incarnation
        # Keep the recorded definitions of effects that this node lacks, because this node can still cancel or expire
        # their commands. The kept definitions cannot form a cycle with this node's own, which only name effects that
        # it has. A resource that is draining for a reload keeps its definitions too, until its running calls end.
        settled = {name: each.resource.effects for name, each in self._context.resources.items() if not each.outgoing}
        kept = {
            (name, effect): on_end for (name, effect), on_end in current.items() if effect not in settled.get(name, ())
        }
        self._source, wanted = wanted, {**kept, **wanted}
        if wanted != current or (wanted and restored):
            rows = [(resource, effect, on_end) for (resource, effect), on_end in sorted(wanted.items())]
            propose(self._context.node_loop, Definitions(self._incarnation, rows), failed=self._not_recorded)
        self._recorded, self.blocked = wanted, frozenset()

    def _not_recorded(self) -> None:
        self._recorded = self._source = None

    def enqueue(self) -> None:
        """Propose an entry for each follow-up that waits for its index, one round at a time."""
        waiting = self._context.machine.follow_ups
        if self._enqueuing or not waiting:
            return
        entries, size = [], 0
        for follow_up in waiting.values():
            entries.append(enqueue_entry(follow_up) if self._context.machine.level >= 4 else Enqueue())
            size += len(follow_up.request) + len(follow_up.result)
            if len(entries) == ENQUEUED_AT_ONCE or size >= ENQUEUED_BYTES_MAX:
                break
        self._enqueuing = True
        propose(self._context.node_loop, *entries, applied=self._round_ended, failed=self._round_ended)

    def _round_ended(self) -> None:
        self._enqueuing = False
        self._context.node_loop.wake()
