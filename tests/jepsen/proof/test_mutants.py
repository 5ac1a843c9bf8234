"""Every mutant can be planted, and trials detect mutants correctly."""

import pytest

from fencepost.jepsen.proof.mutants import MUTANTS, Mutant
from fencepost.jepsen.proof.planting import NotPlanted, planted
from fencepost.jepsen.proof.schedule import SHORT, plan_of
from fencepost.jepsen.rigs.proof.histories import SEEN_BY
from fencepost.jepsen.rigs.proof.rare import RARE
from fencepost.jepsen.rigs.proof.runner import Task, _passes_unchanged, hunt
from fencepost.raft.core import quorum
from fencepost.raft.core.configuration import Configuration

AREAS = {
    "protocol",
    "storage",
    "transport",
    "machines",
    "outbox",
    "effects",
    "answers",
    "resource",
    "scopes",
    "checkers",
    "invariants",
}


def test_every_area_has_mutants() -> None:
    assert len(MUTANTS) >= 45
    assert {mutant.area for mutant in MUTANTS.values()} == AREAS


def test_each_mutant_finds_its_source_line_replaces_it_and_restores_it() -> None:
    for mutant in MUTANTS.values():
        before = mutant.target.__code__
        with mutant.plant():
            assert mutant.target.__code__ is not before, mutant.name
        assert mutant.target.__code__ is before, mutant.name


CHECKED = [mutant for mutant in MUTANTS.values() if mutant.area == "checkers"]


@pytest.mark.parametrize("mutant", CHECKED, ids=lambda mutant: mutant.name)
def test_checker_mutant_is_caught(mutant: Mutant) -> None:
    SEEN_BY[mutant.name]()
    with mutant.plant(), pytest.raises(AssertionError):
        SEEN_BY[mutant.name]()


@pytest.mark.slow
def test_search_for_a_seed_that_catches_a_mutant_stops_at_the_first_failing_seed() -> None:
    trial = hunt(Task(1, SHORT, "answers do not wait for term and vote"))
    assert trial is not None
    assert trial.caught
    assert trial.seeds <= 5


@pytest.mark.slow
@pytest.mark.parametrize("name", ["health hides a blocked lane", "health hides an undefined effect"])
def test_stall_that_health_hides_breaks_the_property_about_health(name: str) -> None:
    assert hunt(Task(10_001, SHORT, name)).about == "honest health"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "about"),
    [
        ("a stamp is handed out before it is committed", "stamp order"),
        ("a stamp is confirmed before it is stored", "stamp order"),
        ("a row that has come back counts as lost", "true losses"),
        ("the command of a lost row starts", "lost rows wait"),
        ("endings are not kept", "endings survive"),
    ],
)
def test_fault_in_the_comparison_breaks_its_own_property(name: str, about: str) -> None:
    assert hunt(Task(1, SHORT, name)).about == about


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "about"),
    [
        ("a slow load starts again once its snapshot is deleted", "catching up"),
        ("a machine is not synced before the log is compacted", "machine on disk"),
        ("a replay applies commands again", "machine on disk"),
        ("results are not taken from bookmarks", "machine on disk"),
    ],
)
def test_fault_around_a_large_machine_breaks_its_own_property(name: str, about: str) -> None:
    assert hunt(Task(10_001, SHORT, name)).about == about


def test_planting_needs_function_and_existing_line() -> None:
    with pytest.raises(NotPlanted, match="0 times"), planted(quorum.majority_value, "no such line", ""):
        pass
    with pytest.raises(NotPlanted, match="not a function"), planted(Configuration, "voters", ""):
        pass
    before = Configuration.quorum.fget.__code__
    with planted(Configuration.quorum.fget, "// 2 + 1", "// 3 + 1"):
        assert Configuration(("a", "b", "c", "d", "e")).quorum == 2
    assert Configuration.quorum.fget.__code__ is before


def test_each_plan_override_belongs_to_a_mutant_and_takes_effect() -> None:
    assert set(RARE) <= set(MUTANTS)
    for focus in RARE.values():
        plan = plan_of(1, focus=focus)
        assert set(plan.settings) == set(plan_of(1).settings)
        assert focus.hard_state in ("", plan.hard_state)
        assert not focus.kinds or {fault.kind for fault in plan.faults} <= set(focus.kinds.split())


def test_a_mutant_of_a_property_is_caught_only_if_it_hides_a_violation(monkeypatch) -> None:
    monkeypatch.setattr("fencepost.jepsen.rigs.proof.runner.TRIAL_SEEDS_MAX", 3)
    mutant = MUTANTS["committed by quorum: if lacks:"]
    assert hunt(Task(1, SHORT, mutant.name)).caught
    monkeypatch.setitem(MUTANTS, mutant.name, mutant._replace(fault=mutant.line))
    assert not hunt(Task(1, SHORT, mutant.name)).caught


@pytest.mark.slow
def test_a_mutant_is_not_caught_by_a_run_that_also_fails_without_it(monkeypatch, request) -> None:
    monkeypatch.setattr("fencepost.jepsen.rigs.proof.runner.TRIAL_SEEDS_MAX", 3)
    fault = MUTANTS["one copy fewer is enough"]
    other = MUTANTS["answers do not wait for term and vote"]
    monkeypatch.setitem(MUTANTS, other.name, other._replace(fault=other.line, also=()))
    assert hunt(Task(1, SHORT, fault.name)).caught
    # The cache assumes that the product does not change, and this test changes it.
    _passes_unchanged.cache_clear()
    request.addfinalizer(_passes_unchanged.cache_clear)
    with fault.plant():
        assert not hunt(Task(1, SHORT, other.name)).caught
