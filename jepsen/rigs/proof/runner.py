"""Runs seeds and mutant trials in parallel. The verdict depends only on counts, and not on the machine's speed."""

import gc
import itertools
import multiprocessing
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import NamedTuple

from ...proof.mutants import MUTANTS, Mutant
from ...proof.plan import Plan, from_json, to_json
from ...proof.replay import replay_command, run_plan, shrink
from ...proof.schedule import DIRECTED, DIRECTED_SEEDS, NO_FOCUS, SHORT, USUAL, Scale, plan_of
from ...proof.shrink import Failure
from . import stacked
from .histories import SEEN_BY, Check
from .measures import Measured, measure
from .rare import RARE
from .report import Report, Trial

SEEDS_MIN = 1000
HOURS_PER_SEED = 0.1
"""The simulated time, in hours, that a seed must cover on average."""
TRIALS = 3
"""Trials per mutant, each starting from a different seed."""
TRIAL_SEEDS_MAX = 200
TRIAL_SEEDS_APART = 10_000
MUTANT_EVENTS_MAX = 200_000
"""The event limit of a run with a mutant, which catches livelocks."""
SHRINK_TRIES = 60


class Task(NamedTuple):
    """Work for one process: run a seed or, if ``mutant`` is set, search for that mutant starting from the seed."""

    seed: int
    scale: Scale
    mutant: str = ""
    is_stacked: bool = False


def work(task: Task) -> Measured | Trial:
    if task.mutant:
        return hunt(task)
    return measure(*run_plan(stacked.stacked_plan(task.seed) if task.is_stacked else plan_of(task.seed, task.scale)))


