"""Timeouts and limits of the core, each with its unit in its name or in its docstring."""

from dataclasses import dataclass

from ...base.errors import ConfigurationError
from ...base.units import MILLISECOND, SECOND

COMMIT_NOTICE_DELAY = 10 * MILLISECOND


@dataclass(frozen=True, slots=True)
class Options:
    """All times are nanoseconds; see docs/tuning.md. Raises :class:`ConfigurationError` for inconsistent values."""

    election_timeout: int = SECOND
    """A follower campaigns when it has not heard from a leader for this long: first in its turn (see ``turns``), and
    then at random intervals of one to two times this value.
    """
    heartbeat_interval: int = 100 * MILLISECOND
    """How often the leader sends heartbeats. It skips followers that were sent a message in the last half interval, so
    the longest gap is 1.5 intervals.
    """
    stall_bound: int = SECOND
    """A leader steps down if its oldest write has been pending for longer than this."""
    transfer_timeout: int = SECOND
    """A leadership transfer is abandoned if it takes longer than this."""
    chunk_timeout: int = SECOND
    """A snapshot chunk is sent again if it is not acknowledged within this time."""
    commit_notice_delay: int = COMMIT_NOTICE_DELAY
    """An idle follower hears of a new commit index after at most this long. A spare one always has the default."""
    append_bytes_max: int = 1 << 20
    """Payload bytes in one AppendEntries; one entry is always allowed."""
    in_flight_max: int = 64
    """The maximum number of non-empty AppendEntries in flight to one follower."""
    in_flight_bytes_max: int = 16 << 20
    """The maximum payload bytes in flight to one follower; one message is always allowed."""
    uncommitted_bytes_max: int = 64 << 20
    """The limit on uncommitted payload bytes. Beyond it, proposals are refused as BUSY."""
    entry_bytes_max: int = 16 << 20
    """The maximum payload of one entry. A larger one is refused as TOO_LARGE."""
    snapshot_entries: int = 0
    """Take a snapshot after this many entries have been applied since the last one; 0 disables this trigger."""
    snapshot_bytes: int = 0
    """Take a snapshot after this many payload bytes have been applied; 0 disables this trigger."""
    retained_entries: int = 1000
    """How many entries before the newest snapshot are kept, so that a slightly lagging follower needs no snapshot."""
    retained_bytes: int = 0
    """The most payload bytes in the entries kept before the newest snapshot; 0 for no limit. Without it, large entries
    could take far more space than ``snapshot_bytes``.
    """
    catch_up_bytes: int = 512 << 20
    """How far the log may grow while it is kept for a follower that catches up from a snapshot. If twice the size of
    that snapshot is more, that is the limit.
    """
    window_entries: int = 0
    """How many entries are kept in memory; 0 for all. Older ones are read back from disk. Entries that are not yet
    durable, committed and applied always stay."""
    window_bytes: int = 0
    """The limit on entries kept in memory, in payload bytes; 0 for no limit."""
    chunk_bytes: int = 256 << 10
    """Snapshot bytes per InstallSnapshot message."""
    promotion_lag_max: int = 1000
    """A learner that lacks more entries than this is not made a voter."""
    pre_vote: bool = True
    check_quorum: bool = True
    step_down_on_removal: bool = True
    """A leader steps down once a configuration in which it is not a voter commits (thesis section 4.2.2)."""
    hand_on_removal: bool = True
    """A leader that steps down after its removal tells another voter to campaign immediately (section 3.10)."""
    lease_reads: bool = False
    """Serve reads from the leader's lease without asking a quorum (section 6.4.1). This is safe only if every node's
    monotonic clock stays within ``clock_drift_ppm``. With it, a node refuses to vote for one election timeout after
    it starts."""
    clock_drift_ppm: int = 10_000
    """The maximum difference in rate between two nodes' monotonic clocks, in parts per million."""

    def __post_init__(self) -> None:
        if self.heartbeat_interval <= 0:
            raise ConfigurationError("heartbeat interval must be positive")
        if self.election_timeout < 3 * self.heartbeat_interval:
            raise ConfigurationError(
                f"election timeout {self.election_timeout / MILLISECOND:g} ms is below three heartbeats of "
                f"{self.heartbeat_interval / MILLISECOND:g} ms: one lost heartbeat would start an election",
                next_step="raise election_timeout or lower heartbeat",
            )
        if self.commit_notice_delay < 0:
            raise ConfigurationError("commit notice delay must not be negative")
        if self.stall_bound < self.heartbeat_interval:
            raise ConfigurationError("stall bound must be at least one heartbeat interval")
        if self.transfer_timeout < self.heartbeat_interval:
            raise ConfigurationError("transfer timeout must be at least one heartbeat interval")
        if self.chunk_timeout < self.heartbeat_interval:
            raise ConfigurationError("chunk timeout must be at least one heartbeat interval")
        if min(self.append_bytes_max, self.in_flight_max, self.in_flight_bytes_max, self.chunk_bytes) <= 0:
            raise ConfigurationError("limits must be positive")
        if min(self.uncommitted_bytes_max, self.entry_bytes_max) <= 0:
            raise ConfigurationError("limits must be positive")
        if min(self.snapshot_entries, self.snapshot_bytes, self.retained_entries, self.promotion_lag_max) < 0:
            raise ConfigurationError("counts of entries and bytes must not be negative")
        if self.retained_bytes < 0:
            raise ConfigurationError("counts of entries and bytes must not be negative")
        if min(self.window_entries, self.window_bytes) < 0:
            raise ConfigurationError("a window of entries must not be negative")
        if not 0 <= self.clock_drift_ppm < 500_000:
            raise ConfigurationError("clock drift must be between 0 and half of a clock's rate")
        if self.lease_reads and not self.check_quorum:
            raise ConfigurationError("lease_reads needs check_quorum")

    def shortened_for_drift(self, interval: int) -> int:
        """Shorten ``interval`` by the maximum clock drift, so that it ends here before it ends on any other node."""
        return interval * (1_000_000 - self.clock_drift_ppm) // 1_000_000
