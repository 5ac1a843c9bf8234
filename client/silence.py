"""Looks for a successor while the presumed leader is silent.

A frozen leader keeps its sockets open, and a client cannot tell it from a slow one. Dropping its link sooner would turn
slow answers into unknown outcomes. So silence only makes the client ask the other nodes, and requests stay where they
are until one of those is a confirmed leader.
"""

from collections.abc import Callable

from ..transport.alarm import Alarm
from .link import ClientOptions, Endpoint

CHECKS_PER_SWEEP = 10
SILENT_CHECKS = 5
"""A node is silent after this many checks without data. They are counted, since the client itself may have stalled."""
QUICK_CHECKS = 80
"""After this many checks the pauses grow to a whole sweep, because the outage is longer than a usual election."""
PAUSE_PER_PROBE = 4
"""A pause is at least this many times as long as a probe took, so that many clients cannot hold up the election."""


class SilenceWatch:
    """Watches one endpoint until it sends anything, and keeps calling ``ask_others`` while it is silent."""

    def __init__(self, options: ClientOptions, ask_others: Callable[[], None]) -> None:
        self._now = options.now_ns
        self._sweep_ns = int(options.sweep_s * 1e9)
        self._ask_others = ask_others
        self._alarm = Alarm(self._now, self._check)
        self._watched: Endpoint | None = None
        self._checks = 0
        self.probe_ns = 0
        """How long the latest probe of any node took."""

    @property
    def silent(self) -> Endpoint | None:
        """The watched endpoint, if its answer to a ping or a handshake is overdue."""
        return self._watched if self._checks >= SILENT_CHECKS else None

    def watch(self, endpoint: Endpoint) -> None:
        """Call right after a sweep of the links. An endpoint that is still silent remains the watched one."""
        if (silent := self.silent) and (silent.link is None or silent.link.silent_sweeps):
            return
        self._watched, self._checks = endpoint, 0
        if endpoint.link is not None and not endpoint.link.silent_sweeps:  # Otherwise the sweep has sent a ping.
            endpoint.link.ping(0)
        self._alarm.set(self._now() + self._sweep_ns // CHECKS_PER_SWEEP)

    def stop(self) -> None:
        self._watched = None

    def close(self) -> None:
        self._alarm.close()

    def _check(self) -> None:
        watched = self._watched
        if watched is None or (watched.link is not None and watched.link.heard):
            self.stop()
            return
        self._checks += 1
        pause_ns = self._sweep_ns // CHECKS_PER_SWEEP
        if self.silent:
            self._ask_others()
            pause_ns = max(pause_ns, pause_ns * self._checks // QUICK_CHECKS, PAUSE_PER_PROBE * self.probe_ns)
        self._alarm.set(self._now() + min(pause_ns, self._sweep_ns))
