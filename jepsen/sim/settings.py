"""Latencies, timeouts and fault probabilities. A latency is its ``min`` plus a uniform share of its ``spread``."""

from random import Random
from typing import NamedTuple

from ...base.units import MILLISECOND, SECOND


class NetworkSettings(NamedTuple):
    delay_min_ns: int = 300_000
    delay_spread_ns: int = 700_000
    tail: float = 0.002
    """The probability of a Pareto-distributed delay of at least ``tail_ns``."""
    tail_ns: int = 3 * MILLISECOND
    tail_alpha: float = 1.1
    tail_max_ns: int = 10 * SECOND
    ordered: bool = True
    """Whether a link preserves message order, as TCP does."""
    loss: float = 0.0
    duplication: float = 0.0
    stale: float = 0.0
    """The probability that a message is delivered again much later, even to a restarted node."""
    stale_min_ns: int = 1 * SECOND
    stale_max_ns: int = 300 * SECOND
    corruption: float = 0.0
    encoded: float = 0.002
    """The share of intact messages that pass through the real codec."""
    ping_timeout_ns: int = 2 * SECOND
    """A silent connection closes after this time plus up to 25%; 0 for never."""
    backoff_min_ns: int = 50 * MILLISECOND
    backoff_max_ns: int = 1 * SECOND
    connect_timeout_ns: int = 1 * SECOND


class DiskSettings(NamedTuple):
    sync_min_ns: int = 400_000
    sync_spread_ns: int = 1_600_000
    tail: float = 0.002
    """The probability of a sync that takes up to ``tail_max_ns``."""
    tail_max_ns: int = 200 * MILLISECOND
    segment_bytes: int = 256 * 1024
    reserve_bytes: int = 16 * 1024
    start_min_ns: int = 20 * MILLISECOND
    """The time a process needs to start and recover its disk."""
    start_max_ns: int = 200 * MILLISECOND


class ResourceSettings(NamedTuple):
    """A resource's latencies. The ``way`` fields give the one-way network latency, the ``service`` fields the
    processing time.
    """

    latency_min_ns: int = 200_000
    latency_spread_ns: int = 800_000
    tail: float = 0.002
    """The probability of a Pareto-distributed delay, which can outlast the caller's leadership."""
    tail_ns: int = 20 * MILLISECOND
    tail_alpha: float = 0.8
    tail_max_ns: int = 60 * SECOND
    service_min_ns: int = 200_000
    service_spread_ns: int = 800_000
    patience_ns: int = 5 * SECOND
    """The caller's timeout."""


def tail_delay_ns(settings: NetworkSettings | ResourceSettings, chance: Random) -> int:
    return min(int(settings.tail_ns * chance.paretovariate(settings.tail_alpha)), settings.tail_max_ns)
