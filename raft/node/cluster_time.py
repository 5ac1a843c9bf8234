"""Cluster time: the time that a leader stamps on entries. Deadlines, retries, horizons and retention all use it.

Every node polls the wall clocks of the other members. A leader starts at the time of its last entry, advances with its
monotonic clock, and steps forward only to a time that a majority of the voters' clocks has reached. Two rules must
always hold:

- Cluster time never decreases along the log. Otherwise a deadline could pass and later lie in the future again.
- A minority of wrong clocks cannot move it. Otherwise one leader whose clock is a month ahead would expire every
  deadline and make the cluster forget operation ids, so that a client's retry would be executed twice.

Cluster time can therefore lag behind real time while the clocks disagree. ``uncertainty_ns`` bounds that lag for code
that must assume the later time, such as the check of a horizon. Cluster time also lags after a machine was suspended,
because the monotonic clock has stood still. ``latest_ns`` covers that. It may hold commands back, but enters no entry.

Clocks are kept as offsets from the local monotonic clock, so reading cluster time costs one addition.
"""

from collections.abc import Callable
from typing import NamedTuple

from ...base.logs import get_logger
from ...base.units import SECOND
from ..core.events import Role
from ..core.messages import ClockQuery, ClockReading, Message
from ..core.quorum import VoteResult, quorum_value, vote_result
from ..core.step import Raft
from ..ports import Clock
from ..reports import Clocks

_LOG = get_logger("fencepost.node")

POLL_NS = 2 * SECOND
FOLLOWER_POLL_NS = 10 * SECOND
READING_LIFETIME_NS = 30 * SECOND
"""How long a reading of a peer's clock is used.

It is long enough that a failed leader's last reading still counts in the failover, and can decide between two survivors
whose clocks disagree.
"""
SKEW_MAX_NS = 5 * SECOND
"""A clock that differs from the majority's by more than this is reported as skewed."""
SLEW = 100
"""If cluster time is ahead of the majority's clocks, it runs 1/SLEW slower until they catch up.

Stopping cluster time altogether would stall retries.
"""


class _Reading(NamedTuple):
    taken_at: int
    offset: int
    own_offset: int
    """The offset of the local wall clock when the peer was asked."""


class _Survey(NamedTuple):
    offsets: dict[str, int]
    """The offset of each member's wall clock from the local monotonic clock."""
    low: int
    """The offset that a majority of the clocks is known to have reached."""
    high: int
    """The highest offset that a majority may have reached, assuming that unheard voters have the most advanced
    clock."""
    clocks: int
    """How many voters' clocks were read."""


