"""Crashes storage in every modelled way after each disk operation, and again during recovery (scenario S14).

The workloads and the checker come from ``jepsen/crashes``. ``fencepost debug`` runs the same code on a real disk.
"""

import pytest

from fencepost.jepsen.crashes.plan import make_plan
from fencepost.storage.log import segments
from fencepost.storage.log.spare import Spare

from .workload_explorer import Explored, WorkloadExplorer

STEPS = 25
KINDS = {"kill", "power", "torn", "drop", "name", "mixed"}
"""The types of crash. With the prefix ``again-``, each name means the same type of crash during a recovery."""


def told(explored: Explored) -> str:
    kinds = ", ".join(f"{kind} {count}" for kind, count in sorted(explored.kinds.items()))
    return f"{explored.boundaries} boundaries, {explored.states} distinct states, {explored.judged} judged: {kinds}"


@pytest.mark.scenario("S09", "S14")
@pytest.mark.endure
def test_sampled_crash_states_keep_all_acknowledged_data() -> None:
    explorer = WorkloadExplorer(every=3, again_every=30, problems_max=1)
    for seed in (1, 2):
        explorer.live(seed, STEPS)
        assert explorer.explored().problems == []
    explored = explorer.explored()
    assert set(explored.kinds) >= KINDS | {"again-kill", "again-torn", "again-power"}
    assert explored.states > 1_000, told(explored)


@pytest.mark.scenario("S13", "S14", "S17")
@pytest.mark.endure
@pytest.mark.parametrize("first", [1, 11, 21, 31])
def test_all_crash_states_of_many_workloads_keep_all_acknowledged_data(
    first: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each run checks at least 12,000 crash states, from a few workloads and from the recoveries that follow."""
    explorer = WorkloadExplorer()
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
    explorer = WorkloadExplorer(every=1_000_000, again_every=0)
    for seed in (1, 2, 3):
        explorer.live(seed, STEPS)
    assert set(became) == {True, False}
