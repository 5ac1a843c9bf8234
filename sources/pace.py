"""Spaces out the scans of a table, so that they take only a share of the database's time."""

from dataclasses import dataclass


@dataclass
class Pace:
    """The rest between scans of one kind, as a multiple of what a scan costs.

    A frozen process or a lock makes one scan look expensive, and a rest in proportion to that would stop the work for
    several times as long. So the cost is the shorter of the last two scans.
    """

    factor: float
    took_s: float = 0.0
    """How long the current scan has taken."""
    _before_s: float = 0.0

    def begin(self) -> None:
        self._before_s, self.took_s = self.took_s, 0.0

    @property
    def rest_s(self) -> float:
        return self.factor * min(self.took_s, self._before_s)
