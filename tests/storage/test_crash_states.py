"""Crashes storage in every modelled way after each disk operation, and again during recovery (scenario S14).

The workloads and the checker come from ``jepsen/crashes``. ``fencepost debug`` runs the same code on a real disk.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from fencepost.jepsen.crashes import judge, workload
from fencepost.jepsen.crashes.explore import Explored, Explorer
from fencepost.jepsen.crashes.plan import make_plan
from fencepost.jepsen.proof.mutants import MUTANTS, Mutant
from fencepost.jepsen.proof.planting import planted
from fencepost.storage import statefiles
from fencepost.storage.log import segments
from fencepost.storage.log.spare import Spare
from fencepost.storage.snapshots import files as snapshot_files

STEPS = 25
KINDS = {"kill", "power", "torn", "drop", "name", "mixed"}
"""The types of crash. With the prefix ``again-``, each name means the same type of crash during a recovery."""


def told(explored: Explored) -> str:
    kinds = ", ".join(f"{kind} {count}" for kind, count in sorted(explored.kinds.items()))
    return f"{explored.boundaries} boundaries, {explored.states} distinct states, {explored.judged} judged: {kinds}"


@pytest.mark.scenario("S09", "S14")
@pytest.mark.endure
def test_sampled_crash_states_keep_all_acknowledged_data() -> None:
    explorer = Explorer(every=3, again_every=30)
    for seed in (1, 2):
        explorer.live(seed, STEPS)
    explored = explorer.explored()
    assert explored.problems == []
    assert set(explored.kinds) >= KINDS | {"again-kill", "again-torn", "again-power"}
    assert explored.states > 1_000, told(explored)


@pytest.mark.scenario("S13", "S14", "S17")
@pytest.mark.endure
@pytest.mark.parametrize("first", [1, 11, 21, 31])
def test_all_crash_states_of_many_workloads_keep_all_acknowledged_data(
    first: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each run checks at least 12,000 crash states, from a few workloads and from the recoveries that follow."""
    explorer = Explorer()
    seed = first
    while explorer.explored().states < 12_000:
        explorer.live(seed, STEPS)
        seed += 1
    explored = explorer.explored()
    with capsys.disabled():
        print(f"\nseeds {first} to {seed - 1}: {told(explored)}")
    assert explored.problems == []
    # A "drop" crash loses one unsynced write and keeps a later write. Recovery never has two unsynced writes, so
    # "again-drop" does not occur.
    assert set(explored.kinds) == KINDS | {f"again-{kind}" for kind in KINDS - {"drop"}}


def test_workload_plans_contain_every_type_of_step() -> None:
    plans = [make_plan(seed, 30) for seed in range(20)]
    kinds = {"Open", "Close", "Seal", "Writes", "Receive", "BreakOff", "Remember", "Claim", "Execute"}
    taking = 0
    for plan in plans:
        steps = {type(step).__name__ for step in plan.steps}
        assert steps >= kinds, plan.seed
        taking += "Take" in steps
    # A plan takes a snapshot only if entries were committed since the last snapshot, so some plans take none.
    assert taking > 10


def test_workloads_use_both_zeroed_and_recycled_spare_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """The crash tests must cover both ways of preparing a segment: writing zeros, and reusing an old file."""
    became: list[bool] = []
    genuine = Spare.become

    def become(spare: Spare, header: segments.SegmentHeader) -> segments.ActiveSegment:
        became.append(spare._old_seed is not None)
        return genuine(spare, header)

    monkeypatch.setattr(Spare, "become", become)
    explorer = Explorer(every=1_000_000, again_every=0)
    for seed in (1, 2, 3):
        explorer.live(seed, STEPS)
    assert set(became) == {True, False}


# -- planted faults: each must be found by the same exploration --------------------------------------


def _planted(name: str, function: Callable[..., Any], line: str, fault: str) -> Mutant:
    return Mutant(name, "storage", function, line, fault)


FROM_THE_PROOF = (
    "a record is not synced",
    "term and vote are not read back",
    "a truncation is not read back",
    "the checksum of a body is not compared",
    "a new segment is not named in the manifest",
    "a name is not synced",
    "compaction deletes a needed segment",
    "a snapshot is not synced before it gets its name",
)
FAULTS = (
    *(MUTANTS[name] for name in FROM_THE_PROOF),
    _planted(
        "the name of a new segment is not synced",
        segments.create_segment,
        "disk.sync_directory(directory)",
        "pass",
    ),
    _planted("a recycled segment is not synced before it gets its name", Spare.become, "file.sync_data()", "pass"),
    _planted("a state file gets its name before it is synced", statefiles.write_new_file, "file.sync()", "pass"),
    _planted(
        "the name of a snapshot is not synced",
        snapshot_files.Draft.publish,
        "self._disk.sync_directory(path.parent)",
        "pass",
    ),
)


def hunt(seeds: range, steps: int) -> list[str]:
    explorer = Explorer(every=2, again_every=50, problems_max=1)
    for seed in seeds:
        try:
            explorer.live(seed, steps)
        except Exception as error:
            return [f"the life itself fails: {error!r}"]
        if problems := explorer.explored().problems:
            return problems
    return []


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name)
@pytest.mark.endure
def test_crash_exploration_catches_a_planted_fault(fault: Mutant) -> None:
    with fault.plant():
        assert hunt(range(1, 6), STEPS), fault.name


@pytest.mark.parametrize(
    ("function", "line", "fault"),
    [
        (
            workload.Workload._on_durable,
            "while self._acknowledged < sequence:",
            "while self._acknowledged <= sequence:",
        ),
        (judge.known_after, "plan.states[acknowledged :", "plan.states[acknowledged + 1 :"),
    ],
)
def test_checker_reports_a_problem_if_it_expects_one_write_too_many(
    function: Callable[..., Any], line: str, fault: str
) -> None:
    with planted(function, line, fault):
        assert hunt(range(1, 2), STEPS)
