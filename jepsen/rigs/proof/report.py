"""Aggregates the results of ``make prove``, as text and JSON."""

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from ....base.units import SECOND
from ...proof.faults import KINDS
from ...proof.initial_states import INITIAL_STATES
from ...proof.mutants import MUTANTS
from ...proof.run import Result
from .coverage import OBSERVED, Coverage
from .measures import Measured


class Trial(NamedTuple):
    """The result of trying to catch one mutant with a series of seeds."""

    mutant: str
    seeds: int
    """The number of seeds that were run, including the one that caught the mutant."""
    about: str
    """The property that the last seed violated; empty if the mutant was not caught."""

    @property
    def caught(self) -> bool:
        return bool(self.about)


@dataclass(slots=True)
class Speed:
    virtual_ns: int = 0
    processor_s: float = 0.0

    def add(self, result: Result) -> None:
        self.virtual_ns += result.virtual_ns
        self.processor_s += result.processor_s

    @property
    def times(self) -> float:
        return self.virtual_ns / SECOND / self.processor_s if self.processor_s else 0.0


@dataclass(slots=True)
class Report:
    coverage: Coverage = field(default_factory=Coverage)
    speeds: dict[int, Speed] = field(default_factory=dict)
    """Simulation speed, by initial number of nodes."""
    virtual_ns: int = 0
    events: int = 0
    histories: int = 0
    operations: int = 0
    slowest_alive_ns: int = 0
    violations: list[dict[str, Any]] = field(default_factory=list)
    trials: dict[str, list[Trial]] = field(default_factory=dict)
    """The trials of each mutant."""

    def add(self, measured: Measured) -> None:
        """Add a run without a mutant."""
        result = measured.result
        self.coverage.add(
            result.faults,
            result.hard_state,
            zombie=measured.zombie,
            membership_partition=measured.membership_partition,
        )
        self.speeds.setdefault(result.nodes, Speed()).add(result)
        self.virtual_ns += result.virtual_ns
        self.events += result.events
        self.histories += measured.histories
        self.operations += measured.operations
        self.slowest_alive_ns = max(self.slowest_alive_ns, measured.alive_ns)

    def violated(self, seed: int, about: str, command: str, small: str) -> None:
        self.violations.append({"seed": seed, "about": about, "replay": command, "small": small})

    def add_trial(self, trial: Trial) -> None:
        self.trials.setdefault(trial.mutant, []).append(trial)

    @property
    def virtual_hours(self) -> float:
        return self.virtual_ns / (3600 * SECOND)

    # -- verdict ------------------------------------------------------------------------------------

    def caught(self, name: str) -> bool:
        """Whether the mutant was caught in at least half of its trials. False if it had no trials."""
        trials = self.trials.get(name, [])
        return bool(trials) and 2 * sum(trial.caught for trial in trials) >= len(trials)

    def problems(self, *, seeds_min: int, hours_min: float, mutants: Iterable[str]) -> list[str]:
        """Why the proof failed; empty if it passed."""
        lines = [f"seed {each['seed']} violated {each['about']}" for each in self.violations]
        if self.coverage.seeds < seeds_min:
            lines.append(f"{self.coverage.seeds} seeds were run, {seeds_min} are required")
        if self.virtual_hours < hours_min:
            lines.append(f"{self.virtual_hours:.1f} hours were simulated, {hours_min:g} are required")
        lines += self.coverage.missing((*KINDS, *OBSERVED), INITIAL_STATES)
        lines += [f"the mutant was not caught: {name}" for name in mutants if not self.caught(name)]
        return lines

    # -- output -------------------------------------------------------------------------------------

    def as_json(self) -> dict[str, Any]:
        mutants = {
            name: {
                "area": MUTANTS[name].area,
                "median_seeds": median(trial.seeds for trial in trials),
                "trials": [trial.seeds if trial.caught else None for trial in trials],
                "caught_by": sorted({trial.about for trial in trials if trial.caught}),
            }
            for name, trials in sorted(self.trials.items())
        }
        return {
            "seeds": self.coverage.seeds,
            "virtual_hours": round(self.virtual_hours, 2),
            "speed_3": round(self.speeds.get(3, Speed()).times, 1),
            "speed_5": round(self.speeds.get(5, Speed()).times, 1),
            "events": self.events,
            **self.coverage.as_json(),
            "violations": self.violations,
            "mutants_caught": sum(map(self.caught, self.trials)),
            "mutants_total": len(self.trials),
            "mutants": mutants,
            "histories": self.histories,
            "operations": self.operations,
            "slowest_recovery_s": round(self.slowest_alive_ns / SECOND, 1),
        }

    def write(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(self.as_json(), indent=1) + "\n", encoding="utf-8")

    def lines(self) -> list[str]:
        """The report as text."""
        body = self.as_json()
        found = [
            f"seeds           {body['seeds']:,}, {body['virtual_hours']:,} hours simulated, {body['events']:,} events",
            f"speed           {body['speed_3']:,.0f} times real time with 3 nodes, {body['speed_5']:,.0f} with 5",
            f"histories       {body['histories']:,} of {body['operations']:,} operations, all checked",
            f"recovery        at most {body['slowest_recovery_s']} s after healing",
            f"zombies         in {body['zombie_share']:.0%} of the seeds, "
            f"members changed under a partition in {body['membership_partition_share']:.0%}",
            f"violations      {len(self.violations)}",
        ]
        found += _columns("faults", body["faults"])
        found += _columns("starting states", body["hard_states"])
        if self.trials:
            caught = f"{body['mutants_caught']} of {body['mutants_total']} caught"
            found.append(f"mutants         {caught}; median seeds needed:")
            found += [f"  {each['median_seeds']:>5g}  {each['area']}: {name}" for name, each in body["mutants"].items()]
        return found


def _columns(title: str, counts: dict[str, int]) -> list[str]:
    cells = [f"{name} {count:,}" for name, count in counts.items()]
    rows = [cells[start : start + 4] for start in range(0, len(cells), 4)]
    return [
        f"{title if not place else '':16}" + "".join(f"{cell:30}" for cell in row).rstrip()
        for place, row in enumerate(rows)
    ]
