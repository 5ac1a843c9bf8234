"""Crashes a workload on a simulated disk after every operation, and again during recovery."""

from collections import Counter
from typing import NamedTuple

from fencepost.jepsen.crashes.crash_states import crash_states
from fencepost.jepsen.crashes.explore import PROBLEMS_KEPT, ROOT, Explorer
from fencepost.jepsen.crashes.judge import known_after
from fencepost.jepsen.crashes.plan import make_plan
from fencepost.jepsen.crashes.workload import Workload, small_preallocation
from fencepost.jepsen.sim.quiet import logging_to
from fencepost.testing.virtual.files.disk import Image, SimDisk


class Explored(NamedTuple):
    """How many crash states were explored. Two states are distinct if the contents of the disk differ anywhere."""

    boundaries: int
    """How many disk operations the workloads made."""
    states: int
    judged: int
    """How many checks were distinct. The same disk state counts again if different steps had been acknowledged."""
    kinds: Counter[str]
    """Checked states, by kind of crash."""
    problems: list[str]


class WorkloadExplorer(Explorer):
    def __init__(self, *, every: int = 1, again_every: int = 1, problems_max: int = PROBLEMS_KEPT) -> None:
        """Check only one crash state in ``every``. For one state in ``again_every`` (0: none), also inject crashes into
        the recovery.

        The exploration stops after ``problems_max`` problems.
        """
        super().__init__(problems_max)
        self._every = every
        self._again_every = again_every
        self._first = 0
        self._boundaries = 0
        self._kinds: Counter[str] = Counter()

    def explored(self) -> Explored:
        states = len({content for content, _ in self.judged})
        return Explored(self._boundaries, states, len(self.judged), self._kinds, self.problems)

    def is_new(self, image: Image, moment: object, kind: str) -> bool:
        if new := super().is_new(image, moment, kind):
            self._kinds[kind.partition(" ")[0]] += 1
        return new

    def live(self, seed: int, steps: int) -> None:
        """Run one plan and check all its crash states."""
        plan = make_plan(seed, steps)
        disk = SimDisk({"/data": None})
        acknowledged, instance_id, boundary = 0, "", 0

        def acknowledge(count: int, what: str) -> None:
            nonlocal acknowledged, instance_id
            acknowledged = count
            instance_id = instance_id or what.rpartition(" ")[2]

        def between(operation: str) -> None:
            nonlocal boundary
            if len(self.problems) >= self.problems_max:
                return
            boundary += 1
            self._boundaries += 1
            known = known_after(plan, acknowledged, instance_id)
            place = f"seed {seed}, boundary {boundary} ({operation}), {acknowledged} acknowledged"
            for kind, image in crash_states(disk, place):
                if self.is_new(image, (seed, acknowledged), kind):
                    self._first += 1
                    if self._first % self._every == 0:
                        again = bool(self._again_every) and self._first % self._again_every == 0
                        self.recover(image, known, f"{place}: {kind}", (seed, acknowledged), again=again)

        disk.after_step = between
        with logging_to(lambda level, event: None), small_preallocation():
            Workload(plan, disk, ROOT, acknowledge).run()
