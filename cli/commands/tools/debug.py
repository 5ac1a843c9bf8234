"""``fencepost debug storage-workload|storage-recover``: crash tests of the storage layer.

An external tool interrupts ``storage-workload``, and ``storage-recover`` then checks what is left on disk.
"""

from pathlib import Path

import click

from ...app import Session, UsageProblem, subcommand
from ...output import Renderer
lazy from ....jepsen.crashes.real import AcksInvalid, judge_folder, live_on, read_acks

EXIT_BAD = 8
STEPS = 30

_COLUMNS = ("verdict", "acknowledged", "second crashes")


@subcommand(
    "storage-workload",
    examples=(
        "fencepost debug storage-workload life --seed 7",
        "fencepost debug storage-workload long-life --seed 7 --steps 60 --thread",
    ),
    help="Run a seeded workload in DIR, which must be empty or missing: appends, votes, truncations, segment rolls, "
    "snapshots, compaction and SQLite effects. Prints the plan, then one line as each step becomes durable. "
    "Interrupt it anywhere and check the result with `storage-recover`.",
)
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
@click.option("--seed", type=click.IntRange(0), required=True, metavar="N", help="The random seed.")
@click.option(
    "--steps", type=click.IntRange(1), default=STEPS, show_default=True, metavar="M", help="The number of steps."
)
@click.option(
    "--thread",
    is_flag=True,
    help="Write the log on its own thread, as a node does. The order is then not deterministic.",
)
def storage_workload(session: Session, directory: Path, seed: int, steps: int, thread: bool) -> None:
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise UsageProblem(f"{directory} is not an empty directory; nothing was done", next_step="name a missing one")
    # The renderer flushes each line. That matters because the tool reading the output may kill this process at once.
    live_on(directory, seed, steps, Renderer().line, threaded=thread)


@subcommand(
    "storage-recover",
    examples=(
        "fencepost debug storage-recover cut-off --acks cut-off.acks",
        "fencepost debug storage-recover cut-off --acks cut-off.acks -o json",
    ),
    help="Recover a copy of an interrupted `storage-workload` as a node would, and check it: acknowledged steps are "
    "intact, unfinished ones are atomic, and nothing else is present. Also simulates a second crash at each "
    "step of the recovery and of the next write, and reopens the copy twice. Exit code 8 for a violation, "
    "described on stderr; 2 if --acks holds no acknowledgements.",
)
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--acks",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    required=True,
    metavar="FILE",
    help="The workload's output. An incomplete last line is ignored.",
)
def storage_recover(session: Session, directory: Path, acks: Path) -> int:
    render = session.render
    try:
        found = judge_folder(directory, read_acks(acks.read_text(encoding="utf-8", errors="replace")))
    except AcksInvalid as error:
        raise UsageProblem(f"{acks}: {error}", next_step="name the file with the output of the workload") from error
    row = {
        "verdict": "bad" if found.problems else "ok",
        "acknowledged": found.acknowledged,
        "second_crashes": found.second_crashes,
        "problems": found.problems,
    }
    if render.format == "table":
        render.line(f"{row['verdict']}: {found.acknowledged} acknowledged, {found.second_crashes} second crashes")
    else:
        render.show("StorageVerdict", row, _COLUMNS)
    for problem in found.problems:
        render.notice(f"  {problem}")
    return EXIT_BAD if found.problems else 0
