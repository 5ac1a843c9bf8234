"""Runs one scenario and reports the verdict."""

import shlex
import shutil
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from ...base.errors import CheckFailed, ConfigurationError
from ..output import Renderer
from .narrator import Narrator
from .scenarios import SCENARIOS
from .stage import Stage


async def run(
    render: Renderer,
    narrator: Narrator,
    scenario: str,
    nodes: int,
    seed: int,
    keep: Path | None,
    command: Sequence[str] | None = None,
    *,
    show_page: bool = False,
) -> int:
    """Run a scenario and return the exit code. ``command`` overrides the command line that starts a node."""
    chosen = SCENARIOS[scenario]
    with ExitStack() as stack:
        folder = _folder(keep, stack)
        narrator.commands(
            f"fencepost demo: {chosen.title}",
            [(f"{nodes} nodes, seed {seed}", f"in {folder}{'' if keep else ', removed at the end'}")],
        )
        async with Stage(folder, nodes, seed, narrator, command).running(chosen.view if show_page else None) as stage:
            with narrator.live(stage.draw):
                await chosen.play(stage)
        narrator.act("The proof")
        findings = chosen.prove(stage)
        for finding in findings:
            narrator.finding(finding.claim, finding.problems)
        if failed := sum(not finding.holds for finding in findings):
            stack.pop_all()  # Keep the files for diagnosis.
            narrator.verdict(f"FAILED, {failed} of {len(findings)} checks do not hold", good=False)
        else:
            narrator.verdict(f"{chosen.verdict}, and {chosen.promise}", good=True)
    kept = bool(keep or failed)
    narrator.commands("Try next", _next_commands(scenario, folder, kept))
    if render.machine:
        rows = [{"claim": each.claim, "holds": each.holds, "problems": each.problems} for each in findings]
        body = {"scenario": scenario, "seed": seed, "holds": not failed, "findings": rows}
        render.show("Demo", {**body, "folder": str(folder) if kept else None}, ())
    return CheckFailed.exit_code if failed else 0


def _folder(keep: Path | None, stack: ExitStack) -> Path:
    if keep is None:
        # Not TemporaryDirectory, whose finalizer would also delete the files of a failed run.
        folder = Path(tempfile.mkdtemp(prefix="fencepost-demo-"))
        stack.callback(shutil.rmtree, folder)
        return folder
    try:
        keep.mkdir(parents=True, exist_ok=True)
        if any(keep.iterdir()):
            raise ConfigurationError(
                f"--keep: {keep} is not empty; nothing was started", next_step="choose a new or empty folder"
            )
    except OSError as error:
        raise ConfigurationError(f"--keep: cannot use {keep}: {error.strerror or error}") from error
    return keep


def _next_commands(scenario: str, folder: Path, kept: bool) -> list[tuple[str, str]]:
    rows = []
    if kept:
        place = shlex.quote(str(folder))
        query, purpose = SCENARIOS[scenario].query
        rows.append((f"sqlite3 {place}/{query}", purpose))
        rows.append((f"fencepost node start --config {place}/n1.toml", "run a node of this cluster again"))
    else:
        rows.append(("fencepost demo --keep demo", "run it again and keep the ledger and logs"))
    if scenario == "stale-leader":
        rows.append(("fencepost demo --scenario crash-loop", "kill -9 before, after and around a payment"))
    else:
        rows.append(("fencepost demo", "a leader that freezes, and wakes up deposed"))
    rows.append(("fencepost demo --open", "watch it on the status page"))
    rows.append(("fencepost explain STALE_LEADER", "why the ledger refuses a deposed leader"))
    rows.append(("fencepost cluster init --help", "create your own cluster"))
    return rows
