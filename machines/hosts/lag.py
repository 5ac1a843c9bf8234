"""Notices a machine on disk that hangs or cannot keep up. Raft does not, because the node's loop still runs."""

from collections import deque

from ...base.logs import get_logger
from ...base.units import SECOND
from ...raft.core.messages import LAGS
from ...raft.node.apply.staging import Condition, Phase
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...storage.shortage import Shortage
from .staging import Staging

LAG_TIMEOUTS = 5
"""A machine lags once a committed entry or a trial has waited for it for this many election timeouts."""

_LOG = get_logger("fencepost.embedding")


class LagWatch(LoopObserver):
    """Moves the condition between ready and lagging."""

    def __init__(self, loop: RaftLoop, staging: Staging, shortage: Shortage) -> None:
        self._loop, self._staging = loop, staging
        self._shortage = shortage
        self._limit_ns = LAG_TIMEOUTS * loop.raft.options.election_timeout
        self._deadlines: deque[tuple[int, int]] = deque()
        """Pairs of a time and the index that should be applied by then."""
        self._look_at = self._due_index = 0

    def before_turn_ends(self, now: int) -> None:
        raft, applier, staging = self._loop.raft, self._loop.applier, self._staging
        if now >= self._look_at:
            self._look_at = now + raft.options.heartbeat_interval
            self._deadlines.append((now + self._limit_ns, raft.apply_reported))
            while self._deadlines[0][0] <= now:
                _, self._due_index = self._deadlines.popleft()
        phase, is_late = applier.condition.phase, applier.last_applied < self._due_index
        is_late |= staging.trial is not None and now > staging.trial_began + self._limit_ns
        if phase is Phase.LAGGING and not is_late:
            applier.condition = Condition()
        elif phase is Phase.READY and is_late:
            advice = "unless it is migrating or catching up, check its apply and its disk"
            if staging.staged_index > applier.last_applied and not staging.busy:
                advice = (
                    "it waits for the other nodes' outcomes, so check the network, and start or remove absent voters"
                )
            reason = f"{LAGS} {self._limit_ns / SECOND:g} s behind the log; {self._shortage.reason() or advice}"
            applier.condition = Condition(Phase.LAGGING, reason)
            _LOG.warning("applying_lags", applied_index=applier.last_applied, reason=reason)
