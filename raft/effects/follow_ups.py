"""The leader's part in follow-ups: it records its ``on_end`` definitions, and gives each follow-up a log index."""

from __future__ import annotations

from contextlib import suppress

from ..core.errors import FencepostError
from ..core.on_end import OnEndByEffect
from ..outbox.codec import Definitions, Enqueue
from .context import EffectsContext
from .proposing import propose

ENQUEUED_AT_ONCE = 1024
ENQUEUED_BYTES_MAX = 2 << 20
"""Limits of one round. Applying an entry parses the request and the result on the node's loop."""

LEVEL_TOO_LOW = "it has an effect with on_end, which needs feature level 3"
UPGRADE = "fencepost cluster upgrade"


class FollowUps:
    """Used during one tenure, from when the leader has caught up."""

    def __init__(self, context: EffectsContext, incarnation: int) -> None:
        self._context = context
        self._incarnation = incarnation
        self._recorded: OnEndByEffect | None = None
        """The definitions in force for entries proposed from now on."""
        self._source: OnEndByEffect | None = None
        """This node's definitions when they were recorded."""
        self._enqueuing = False
        self.blocked: frozenset[str] = frozenset()
        """The resources whose commands must not end, because the feature level allows no follow-ups."""

    @property
    def is_current(self) -> bool:
        """Whether :meth:`record_definitions` has nothing to do."""
        return self._context.on_end is self._source

    def record_definitions(self) -> None:
        """Propose this node's definitions if the log has others. Call it before proposing anything that ends a command.

        The leader's own entries are appended in the order in which they were proposed.
        """
        machine, wanted = self._context.machine, self._context.on_end
        if machine.level < 3 and wanted:
            self.blocked = frozenset(resource for resource, _ in wanted)
            self._not_recorded()
            # A new cluster that has not chosen its level yet raises it in response to this call.
            with suppress(FencepostError):
                self._context.require_level("on_end", 3)
            return
        current = machine.on_end if self._recorded is None else self._recorded
        restored = self._recorded is None and machine.incarnation != self._incarnation
        # Keep the recorded definitions of resources that this node lacks, because it can still cancel or expire their
        # commands. They cannot form a cycle with this node's own definitions, which only name resources that it has. A
        # resource that is draining for a reload keeps its definitions too, because its running calls have yet to end.
        settled = {name for name, managed in self._context.resources.items() if not managed.outgoing}
        kept = {key: on_end for key, on_end in current.items() if key[0] not in settled}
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
        count = size = 0
        for follow_up in waiting.values():
            count, size = count + 1, size + len(follow_up.request) + len(follow_up.result)
            if count == ENQUEUED_AT_ONCE or size >= ENQUEUED_BYTES_MAX:
                break
        self._enqueuing = True
        propose(self._context.node_loop, *[Enqueue()] * count, applied=self._round_ended, failed=self._round_ended)

    def _round_ended(self) -> None:
        self._enqueuing = False
        self._context.node_loop.wake()
