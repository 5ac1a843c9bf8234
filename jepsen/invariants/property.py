"""The base class of properties, and its hooks."""

from collections.abc import Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Any, ClassVar

from ...base.token import FencingToken
from ...outbox.requests import Answer
from ...raft.core.entry import Entry, Snapshot
from ...raft.core.events import Actions, Event, Persist
from ...raft.core.invariants import Summary
from ...raft.core.messages import Message
from ...testing.virtual.violation import Violation
lazy from ..sim.resource import OutsideResource, ResourceCall
lazy from ..sim.table import Database
lazy from ..sim.users.jobs import Invocation, Reply
lazy from .ledger import Ledger
lazy from .observed import Leadership, ObservedNode

if TYPE_CHECKING:
    from .reference import Replay


class PropertyViolated(Violation):
    """A violation of the property ``property_name``."""

    def __init__(self, property_name: str, text: str) -> None:
        super().__init__(f"{property_name}: {text}")
        self.property_name = property_name


class DiskFate(StrEnum):
    """A change made to a disk without its node's knowledge."""

    LOST = "lost"
    RESTORED = "restored"
    DAMAGED = "damaged"


class Property:
    """A rule that is checked during a run. A subclass overrides the hooks that it needs, and raises :meth:`broken` on a
    violation.

    The :class:`ObservedNode` is updated before a hook runs. ``self.ledger`` is the checker's record of the committed
    log, and gains an entry as soon as any node commits it.
    """

    name: ClassVar[str]
    spans_incarnations: ClassVar[bool] = False
    """If True, the property keeps its state across a restore and sees late calls from the old cluster. If False, a new
    instance of the property is created after a restore.
    """

    def __init__(self, ledger: Ledger) -> None:
        self.ledger = ledger

    def broken(self, text: str) -> PropertyViolated:
        return PropertyViolated(self.name, text)

    # -- nodes --------------------------------------------------------------------------------------

    def started(self, node: ObservedNode) -> None:
        """A process started.

        ``node.disk`` is what it recovered, and ``node.disk_before`` is what was durable before.
        """

    def ended(self, node: ObservedNode, why: str) -> None: ...

    def stepped(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        """Called after the Raft core has handled an event. Not called if the step changed no state and sent only
        routine messages, such as heartbeats.
        """

    def special(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        """Like ``stepped``, but called only if the event is of a rare type or produced a read result or snapshot
        request.
        """

    def configured(self, node: ObservedNode) -> None:
        """The active configuration, or the newest one in the log, has changed."""

    def changed_role(self, node: ObservedNode, before: Summary) -> None: ...

    def wrote(self, node: ObservedNode, write: Persist, before: Summary) -> None:
        """The core requested a write, which ``node.asked`` already includes."""

    def elected(self, node: ObservedNode, leadership: Leadership) -> None: ...

    def committed(self, node: ObservedNode, before: Summary) -> None:
        """The commit index of a node has moved up."""

    def first_committed(self, node: ObservedNode, entries: Sequence[Entry], before: Summary) -> None:
        """These entries were committed for the first time on any node. The checker's record of the committed log does
        not include them yet.
        """

    def syncing(self, node: ObservedNode, write: Persist) -> None:
        """A write has become durable; ``node.disk`` does not include it yet."""

    def said(self, node: ObservedNode, to: str, message: Message) -> None:
        """A node sent a message. Not called for routine messages, such as heartbeats, that only repeat what has already
        been checked.
        """

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None: ...

    def restored(self, node: ObservedNode, snapshot: Snapshot) -> None:
        """The node's state machines have been restored from ``snapshot``."""

    def disk_changed(self, node: ObservedNode, fate: DiskFate) -> None:
        """The test is losing, restoring or damaging this node's disk. ``node.disk`` is not updated yet."""

    # -- resources and clients ----------------------------------------------------------------------

    def leaving(self, node: ObservedNode, resource: str, token: FencingToken) -> None:
        """A node is sending effects to a resource."""

    def called(self, call: ResourceCall, resource: OutsideResource) -> None: ...

    def resource_restored(self, resource: OutsideResource) -> None:
        """A resource was restored from a backup."""

    def stamped(self, database: Database) -> None:
        """The source has stored another stamp."""

    def invoked(self, invocation: Invocation) -> None: ...

    def answered(self, invocation: Invocation, answer: Answer | Reply | None) -> None: ...

    def incarnation_began(self, kept_index: int) -> None:
        """The cluster was lost, and has been recovered with the entries up to ``kept_index``.

        ``self.ledger``, the checker's record of the committed log, is now a new object for the recovered cluster.
        """

    # -- the end ------------------------------------------------------------------------------------

    def finished(self) -> None:
        """The run is over: all faults are healed and all nodes are idle."""


class Replaying(Property):
    """A property that applies the committed entries to state machines of its own, one at a time."""

    _replay: Replay | None = None

    def incarnation_began(self, kept_index: int) -> None:
        self._replay = None

    def first_committed(self, node: ObservedNode, entries: Sequence[Entry], before: Summary) -> None:
        if not self._is_needed():
            return
        is_current = self._replay is not None and self._replay.applier.last_applied >= entries[0].index - 1
        replay = self._replay = self.ledger.reference.caught_up(self._replay, entries[0].index - 1)
        if not is_current:
            self._begin(replay)
        for entry in entries:
            if entry.index > replay.applier.last_applied:
                self._apply(replay, entry)

    def _is_needed(self) -> bool:
        return True

    def _begin(self, replay: Replay) -> None:
        """Take over a state whose entries this property has not seen."""

    def _apply(self, replay: Replay, entry: Entry) -> None:
        raise NotImplementedError


HOOKS = tuple(
    name for name, value in vars(Property).items() if callable(value) and not name.startswith("_") and name != "broken"
)
