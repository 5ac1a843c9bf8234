"""Notices when proposal ids are forgotten so soon that a caller's retry could be applied twice.

Each node compares for itself, because only it knows the timeouts of its callers.
"""

import math

from ..base.settings import format_duration
from ..base.units import SECOND
from ..raft.node.loop import RaftLoop
from .hosts.staging import Staging

TIMEOUT_MAX_S = 3600.0
"""A longer timeout counts as this, because no retention could outlast a call that waits for ever."""
_NOTE_EVERY_S = 1.0


class IdWindow:
    def __init__(self, loop: RaftLoop, staging: Staging | None) -> None:
        self._loop = loop
        self._staging = staging
        self._timeout_s = 0.0
        self.noted_until = -math.inf
        """A proposal whose deadline is not after this time of the event loop need not call :meth:`note_timeout`."""

    def note_timeout(self, timeout_s: float) -> None:
        """Note the timeout of a new proposal with an id. :meth:`shortfall` considers it until it has passed."""
        self._timeout_s = min(timeout_s, TIMEOUT_MAX_S)
        self.noted_until = self._loop.event_loop.time() + self._timeout_s + _NOTE_EVERY_S

    def seconds(self) -> float | None:
        """The age of the newest forgotten id that would be applied again. None if this node knows of no such id."""
        if self._staging is None or not (applied_ns := self._staging.applier.ids.unguarded_ns):
            return None
        # Take the later time, because a follower's clock can be behind the times in its log.
        return (max(self._loop.latest_time_ns(), self._loop.raft.log.last_time_ns) - applied_ns) / SECOND

    def shortfall(self) -> str:
        """A warning if ids are forgotten sooner than a recent proposal times out, and otherwise empty."""
        window_s = self.seconds()
        if window_s is None or window_s >= self._timeout_s or self._loop.event_loop.time() >= self.noted_until:
            return ""
        timeout = format_duration(round(self._timeout_s * 1000) * 1_000_000)
        return f"ids are forgotten within {math.floor(window_s) + 1}s, but proposals have a timeout of {timeout}"
