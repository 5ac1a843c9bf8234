"""The leader's rule, case by case."""

import pytest

from fencepost.api.proposals.envelope import NOT_REPLAYED
from fencepost.machines.applying.marks import as_told, mark_of, without_result
from fencepost.machines.verdicts.decide import Settle, Tally, Wait, decide, split_for
from fencepost.machines.verdicts.messages import Failure, Report
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.node.apply.verdicts import Abandoned, Scan, Split

X, Y = mark_of(True, 1, b"", ()), mark_of(True, 2, b"", ())
X_WITH_MORE = mark_of(True, 1, b"more", ())
BLANK = Report(10, 10, 10, {}, 10, is_verified=True)
FAILED = BLANK._replace(failure=Failure(11, 0, "KeyError: 1", abandons=True))
NOT_REPLAYING = BLANK._replace(failure=Failure(11, 0, NOT_REPLAYED + "rows", abandons=True))
STOPPED = BLANK._replace(failure=Failure(11, 0, "KeyError: 1"), able=False)
SKIPS = BLANK._replace(failure=Failure(11, abandons=True), able=False)
SKIPPED_EARLIER = SKIPS._replace(failure=Failure(7, abandons=True))
WITHOUT_STATE = BLANK._replace(able=False)
DOWN = None


def has(*marks, **more):
    return BLANK._replace(staged=10 + len(marks), marks=dict(enumerate(marks, 11)), **more)


def verdict(*given, **options):
    return words(decision_of(*given, **options))


def decision_of(*given, term_start=5, **options):
    nodes = dict(zip("abcde", given, strict=False))
    reports = {node: each for node, each in nodes.items() if each}
    awaited, absent = [node for node in reports if reports[node].able], nodes.keys() - reports.keys()
    return decide(Tally("a", Configuration(tuple(nodes)), reports, 10, term_start, awaited, absent, **options))


def copy(mark):
    return has(mark, copied_at=8)


def words(decision):
    match decision:
        case Wait(_, _, otherwise):
            return f"wait, or else {words(otherwise)}"
        case Settle(outcomes, at_once):
            marks = "".join({X >> 32: "x", Y >> 32: "y"}.get(each >> 32, "?") for each in outcomes.marks.values())
            return f"{'tell' if at_once else 'record'} {marks}{'' if outcomes.firm else ' weakly'}"
    return {Abandoned: "abandon", Split: "split"}.get(type(decision))


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ((BLANK, BLANK, BLANK), None),
        ((DOWN, DOWN, DOWN), None),
        ((has(X),), "tell x"),
        ((has(X, Y, X), has(X, Y), BLANK), "tell xy"),
        ((has(X, Y), has(X, X), BLANK), "tell x"),
        ((has(X), has(Y), has(Y)), "record y"),
        ((BLANK, has(Y), has(Y)), "wait, or else record y"),
        ((has(X), has(Y), has(Y, applied=9)), "wait, or else record y"),
        ((has(X), has(Y), has(Y), has(Y), has(Y, applied=9)), "record y"),
        ((has(X), has(X, applied=9), has(Y)), "tell x"),
        ((has(X), FAILED, FAILED._replace(applied=9)), "wait, or else abandon"),
        ((has(X), BLANK, DOWN), "wait, or else record x weakly"),
        ((has(X), has(Y), BLANK), "wait, or else record x weakly"),
        ((has(Y), has(X), DOWN), "wait, or else record y weakly"),
        ((has(Y), has(X), WITHOUT_STATE), "record y weakly"),
        ((has(Y, is_edited=True), has(X), WITHOUT_STATE), "record x weakly"),
        ((has(Y, is_edited=True), has(X, is_edited=True), WITHOUT_STATE), "record y weakly"),
        ((has(Y), has(X), has(0)), "record y weakly"),
        ((has(Y), has(X), has(X), WITHOUT_STATE, WITHOUT_STATE), "record x weakly"),
        ((has(X), has(Y)), "split"),
        ((has(X), has(Y), FAILED), "split"),
        ((has(X), FAILED), "record x weakly"),
        ((has(X), NOT_REPLAYING), "abandon"),
        ((has(X), NOT_REPLAYING, DOWN), "wait, or else abandon"),
        ((has(X), NOT_REPLAYING._replace(is_edited=True)), "record x weakly"),
        ((has(X), NOT_REPLAYING._replace(is_verified=False)), "wait, or else record x weakly"),
        ((has(X), has(without_result(X_WITH_MORE)), DOWN), "tell x"),
        ((has(X), has(Y), has(X_WITH_MORE)), "split"),
        ((has(X), has(X), has(Y), has(Y), BLANK), "wait, or else record x weakly"),
        ((FAILED, FAILED, has(X)), "abandon"),
        ((FAILED, FAILED, DOWN), "abandon"),
        ((FAILED, BLANK, DOWN), None),
        ((FAILED, has(X), DOWN), "wait, or else record x weakly"),
        ((SKIPS, STOPPED, DOWN), "abandon"),
        ((SKIPS, WITHOUT_STATE, WITHOUT_STATE), None),
        ((has(X), SKIPS, DOWN), "wait, or else record x weakly"),
        ((has(X), has(X), SKIPS, WITHOUT_STATE, DOWN), "record x weakly"),
        ((has(X), has(X), SKIPS, STOPPED, DOWN), "wait, or else record x weakly"),
        ((FAILED, SKIPS, WITHOUT_STATE, DOWN, DOWN), "abandon"),
        ((SKIPPED_EARLIER, has(X), has(X)), "record x"),
        ((SKIPPED_EARLIER, SKIPPED_EARLIER, has(X)), "abandon"),
        ((FAILED, WITHOUT_STATE, WITHOUT_STATE), "abandon"),
        ((has(X, Y), STOPPED, STOPPED), "record xy weakly"),
        ((STOPPED, STOPPED, STOPPED), None),
        ((FAILED, has(X, applied=11), FAILED), "tell x"),
        ((has(X), copy(X), has(Y)), "tell x weakly"),
        ((has(X), copy(X), has(X)), "tell x"),
        ((has(X), has(0), DOWN), "record x weakly"),
    ],
)
def test_nodes_of_one_build(reports, expected):
    assert verdict(*reports) == expected


