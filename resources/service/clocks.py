"""How far the clocks of the workers' machines are from the leader's, so that each can read a call's deadline."""

from ...base.logs import get_logger
from .protocol import WorkerClock

TOLERANCE_S = 0.5
"""A smaller offset is ignored. A deadline leaves this much room on either side."""
KEPT_S = 600
"""A machine that has not answered for this long is taken to be gone."""
MACHINES_MAX = 64

_log = get_logger(__name__)


class WorkerClocks:
    """Learns the offsets from replies. Times are seconds since the Unix epoch. No I/O."""

    def __init__(self, resource: str) -> None:
        self._resource = resource
        self._heard: dict[str, float] = {}
        self.offsets: dict[str, float] = {}
        """How many seconds each skewed clock is ahead, by the name of its machine."""
        self.warning = ""
        """Readable from any thread."""

    def observe(self, clock: WorkerClock, sent: float, received: float) -> None:
        """Learn from a reply to a call that was sent and answered at these times of the leader's clock."""
        # A message arrives after it was sent, so the reply and the call bound the offset. Only the lower bound is
        # adopted. Too low an offset makes a worker refuse a call early, but too high a one lets it start a call late.
        low, high = clock.replied - received, clock.received - sent
        known = self.offsets.get(clock.name, 0.0)
        offset = low if known > high + TOLERANCE_S / 2 else max(known, low)
        if abs(offset) > TOLERANCE_S and (known or len(self.offsets) < MACHINES_MAX):
            if not known:
                _log.warning("worker_clock_skewed", resource=self._resource, worker=clock.name, ahead_s=round(low, 1))
            self.offsets[clock.name], self._heard[clock.name] = offset, received
        elif known:
            del self.offsets[clock.name], self._heard[clock.name]
        elif not self.offsets:
            return
        for name in [name for name, heard in self._heard.items() if received - heard > KEPT_S]:
            del self.offsets[name], self._heard[name]
        self.warning = "; ".join(
            f"the clock of worker {name!r} is {abs(each):.1f} s {'ahead of' if each > 0 else 'behind'} the leader's"
            for name, each in sorted(self.offsets.items())[:3]
        )
