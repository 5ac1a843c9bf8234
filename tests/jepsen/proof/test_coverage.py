"""A simulation campaign (``proof``) fails, and says why, unless its runs covered every fault and initial state."""

from collections import Counter

from fencepost.base.units import SECOND
from fencepost.jepsen.proof.faults import KINDS
from fencepost.jepsen.proof.initial_states import INITIAL_STATES
from fencepost.jepsen.proof.run import Result
from fencepost.jepsen.proof.shrink import Failure
from fencepost.jepsen.rigs.proof.coverage import OBSERVED, Coverage
from fencepost.jepsen.rigs.proof.measures import Measured
from fencepost.jepsen.rigs.proof.report import Report, Trial

EVERYTHING = dict.fromkeys((*KINDS, *OBSERVED), 1)


def full() -> Coverage:
    coverage = Coverage()
    names = sorted(INITIAL_STATES)
    for place in range(2 * len(names)):
        name = names[place] if place < len(names) else ""
        coverage.add(EVERYTHING, name, zombie=place % 3 == 0, membership_partition=place % 4 == 0)
    return coverage


def test_campaign_that_covers_every_fault_and_initial_state_reports_nothing_missing() -> None:
    assert full().missing(KINDS, INITIAL_STATES) == []


def test_each_missing_fault_and_initial_state_is_reported() -> None:
    for name in KINDS:
        coverage = full()
        del coverage.faults[name]
        assert coverage.missing(KINDS, INITIAL_STATES) == [f"no seed had the fault {name}"]
    for name in INITIAL_STATES:
        coverage = full()
        del coverage.hard_states[name]
        assert coverage.missing(KINDS, INITIAL_STATES) == [f"no seed began with {name}"]


def test_too_few_runs_with_late_calls_or_partitions_are_reported() -> None:
    coverage = full()
    coverage.zombie_seeds = int(0.29 * coverage.seeds)
    coverage.membership_partition_seeds = int(0.19 * coverage.seeds)
    assert len(coverage.missing(KINDS, INITIAL_STATES)) == 2


def result(seed: int = 1, *, nodes: int = 3, failure: Failure | None = None) -> Measured:
    ended = Result(seed, nodes, failure, 500 * SECOND, 0.25, 1000, "", Counter(EVERYTHING), "")
    return Measured(ended, True, True, 4, 100, 2 * SECOND)


def test_campaign_passes_only_with_enough_seeds_simulated_hours_and_caught_mutants() -> None:
    report = Report(full())
    report.add(result())
    report.add(result(nodes=5))
    enough = {"seeds_min": 10, "hours_min": 0.2, "mutants": ["half of the voters elect"]}
    report.add_trial(Trial("half of the voters elect", 3, "election safety"))
    assert report.problems(**enough) == []
    assert len(report.problems(**{**enough, "seeds_min": 10_000})) == 1
    assert len(report.problems(**{**enough, "hours_min": 100.0})) == 1
    assert len(report.problems(**{**enough, "mutants": ["a node votes twice in a term"]})) == 1
    report.add_trial(Trial("a node votes twice in a term", 100, ""))
    missed = {**enough, "mutants": ["a node votes twice in a term"]}
    assert report.problems(**missed) == ["the mutant was not caught: a node votes twice in a term"]
    report.add_trial(Trial("a node votes twice in a term", 7, "election safety"))
    assert report.problems(**missed) == []


def test_property_violation_fails_the_campaign() -> None:
    report = Report(full())
    report.violated(7, "election safety", "fencepost jepsen replay 7", "")
    assert report.problems(seeds_min=0, hours_min=0, mutants=[]) == ["seed 7 violated election safety"]


def test_report_has_its_json_keys() -> None:
    report = Report(full())
    report.add(result())
    body = report.as_json()
    assert {
        *("seeds", "virtual_hours", "speed_3", "speed_5", "events", "faults", "hard_states", "violations"),
        *("mutants_caught", "mutants_total", "mutants", "histories", "operations", "zombie_share"),
        "membership_partition_share",
    } <= set(body)
    assert body["speed_3"] == 2000
    assert report.lines()