def test_a_copy_is_confirmed_by_a_scan_that_began_after_it():
    assert [verdict(has(X), copy(X), DOWN, compared_index=index) for index in (8, 9)] == ["tell x weakly", "tell x"]


def test_no_tie_is_decided_before_the_checksums_are_verified():
    assert verdict(has(X, is_verified=False), has(Y), WITHOUT_STATE) is None
    assert verdict(has(X, applied=9), has(Y), WITHOUT_STATE) is None  # It may have lost entry 10.
    assert verdict(has(X), has(Y, is_verified=False)) == "wait, or else split"


def test_an_absent_voter_is_awaited_for_one_tie_and_a_connected_one_for_each():
    assert verdict(has(X), has(Y), DOWN, slow="c") == "record x weakly"
    assert verdict(has(X), has(Y), BLANK, slow="c") == "wait, or else record x weakly"


def test_no_tie_is_decided_against_a_result_that_an_earlier_leader_may_have_shown():
    assert verdict(has(X), has(Y), DOWN, term_start=12, slow="c") is None
    assert verdict(has(X), has(Y), BLANK, term_start=12) is None
    assert verdict(has(X), has(Y, has_led=True), DOWN, term_start=12, slow="c") == "record y weakly"
    assert verdict(has(X), has(X), DOWN, term_start=12) == "record x"
    assert verdict(has(X), has(X), has(Y), WITHOUT_STATE, DOWN, term_start=12) == "wait, or else record x weakly"
    assert verdict(has(X), has(Y), DOWN, term_start=12, slow="c", scans={11: Scan()}) == "record x weakly"


def test_nodes_of_two_builds_show_nothing_before_the_record_and_may_differ_in_their_results():
    assert verdict(has(Y), has(X), same_build=False) == "record y weakly"
    assert verdict(has(X), has(X_WITH_MORE), BLANK, same_build=False) == "record x"
    assert verdict(has(Y), has(X), WITHOUT_STATE, same_build=False) == "record y weakly"


@pytest.mark.parametrize("later", ["abandoned_at", "term_start"])
def test_reports_from_before_an_abandonment_do_not_abandon_the_entry_again(later):
    stuck = SKIPPED_EARLIER
    assert verdict(BLANK, stuck, stuck, **{later: 10}) == "abandon"
    assert verdict(BLANK, stuck, stuck, **{later: 11}) is None


def test_an_absent_voter_is_awaited_for_an_entry_of_an_earlier_term():
    assert verdict(FAILED, WITHOUT_STATE, DOWN) == "abandon"
    assert verdict(FAILED, WITHOUT_STATE, DOWN, term_start=12) == "wait, or else abandon"


def test_split_replicas_vote_only_on_whether_an_entry_fails():
    assert verdict(has(X), has(Y), BLANK, compares=False) == "tell ?"
    assert verdict(has(X), FAILED, FAILED, compares=False) == "abandon"


