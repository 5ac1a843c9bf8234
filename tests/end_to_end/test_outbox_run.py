"""A short version of `make outbox`: it passes on real processes and resources, and fails with a planted fault."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from fencepost.jepsen.rigs.cluster import workload
from fencepost.jepsen.rigs.cluster.__main__ import conclude
from fencepost.jepsen.rigs.cluster.nemesis import FAULTS, SCHEDULE
from fencepost.jepsen.rigs.cluster.preludes import NO_DEDUPE, NO_FENCE, NO_LANES
from fencepost.jepsen.rigs.cluster.run import Settings, run

from ..cli.running import environment
from ..processes import run_process
from ..servers.program import require, shared_folder

pytestmark = [pytest.mark.servers, pytest.mark.endure]

OFTEN_S = (0.5, 1.5)


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder that the database server's user can access."""
    require("initdb", package="postgresql")
    with shared_folder() as path:
        yield path


async def play(folder, *, commands, seed, prelude="", schedule=SCHEDULE):
    return await run(folder, Settings(commands, seed, rate=150, every_s=OFTEN_S, schedule=schedule, prelude=prelude))


@pytest.mark.scenario("S47", "S50", "S52")
@pytest.mark.requirement(2, 54)
async def test_commands_take_effect_once_and_in_order_despite_kills_and_freezes(folder: Path) -> None:
    report = (await play(folder, commands=4000, seed=1)).report
    assert report["violated"] == {}
    assert report["kills"] >= 2
    assert [name for name in FAULTS if not report[name]] == []
    assert sum(each["effects"] for each in report["resources"].values()) == 4000
    assert report["repeats_replayed"] == 500


@pytest.mark.scenario("S47", "S52")
@pytest.mark.parametrize(
    ("prelude", "violated"),
    [(NO_FENCE, "F1 token order"), (NO_DEDUPE, "F2 effect once"), (NO_LANES, "F6 lane order")],
    ids=["no fence", "no dedupe", "no lanes"],
)
async def test_run_detects_a_fault_planted_in_the_nodes(folder: Path, monkeypatch, prelude: str, violated: str) -> None:
    if prelude == NO_LANES:
        # A command can overtake only while another of its lane is running. With many lanes, a run as short as this one
        # may never have two such commands.
        monkeypatch.setattr(workload, "LANES", 2)
    # A stale write shows only if a frozen leader wakes after its successor has written, which not every freeze brings.
    schedule = ("freezes",) * 8 if prelude == NO_FENCE else ("kills", "freezes") * 3
    outcome = await play(folder, commands=2200, seed=3, prelude=prelude, schedule=schedule)
    assert violated in outcome.verdict.violations, outcome.report
    assert conclude(outcome, lambda line: None) == 1


def test_run_writes_a_report_and_keeps_its_folder_on_request(folder: Path) -> None:
    report, kept = folder / "report.json", folder / "kept"
    run_process(
        [
            *(sys.executable, "-P", "-m", "fencepost.jepsen.rigs.cluster", "run", "--commands", "300", "--rate", "0"),
            *("--seed", "4", "--out", str(report), "--folder", str(kept)),
        ],
        env=environment(),
        timeout=300,
    )
    found = json.loads(report.read_text())
    assert (found["commands"], found["violations"], found["holds"]) == (300, 0, True)
    assert (kept / "cluster" / "file.db").exists()
