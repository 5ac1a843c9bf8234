"""Clock faults: jumps of the wall clock, skew and drift."""

from ....base.units import SECOND
from ..stage import Stage
from .kind import kind, lasting, number, one_of, target_node


@kind("clock.jump", target_node("leader", "any"), one_of("by_s", -3600, -60, -1, 1, 60, 3600, 86_400))
def jump(stage: Stage, name: str, by_s: int) -> None:
    """Step one machine's wall clock."""
    stage.world.hosts[name].jump(by_s * SECOND)


@kind("clock.wrong", target_node("leader", "any"), one_of("by_days", -40, 40), lasting(2000, 30_000))
def wrong(stage: Stage, name: str, by_days: int, for_ns: int) -> None:
    """One machine's wall clock is weeks off until it is corrected."""
    host, by_ns = stage.world.hosts[name], by_days * 86_400 * SECOND
    host.jump(by_ns)
    stage.later(for_ns, host.jump, -by_ns)


@kind("clock.skew", number("most_s", 1, 600), number("pick", 0, 999))
def skew(stage: Stage, most_s: int, pick: int) -> None:
    """Shift every machine's wall clock by a different amount."""
    for place, host in enumerate(stage.world.hosts.values()):
        host.jump((pick * (place + 1) * 7919 % (2 * most_s + 1) - most_s) * SECOND)


@kind("clock.rate", target_node("leader", "any"), number("ppm", -4500, 4500), lasting(2000, 30_000))
def rate(stage: Stage, name: str, ppm: int, for_ns: int) -> None:
    """One machine's clocks run fast or slow, within the drift that leader leases tolerate."""
    host = stage.world.hosts[name]
    host.set_rate(ppm)
    stage.later(for_ns, host.set_rate, 0)
