"""What a node does once its state is known not to be the cluster's: it serves nothing, and takes a copy."""

from collections.abc import Callable

from ...base.logs import get_logger
from ...base.units import SECOND
from ...outbox.health.node_facts import NodeFacts, Overruled
from ...raft.node.apply.staging import Phase
from ...raft.node.apply.verdicts import Dismiss, Keep, Split, Verdict
from ..applying.applier import CannotApply
from .drift import DriftWatch, described
from .parts import Part, Shared

_LOG = get_logger("fencepost.embedding")

PAUSE_MAX_NS = 600 * SECOND
"""The pause between two copies begins at one election timeout, and doubles up to this."""
REST_FACTOR = 4
"""The pause is also this many times as long as the last copy took, so that a large state is copied rarely."""
SOUND_NS = 3600 * SECOND
"""After this time without a copy, the pause begins anew."""


class Repair(Part):
    def __init__(self, shared: Shared, lone_failure: Callable[[], CannotApply | None], changed: Callable[[], None]):
        """``lone_failure`` gives the entry that only this node cannot apply. ``show`` ends by calling ``changed``."""
        super().__init__(shared)
        self._file, self._lone_failure, self._changed = shared.file, lone_failure, changed
        self.drift = DriftWatch(shared.file)
        self._is_pausing = False
        """Whether this node has given way, and does not ask for a copy yet."""
        self._pause_ns = self._pause_ends_at = self._rested_at = 0
        """The length of the last doubling pause, its end, and the end of the pause that ``REST_FACTOR`` demands."""
        self._idle_at = self._loop.now()
        """The last time at which no copy was being received or loaded."""
        self._boots: list[int] = []

    def give_way(self, index: int, difference: str) -> None:
        if not self._file.standing.differs_at:
            _LOG.error("state_differs", index=index, reason=difference, next_step="fencepost explain STATE_DIVERGED")
            self._file.store(differs_at=index, difference=difference)
            self.show()

    def show(self) -> None:
        """Bring the machine's condition up to date, and ask for a copy if one would help."""
        standing, pauses = self._file.standing, self._loop.now() < max(self._pause_ends_at, self._rested_at)
        waits = "this node waits for a copy of the state"
        if pauses:
            waits = "its last copy has not helped, so this node pauses before it takes another"
        if standing.differs_at:
            index = min(standing.differs_at, self._lookahead.read_index)
            self._staging.give_way(f"its state differs: {standing.difference}; {waits}", index, wants_copy=not pauses)
        elif failure := self._lone_failure():
            reason = f"{failure}; {waits}" if failure.copy_helps else str(failure)
            self._staging.give_way(reason, failure.index, wants_copy=failure.copy_helps and not pauses)
        else:
            pauses = False
            self._staging.is_sound()
        self._is_pausing = pauses
        self._changed()

    def follow(self, at: int, verdict: Verdict) -> None:
        """Act on the verdict at this index, if it is about the nodes' states. A restarted node reads it again."""
        standing, drift, name = self._file.standing, self.drift.drift, self._loop.raft.node_id
        if isinstance(verdict, Dismiss) and standing.overruled:
            if verdict.through >= standing.overruled.entry and at > standing.overruled_at:
                self._file.store(overruled=None, overruled_at=0)
        elif isinstance(verdict, Keep) and verdict.node != name:
            self._file.store(differs_at=0, difference="")
            self.end_pause()
            self.give_way(at + 1, f"an operator has chosen the state of {verdict.node}")
        elif isinstance(verdict, Split | Keep) and 0 < standing.differs_at <= at:
            self._file.store(differs_at=0, difference="")
            self.show()
        if verdict == Keep(name) and 0 < drift.since <= at:
            if drift.count:
                self.overruled(drift.first, f"{described(name, drift)}, and an operator has kept it")
            self.drift.begin_after(at)

    def overruled(self, index: int, reason: str, *, is_apart: bool = False) -> None:
        if self._file.standing.overruled is None:
            self._file.store(overruled=Overruled(index, reason, is_apart), overruled_at=self._lookahead.read_index)

    def add_to(self, facts: NodeFacts) -> None:
        facts.overruled = self._file.standing.overruled
        if self._lookahead.record.split:
            facts.drift, facts.tables = self.drift.drift, self.drift.tables(self._loop.applier.cluster.machine)

    # -- the pause between copies -------------------------------------------------------------------

    def begin_pause(self) -> None:
        """Delay the next copy after one was installed, because a node whose program differs soon gives way again."""
        now = self._loop.now()
        doubled = 2 * self._pause_ns if now < self._pause_ends_at + SOUND_NS else 0
        self._pause_ns = min(max(doubled, self._loop.raft.options.election_timeout), PAUSE_MAX_NS)
        self._pause_ends_at, self._rested_at = now + self._pause_ns, now + REST_FACTOR * (now - self._idle_at)

    def end_pause(self) -> None:
        self._pause_ends_at = self._rested_at = min(self._pause_ends_at, self._loop.now())

    def look(self, now: int) -> None:
        """Call this regularly. A member that is restarted may have another program, so the pause then begins anew."""
        raft = self._loop.raft
        if raft.incoming is None and self._loop.applier.condition.phase is not Phase.LOADING:
            self._idle_at = now
        if (boots := list(map(self._members.boot_of, raft.peers))) != self._boots:
            self._boots, self._pause_ns, self._pause_ends_at = boots, 0, 0
        if self._is_pausing and now >= max(self._pause_ends_at, self._rested_at):
            self.show()
