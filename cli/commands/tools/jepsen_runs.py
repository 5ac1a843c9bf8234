"""``fencepost jepsen run`` and ``replay``: seeded simulations."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from ....base.units import SECOND
from ...app import Session, subcommand
from ...output import Renderer
lazy from ....jepsen.proof.mutants import MUTANTS
lazy from ....jepsen.proof.plan import Plan, from_json, to_json
lazy from ....jepsen.proof.replay import replay_command, run_plan
lazy from ....jepsen.proof.replay import shrink as shrunk_of
lazy from ....jepsen.proof.run import Result
lazy from ....jepsen.proof.schedule import plan_of

EXIT_VIOLATED = 8
SEEDS_MAX = 1_000_000

_COLUMNS = ("seed", "verdict", "nodes", "virtual s", "events", "digest", "about")

Option = Callable[[Any], Any]
_NODES: Option = click.option(
    "--nodes", type=click.IntRange(1, 7), metavar="N", help="The number of nodes. Default: chosen by the seed."
)


class SeedRange(click.ParamType[range]):
    """``7`` or ``1..100``, both ends included."""

    name = "seeds"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> range:
        if isinstance(value, range):
            return value
        first, dots, last = str(value).partition("..")
        if not first.isdigit() or (dots and not last.isdigit()):
            self.fail(f"{value!r} is not a seed or a range such as 1..100", param, ctx)
        found = range(int(first), int(last if dots else first) + 1)
        if not 0 < len(found) <= SEEDS_MAX:
            self.fail(f"{value!r} names no seeds, or more than {SEEDS_MAX:,}", param, ctx)
        return found


class FaultNumbers(click.ParamType[tuple[int, ...]]):
    """``3,7,12``, or ``none``."""

    name = "numbers"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[int, ...]:
        if isinstance(value, tuple):
            return value
        parts = [] if value == "none" else str(value).split(",")
        if not all(part.strip().isdigit() for part in parts):
            self.fail(f"{value!r} is neither `none` nor numbers such as 3,7,12", param, ctx)
        return tuple(sorted({int(part) for part in parts}))


@subcommand(
    "run",
    examples=("fencepost jepsen run --seeds 1..2", "fencepost jepsen run --seeds 7 --nodes 5 -o json"),
    help="Simulate a cluster under faults, once per seed, and check the invariants after every event. Prints "
    "`SEED ok` or `SEED violated`, and on stderr a replay command for each violation.\n\n"
    "Exit code 8 if anything was violated.",
)
@click.option("--seeds", type=SeedRange(), required=True, metavar="A..B", help="A seed or an inclusive range.")
@_NODES
def run(session: Session, seeds: range, nodes: int | None) -> int:
    render = session.render
    rows = []
    for seed in seeds:
        plan = plan_of(seed, nodes=nodes)
        result, _ = run_plan(plan)
        rows.append(_report(render, plan, result))
    if render.format in ("json", "tsv"):
        render.show("SeedResultList", {"items": rows}, _COLUMNS, rows="items")
    return EXIT_VIOLATED if any(row["verdict"] != "ok" for row in rows) else 0


@subcommand(
    "replay",
    examples=("fencepost jepsen replay 7", "fencepost jepsen replay 7 --faults 0,2 --safety 4.5 --quiet-for 0 -v"),
    help="Replay one seed exactly, or with fewer faults or for less time. A violation prints its reason and the last "
    "events on stderr. With -v, every run prints its plan and last events; jepsen/README.md explains the format.\n\n"
    "Exit code 8 if anything was violated.",
)
@click.argument("seed", metavar="SEED", type=click.IntRange(0))
@_NODES
@click.option("--clients", type=click.IntRange(1, 9), metavar="N", help="The number of clients.")
@click.option("--faults", type=FaultNumbers(), metavar="I,J", help="Keep only these numbered faults, or `none`.")
@click.option("--safety", type=click.FloatRange(0), metavar="S", help="Seconds during which faults are injected.")
@click.option("--quiet-for", type=click.FloatRange(0), metavar="S", help="Seconds to run after healing.")
@click.option("--from-boot", is_flag=True, help="Start with empty disks.")
@click.option("--plan", "plan_file", type=click.Path(path_type=Path), metavar="FILE", help="Read the plan from a file.")
@click.option(
    "--save-plan", type=click.Path(path_type=Path), metavar="FILE", help="Write the plan to a file for editing."
)
@click.option("--mutant", default="", metavar="NAME", help="Plant this bug in the code.")
@click.option("--shrink", is_flag=True, help="Find the smallest plan that fails the same way.")
def replay(session: Session, /, seed: int, shrink: bool, mutant: str, save_plan: Path | None, **asked: Any) -> int:
    if mutant and mutant not in MUTANTS:
        raise click.BadParameter(f"no mutant {mutant!r}", param_hint="--mutant")
    plan = _plan(seed, **asked)
    if save_plan is not None:
        save_plan.write_text(to_json(plan) + "\n", encoding="utf-8")
    result, simulation = run_plan(plan, mutant=mutant)
    if shrink and result.failure is not None:
        plan = shrunk_of(plan, result.failure, mutant=mutant).plan
        result, simulation = run_plan(plan, mutant=mutant)
        session.render.notice(replay_command(plan, mutant=mutant))
    if session.settings.verbose:
        for number, fault in enumerate(plan.faults):
            kept = number if plan.kept is None else plan.kept[number]
            what = " ".join(f"{name}={value}" for name, value in fault.parameters.items())
            session.render.notice(f"{kept:4} {fault.at_ns / SECOND:10.3f} s  {fault.kind:24} {what}")
    if result.failure or session.settings.verbose:
        session.render.notice(result.failure.text if result.failure else simulation.world.trace.story())
    row = _report(session.render, plan, result, mutant)
    if session.render.format in ("json", "tsv"):
        session.render.show("SeedResult", row, _COLUMNS)
    return EXIT_VIOLATED if result.failure is not None else 0


def _plan(
    seed: int,
    *,
    nodes: int | None,
    clients: int | None,
    faults: tuple[int, ...] | None,
    safety: float | None,
    quiet_for: float | None,
    from_boot: bool,
    plan_file: Path | None,
) -> Plan:
    plan = plan_of(seed, nodes=nodes)
    if plan_file is not None:
        try:
            plan = from_json(plan_file.read_text(encoding="utf-8"))
        except (OSError, ValueError) as error:
            raise click.BadParameter(f"{plan_file}: {error}", param_hint="--plan") from error
    if clients is not None:
        plan = plan._replace(clients=clients)
    if faults is not None:
        plan = plan.keeping(number for number in faults if number < len(plan.faults))
    if safety is not None:
        plan = plan._replace(safety_ns=round(safety * SECOND))
    if quiet_for is not None:
        plan = plan._replace(quiet_ns=round(quiet_for * SECOND))
    if from_boot:
        plan = plan._replace(hard_state="")
    return plan


def _report(render: Renderer, plan: Plan, result: Result, mutant: str = "") -> dict[str, Any]:
    """Return the row for one seed's result, and print it now if the output format is line by line."""
    failure = result.failure
    row = {
        "seed": result.seed,
        "verdict": "ok" if failure is None else "violated",
        "about": "" if failure is None else failure.about,
        "nodes": result.nodes,
        "hard_state": result.hard_state or None,
        "virtual_s": round(result.virtual_ns / SECOND, 3),
        "events": result.events,
        "digest": result.digest,
        "faults": dict(result.faults),
        "replay": replay_command(plan, mutant=mutant),
    }
    if render.format == "jsonl":
        render.stream("SeedResult", row)
    elif render.format == "table":
        render.line(f"{row['seed']} {row['verdict']}" + (f": {row['about']}" if failure is not None else ""))
        if failure is not None:
            render.notice(f"  {row['replay']}")
    return row