class ClusterTime:
    """One node's view of the cluster's clocks. Belongs to the node's loop."""

    def __init__(self, raft: Raft, clock: Clock, send: Callable[[str, Message], None]) -> None:
        self._raft = raft
        self._clock = clock
        self._send = send
        self._readings: dict[str, _Reading] = {}
        self._offset = self._own_offset()
        self._floor_ns = 0
        self._polled_at = clock.monotonic_ns()
        self._polled_offset = self._offset
        self._own_lead_ns = 0
        """How far the local wall clock was ahead of a majority's clocks when those were last read."""
        self._lagging_polls = 0
        """How many consecutive polls have found cluster time far behind :meth:`latest_ns`."""
        self._skewed: list[str] = []
        self._ahead = False
        self.poll_at = 0
        """The monotonic time, in nanoseconds, at which :meth:`poll` is due."""
        self.known = False
        """Whether a majority has answered the clock poll in this term. Until then, the leader timestamps no entries."""
        self.uncertainty_ns = 0
        """How far cluster time may lag real time.

        It is nonzero if the clocks have disagreed ever since the election.
        """

    def now_ns(self) -> int:
        """Cluster time on a leader, nanoseconds since the Unix epoch. Never decreases within a term."""
        return max(self._clock.monotonic_ns() + self._offset, self._floor_ns)

    def latest_ns(self) -> int:
        """The later of cluster time and the local wall clock, less that clock's known lead over a majority's clocks.

        A jump of the local clock counts until the peers have answered again, because their clocks may have jumped too.
        """
        return max(self.now_ns(), self._clock.time_ns() - self._own_lead_ns)

    def role_changed(self, role: Role) -> None:
        if role is Role.LEADER:
            self._floor_ns = self._raft.log.last_time_ns
            self._offset = self._floor_ns - self._clock.monotonic_ns()
            self.known, self._lagging_polls = False, 0
            self._advance()
        # Poll the peers' clocks at once. A candidate then gets the readings together with its votes, so they do not
        # delay the failover.
        self.poll_at = 0

    def poll(self, now: int) -> None:
        raft, survey = self._raft, self._survey()
        if survey is not None:
            self._log_alarms()
            if raft.role is Role.LEADER and self._offset > survey.high + SECOND:
                self._floor_ns = self.now_ns()
                self._offset -= min(now - self._polled_at, 2 * POLL_NS) // SLEW
        self._advance()
        self._polled_offset, self._own_lead_ns = self._own_offset(), self._measure_own_lead()
        lags = self.known and self.latest_ns() - self.now_ns() > SKEW_MAX_NS
        self._lagging_polls = self._lagging_polls + 1 if lags else 0
        leader_interval = POLL_NS if self.known else raft.options.heartbeat_interval
        self._polled_at, self.poll_at = now, now + (leader_interval if raft.role is Role.LEADER else FOLLOWER_POLL_NS)
        for peer in raft.peers:
            self._send(peer, ClockQuery(now))

    def receive(self, source: str, message: ClockQuery | ClockReading) -> None:
        if isinstance(message, ClockQuery):
            self._send(source, ClockReading(message.sent_at, self._clock.time_ns()))
            return
        now = self._clock.monotonic_ns()
        if not 0 <= now - message.sent_at <= 2 * self._raft.options.election_timeout:
            return
        # The peer read its clock at some point of the round trip. Take the point that agrees best with the local clock,
        # so that delay is never mistaken for skew.
        offset = min(max(self._own_offset(), message.time_ns - now), message.time_ns - message.sent_at)
        self._readings[source] = _Reading(now, offset, self._polled_offset)
        self._own_lead_ns = self._measure_own_lead()
        self._advance()

    def status(self) -> Clocks:
        survey = self._survey()
        if survey is None:
            return Clocks({}, [], 0.0)
        stamped_ns = self.now_ns() if self._raft.role is Role.LEADER else self._raft.log.last_time_ns
        offset = stamped_ns - self._clock.monotonic_ns()
        reference = min(max(offset, survey.low), survey.high)
        skews = {name: each - reference for name, each in sorted(survey.offsets.items())}
        return Clocks(
            skew_s={name: round(skew / SECOND, 3) for name, skew in skews.items()},
            skewed=[name for name, skew in skews.items() if abs(skew) > SKEW_MAX_NS],
            ahead_s=round((offset - reference) / SECOND, 3) if offset - reference > SKEW_MAX_NS else 0.0,
        )

    def error_ns(self) -> int:
        """On a leader, how far cluster time is ahead of the clocks, or (negative) behind :meth:`latest_ns`.

        It is 0 if the difference is small, or if the next poll will correct it.
        """
        survey = self._survey() if self._raft.role is Role.LEADER and self.known else None
        if survey is None:
            return 0
        offset = self.now_ns() - self._clock.monotonic_ns()
        error_ns = offset - survey.high
        if error_ns > SKEW_MAX_NS:
            return error_ns
        lag_ns, is_lasting = self.latest_ns() - self.now_ns(), survey.clocks == 1 or self._lagging_polls > 1
        return -lag_ns if is_lasting and lag_ns > SKEW_MAX_NS else 0

    def _measure_own_lead(self) -> int:
        """A reading of any age counts here, so that the failure of a peer does not make a wrong clock credible."""
        configuration = self._raft.configuration
        leads = {name: own - offset for name, (_, offset, own) in self._readings.items()}
        if not configuration.voters:
            return 0
        return max(quorum_value(configuration, dict.fromkeys(configuration.members, 0) | leads), 0)

    def _own_offset(self) -> int:
        return self._clock.time_ns() - self._clock.monotonic_ns()

    def _survey(self) -> _Survey | None:
        """Combine the recent clock readings. Returns None unless a majority has answered recently."""
        configuration, oldest = self._raft.configuration, self._clock.monotonic_ns() - READING_LIFETIME_NS
        members = configuration.members
        heard = {name: each.offset for name, each in self._readings.items() if each.taken_at >= oldest}
        heard[self._raft.node_id] = own = self._own_offset()
        if not configuration.voters or vote_result(configuration, dict.fromkeys(heard, True)) is not VoteResult.WON:
            return None
        offsets = {name: offset for name, offset in heard.items() if name in members}
        clocks = [offset for name, offset in offsets.items() if configuration.is_voter(name)] or [own]
        low = quorum_value(configuration, dict.fromkeys(members, min(clocks)) | offsets)
        # Compute high like low, but from the other side: it is the earliest time that a majority of the clocks is known
        # not to have passed.
        latest = dict.fromkeys(members, max(clocks)) | offsets
        high = -quorum_value(configuration, {name: -offset for name, offset in latest.items()})
        return _Survey(offsets, low, high, len(clocks))

    def _advance(self) -> None:
        survey = self._survey() if self._raft.role is Role.LEADER else None
        if survey is None or (self.known and survey.clocks == 1):
            return  # A single clock cannot be cross-checked, so it is trusted only once, at the election.
        self._offset = max(self._offset, survey.low)
        lag_ns = max(survey.high - self._offset, 0)
        self.uncertainty_ns = min(self.uncertainty_ns, lag_ns) if self.known else lag_ns
        self.known = True

    def _log_alarms(self) -> None:
        status = self.status()
        skewed, ahead = status.skewed, bool(status.ahead_s)
        if skewed and skewed != self._skewed:
            _LOG.error("clock_skew", nodes=skewed, skew_s=status.skew_s, next_step="synchronise the clocks (NTP)")
        elif self._skewed and not skewed:
            _LOG.info("clock_skew_ended")
        if ahead and not self._ahead:
            _LOG.error("cluster_time_ahead", seconds=status.ahead_s)
        self._skewed, self._ahead = skewed, ahead
