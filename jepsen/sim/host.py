"""A machine, whose disk and clocks outlive its processes."""

from enum import Enum
from random import Random

from ...testing.virtual.agenda import Agenda
from ...testing.virtual.clock import SimClock
from ...testing.virtual.files.disk import SimDisk
from ...testing.virtual.files.disk_workers import HANGS
from .settings import DiskSettings
lazy from .node import SimNode
lazy from .resource import ResourceSpec


class Loss(Enum):
    """What a crash loses of unsynced writes."""

    NOTHING = "nothing"
    UNSYNCED = "unsynced"
    TORN = "torn"


class Host:
    """One simulated machine. ``voters`` are the initial members in its configuration, and ``chance`` is its random
    stream.
    """

    def __init__(
        self, name: str, number: int, voters: tuple[str, ...], agenda: Agenda, chance: Random, settings: DiskSettings
    ) -> None:
        self.name = name
        self.number = number
        self.voters = voters
        self.disk = SimDisk()
        self.settings = settings
        self.node: SimNode | None = None
        """The running process, if any."""
        self.starting = 0
        """The number of the latest scheduled start. Incrementing it cancels a start that is still pending."""
        self.ends: list[tuple[int, str]] = []
        """(time, reason) of every exit and failed start."""
        self.refused: BaseException | None = None
        """The error of the last start, if it failed."""
        self.priority = 0
        self.syncs_hang = False
        self.sync_extra_ns = 0
        self.machine_extra_ns = 0
        """How much longer each job of a state machine on disk takes."""
        self.load_ns = 0
        """How long it takes to load a received snapshot."""
        self.load_blocks = False
        """Whether that blocks the node's loop, and not only a thread."""
        self.rate_ppm = 0
        self.skew_ns = 0
        self.earlier_skews_ns: list[int] = []
        self._agenda = agenda
        self.chance = chance
        self.file: dict[str, ResourceSpec | None] = {}
        """The definitions that were edited on this machine, by resource. None stands for a removed one."""

    def definition(self, spec: ResourceSpec) -> ResourceSpec | None:
        """How this machine's file defines the resource."""
        return self.file.get(spec.name, spec)

    def clock(self) -> SimClock:
        """The clock of a new process, with a random monotonic origin."""
        offset_ns = self.chance.randint(0, 1 << 40)
        return SimClock(self._agenda, offset_ns=offset_ns, rate_ppm=self.rate_ppm, skew_ns=self.skew_ns)

    def between(self, low: int, high: int) -> int:
        """A random integer from ``low`` to ``high``. Implements ``ports.Randomness``. The distribution is not exactly
        uniform over ranges above 2**53.
        """
        return low + int(self.chance.random() * (high - low + 1))

    def sync_ns(self) -> int:
        """How long the next sync takes, or ``HANGS``."""
        if self.syncs_hang:
            return HANGS
        settings = self.settings
        drawn = self.chance.random()
        if drawn < settings.tail:
            return int(self.chance.random() * settings.tail_max_ns) + self.sync_extra_ns
        return settings.sync_min_ns + int(drawn * settings.sync_spread_ns) + self.sync_extra_ns

    def machine_ns(self) -> int:
        """How long the next job of a state machine on disk takes, or ``HANGS``."""
        return HANGS if self.syncs_hang else self.sync_ns() + self.machine_extra_ns

    def crash_disk(self, loss: Loss) -> None:
        if loss is Loss.NOTHING:
            self.disk.kill()
        else:
            self.disk.lose_power(self.chance if loss is Loss.TORN else None)

    def set_rate(self, rate_ppm: int) -> None:
        """Make the clocks run fast by this many parts per million."""
        self.rate_ppm = rate_ppm
        if self.node is not None:
            self.node.clock.set_rate(rate_ppm)

    def jump(self, by_ns: int) -> None:
        """Step the wall clock."""
        self.earlier_skews_ns.append(self.skew_ns)
        self.skew_ns += by_ns
        if self.node is not None:
            self.node.clock.jump(by_ns)
