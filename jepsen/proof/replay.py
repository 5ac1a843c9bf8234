"""Runs a fault plan again, and reduces a failing plan to a smaller one."""

import gc
from contextlib import nullcontext

from ...testing.virtual.agenda import Endless
from .mutants import MUTANTS
from .plan import Plan, command
from .run import Result, Run
from .schedule import plan_of
from .shrink import Failure, Shrinker, Shrunk
from .watchdog import watchdog

EVENTS_MAX = 2_000_000
"""A run with more events fails as endless. A typical run has about 20,000 events."""


def run_plan(plan: Plan, *, mutant: str = "", events_max: int = EVENTS_MAX) -> tuple[Result, Run]:
    """Run a plan, optionally with a mutant. Also returns the ``Run`` for inspection."""
    # A simulated world is one large reference cycle, which only the garbage collector frees. Free the previous world
    # now. For speed, do not collect garbage during the run.
    gc.collect()
    gc.disable()
    try:
        with MUTANTS[mutant].plant() if mutant else nullcontext():
            run = Run(plan)
            run.world.agenda.events_max = events_max
            with watchdog(lambda: run.world.agenda.last_order):
                return run.run(), run
    except Endless as endless:
        failure = Failure("it does not end", run.world.now_ns, f"seed {plan.seed}: {endless}")
        return run.result(failure, 0.0), run
    finally:
        gc.enable()


def shrink(plan: Plan, failure: Failure, *, mutant: str = "", tries_max: int = 200) -> Shrunk:
    """The smallest plan found within ``tries_max`` runs that fails in the same way."""
    shrinker = Shrinker(lambda smaller: run_plan(smaller, mutant=mutant)[0].failure, tries_max=tries_max)
    return shrinker.shrink(plan, failure)


def replay_command(plan: Plan, *, mutant: str = "") -> str:
    """The command line that replays this plan."""
    return command(plan, plan_of(plan.seed), mutant=mutant)