def hunt(task: Task) -> Trial:
    """Try seeds until a run catches the mutant. If the mutant is listed in ``RARE``, the first half of the seeds use
    the conditions listed there.
    """
    mutant = MUTANTS[task.mutant]
    if mutant.name in SEEN_BY:
        return Trial(task.mutant, 1, _seen(mutant, SEEN_BY[mutant.name]))
    focus = RARE.get(mutant.hides[1] if mutant.hides else mutant.name, NO_FOCUS)
    for tried in range(TRIAL_SEEDS_MAX):
        plan = plan_of(task.seed + tried, task.scale, focus=focus if tried < TRIAL_SEEDS_MAX // 2 else NO_FOCUS)
        if about := _exposed(mutant, plan):
            return Trial(task.mutant, tried + 1, about)
    return Trial(task.mutant, TRIAL_SEEDS_MAX, "")


def _exposed(mutant: Mutant, plan: Plan) -> str:
    """Run the plan with the mutant planted, and describe how the mutant was caught; empty if it was not caught."""
    if mutant.hides is None:
        about = _violated(plan, mutant.name)
        return about if about and _passes_unchanged(to_json(plan)) else ""
    name, hidden = mutant.hides
    if _violated(plan, hidden) != name:
        return ""
    with mutant.plant():
        return f"{name} does not see that {hidden}" if _violated(plan, hidden) != name else ""


def _violated(plan: Plan, mutant: str = "") -> str:
    failure = run_plan(plan, mutant=mutant, events_max=MUTANT_EVENTS_MAX)[0].failure
    return failure.about if failure else ""


@cache
def _passes_unchanged(plan_json: str) -> bool:
    """Whether the plan passes without a mutant. Many mutants are caught by the same plan, which always runs alike."""
    return not _violated(from_json(plan_json))


def _seen(mutant: Mutant, sees: Check) -> str:
    """Run the check ``sees`` with the mutant planted, and describe its failure. Returns an empty string if the check
    passes, or if it also fails without the mutant.
    """
    try:
        sees()
    except AssertionError:
        return ""
    try:
        with mutant.plant():
            sees()
    except AssertionError as error:
        return str(error).splitlines()[0] if str(error) else "seen"
    return ""


def directed_seeds(name: str) -> range:
    """The seeds that aim at this kind of fault or starting state."""
    return DIRECTED_SEEDS[list(DIRECTED).index(name) :: len(DIRECTED)]


@contextmanager
def workers(count: int) -> Iterator[Callable[[Iterator[Task]], Iterator[Measured | Trial]]]:
    """A pool that yields results as they finish. With ``count`` 1, tasks run in this process."""
    if count == 1:
        yield lambda tasks: map(work, tasks)
        return
    context = multiprocessing.get_context("spawn")
    with context.Pool(count, initializer=_start_worker) as pool:
        yield lambda tasks: pool.imap_unordered(work, tasks)


def _start_worker() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches every process; the parent ends the workers.
    gc.freeze()  # Spare the garbage collection before each run from scanning the imported modules.


class Prover:
    """Runs a proof. ``out`` prints progress, and ``report`` holds the results so far."""

    def __init__(self, *, processes: int, first_seed: int = 1, out: Callable[[str], None] = print) -> None:
        self.report = Report()
        self._began = time.time()
        self._processes = processes
        self._first_seed = first_seed
        self._out = out
        self._told_at = self._began
        self._is_stacked = False

    def prove(self, *, seeds: int = SEEDS_MIN, trials: int = TRIALS, hours_min: float | None = None) -> bool:
        """Run the seeds and every mutant, and return whether all passed."""
        with workers(self._processes) as do:
            for done in do(self._tasks(seeds, trials)):
                self._take(done)
        self.cover(list(DIRECTED))
        if hours_min is None:
            hours_min = seeds * HOURS_PER_SEED
        mutants = MUTANTS if trials else ()
        problems = self.report.problems(seeds_min=seeds, hours_min=hours_min, mutants=mutants)
        return self._conclude(problems)

    def cover(self, names: list[str]) -> None:
        """For each fault or initial state that has not occurred yet, run the seeds that are reserved to produce it."""
        coverage = self.report.coverage
        for name in names:
            for seed in directed_seeds(name):
                if not coverage.faults[name] and not coverage.hard_states[name]:
                    self._take(work(Task(seed, USUAL)))

    def soak(self, minutes: float) -> bool:
        """Run new seeds for ``minutes`` (0: no limit), or until interrupted."""
        deadline = self._began + 60 * minutes if minutes else 0.0
        try:
            with workers(self._processes) as do:
                for done in do(Task(seed, USUAL) for seed in itertools.count(self._first_seed)):
                    self._take(done)
                    if deadline and time.time() > deadline:
                        break
        except KeyboardInterrupt:
            self._out("interrupted")
        return self._conclude([f"seed {each['seed']} violated {each['about']}" for each in self.report.violations])

    def stack(self, seeds: int) -> bool:
        """Run seeds with stacked faults, and save the plan of each that fails."""
        self._is_stacked = True
        with workers(self._processes) as do:
            for done in do(Task(self._first_seed + each, stacked.SCALE, is_stacked=True) for each in range(seeds)):
                self._take(done)
        return self._conclude([f"seed {each['seed']} violated {each['about']}" for each in self.report.violations])

    # -- tasks --------------------------------------------------------------------------------------

    def _tasks(self, seeds: int, trials: int) -> Iterator[Task]:
        # Mutant trials vary most in duration. Start one trial per mutant first, so that no worker is left with a long
        # trial at the end.
        if trials:
            yield from self._hunts(0)
        for seed in range(self._first_seed, self._first_seed + seeds):
            yield Task(seed, USUAL)
        for trial in range(1, trials):
            yield from self._hunts(trial)

    def _hunts(self, trial: int) -> Iterator[Task]:
        first_seed = self._first_seed + (trial + 1) * TRIAL_SEEDS_APART
        for name in MUTANTS:
            if trial == 0 or name not in SEEN_BY:
                yield Task(first_seed, SHORT, name)

    # -- results ------------------------------------------------------------------------------------

    def _take(self, done: Measured | Trial) -> None:
        if isinstance(done, Trial):
            self.report.add_trial(done)
        else:
            self.report.add(done)
            if done.result.failure is not None:
                self._violated(done.result.seed, done.result.failure)
        if time.time() - self._told_at > 30:
            self._told_at = time.time()
            self._out(
                f"{self._told_at - self._began:5.0f} s: {self.report.coverage.seeds} seeds, "
                f"{self.report.virtual_hours:.1f} hours, {sum(map(len, self.report.trials.values()))} hunts"
            )

    def _violated(self, seed: int, failure: Failure) -> None:
        """Print the command line that reproduces the failure. For the first violation, also shrink the plan and print
        the command line for the smaller plan.
        """
        plan = stacked.stacked_plan(seed) if self._is_stacked else plan_of(seed)
        whole = stacked.save(plan) if self._is_stacked else replay_command(plan)
        self._out(f"seed {seed} violated {failure.about}\n  {whole}")
        small = ""
        if not self.report.violations and not self._is_stacked:
            shrunk = shrink(plan, failure, tries_max=SHRINK_TRIES)
            small = replay_command(shrunk.plan)
            self._out(f"  {small}   (the same with {len(shrunk.plan.faults)} faults, found in {shrunk.tries} runs)")
        self.report.violated(seed, failure.about, whole, small)

    def _conclude(self, problems: list[str]) -> bool:
        for line in self.report.lines():
            self._out(line)
        for line in problems:
            self._out(f"NOT PROVED: {line}")
        self._out(f"{'proved' if not problems else 'not proved'} in {time.time() - self._began:.0f} s")
        return not problems