def test_split_replicas_record_the_outcomes_of_the_leader():
    assert decision_of(has(Y), has(X, X), has(X, X), compares=False).outcomes.marks == {11: as_told(Y)}
    assert decision_of(has(Y), has(X), DOWN, compares=False, term_start=12).outcomes.marks == {11: 0}
    assert verdict(BLANK, has(X), has(X), compares=False) == "wait, or else record ?"


@pytest.mark.parametrize(
    ("reports", "needed"),
    [
        ((has(X), has(X), has(X)), "ab"),
        ((has(X, Y), has(X), has(X, Y)), "ac"),
        ((has(X), has(X), has(X, is_watched=True)), "ac"),
        ((has(Y), has(X), has(X)), "bc"),
    ],
)
def test_the_leader_goes_on_with_the_smallest_majority(reports, needed):
    assert "".join(decision_of(*reports).needed) == needed


@pytest.mark.parametrize(
    ("other", "splits"), [(has(differs_at=22), True), (has(differs_at=20), False), (WITHOUT_STATE, False)]
)
def test_nodes_that_have_given_way_go_on_only_if_every_voter_has(other, splits):
    assert bool(split_for({"a": has(differs_at=21), "b": other}, "ab", split_index=20)) == splits


def test_a_replay_that_fails_does_not_take_back_what_an_earlier_leader_may_have_shown():
    assert verdict(NOT_REPLAYING, has(X), DOWN, term_start=12) == "wait, or else record x weakly"


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ((has(X), has(X, applied=11, is_provisional=True), BLANK), "record x weakly"),
        ((BLANK, copy(X)._replace(applied=11), BLANK), "tell x weakly"),
    ],
)
def test_what_a_node_has_applied_is_not_firm_if_it_lacked_a_verdict_or_may_rest_on_a_copy(reports, expected):
    assert verdict(*reports) == expected


def test_a_failure_of_a_later_entry_is_no_vote_on_this_one():
    fails_next = has(X, failure=FAILED.failure._replace(entry=12))
    assert verdict(fails_next, fails_next, DOWN) == "tell x"


def test_a_mark_of_an_entry_that_is_decided_is_no_vote():
    behind = BLANK._replace(after=9, applied=9, marks={10: Y})
    assert verdict(has(X), has(X), behind) == "tell x"


def test_an_entry_that_the_log_has_abandoned_is_not_abandoned_again():
    assert verdict(FAILED, FAILED, DOWN, abandoned=[11]) is None
    assert verdict(BLANK, SKIPPED_EARLIER, SKIPPED_EARLIER, abandoned=[7]) is None


def test_a_majority_does_not_wait_for_a_slow_leader():
    assert verdict(BLANK, has(Y), has(Y), slow="a") == "record y"


def test_a_former_leader_is_believed_only_once_it_has_verified_its_checksums():
    assert verdict(has(X), has(Y, has_led=True, is_verified=False), DOWN, term_start=12, slow="c") is None


def test_a_minority_waits_only_for_an_absent_voter_that_can_change_the_outcome():
    assert verdict(has(X), STOPPED, DOWN) == "record x weakly"
    assert verdict(has(X), WITHOUT_STATE, WITHOUT_STATE, term_start=12) == "record x weakly"
    assert verdict(has(X), has(0), DOWN, term_start=12) == "record x weakly"


def test_a_majority_ends_where_one_of_its_nodes_does_not_know_its_mark():
    assert verdict(has(X, Y), has(X, 0), DOWN) == "tell x"


def test_a_difference_in_an_entry_that_is_decided_holds_nothing_back():
    one, other = (has(X, X)._replace(after=9, marks={10: mark, 11: X, 12: X}) for mark in (X, Y))
    assert verdict(one, other, DOWN) == "tell xx"


def test_split_replicas_are_settled_beyond_their_differences_and_only_with_the_marks_of_the_leader():
    assert decision_of(has(X, X), has(X, Y), DOWN, compares=False).outcomes.through == 12
    assert decision_of(WITHOUT_STATE, has(X), has(X), compares=False).outcomes.marks == {11: 0}


@pytest.mark.parametrize(("same_build", "mark"), [(True, X), (False, without_result(X))])
def test_results_are_recorded_only_if_all_nodes_have_one_build(same_build, mark):
    assert decision_of(has(X), has(X), DOWN, same_build=same_build).outcomes.marks == {11: mark}


def test_a_voter_without_a_report_has_not_given_way():
    assert split_for({"a": has(differs_at=21)}, "ab", split_index=20) is None


@pytest.mark.parametrize(("scan", "subject"), [(Scan(), "the schema"), (Scan("t"), "the table t")])
def test_a_split_names_what_was_scanned(scan, subject):
    assert decision_of(has(X), has(Y), scans={11: scan}) == Split(f"{subject} at entry 11 differs on a and on b")
