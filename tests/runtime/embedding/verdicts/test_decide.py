"""The leader's rule, case by case."""

from __future__ import annotations

import pytest

from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.messages import Ballot
from fencepost.raft.node.apply.verdicts import Abandoned, Split
from fencepost.runtime.embedding.applying.marks import mark_of
from fencepost.runtime.embedding.verdicts.decide import Settle, Tally, Wait, decide, split_for

X, Y = mark_of(True, 1, b"", ()), mark_of(True, 2, b"", ())
X_WITH_MORE = mark_of(True, 1, b"more", ())
BLANK = Ballot(10, 10, 10, {}, 10, True, True, True, "build", "", 0, 0, 0, "", False, 0, "", False)
FAILED = BLANK._replace(failed_index=11, error="KeyError: 1", abandons=True)
STOPPED = FAILED._replace(abandons=False, able=False)
SKIPS = FAILED._replace(error="", able=False)
WITHOUT_STATE = BLANK._replace(able=False)
DOWN = None


def has(*marks, **more):
    return BLANK._replace(staged=10 + len(marks), marks=dict(enumerate(marks, 11)), **more)


def verdict(*given, **options):
    return words(decision_of(*given, **options))


def decision_of(*given, same_build=True, term_start=5, compares=True, abandoned_at=0):
    nodes = dict(zip("abcde", given, strict=False))
    ballots = {node: each for node, each in nodes.items() if each}
    awaited, absent = [node for node in ballots if ballots[node].able], nodes.keys() - ballots.keys()
    configuration = Configuration(tuple(nodes))
    tally = Tally("a", configuration, ballots, awaited, (), absent, same_build, compares, 10, (), term_start, {})
    return decide(tally._replace(abandoned_at=abandoned_at))


def words(decision):
    match decision:
        case Wait(_, otherwise):
            return f"wait, or else {words(otherwise)}"
        case Settle(outcomes, at_once):
            marks = "".join({X >> 32: "x", Y >> 32: "y"}.get(each >> 32, "?") for each in outcomes.marks.values())
            return f"{'tell' if at_once else 'record'} {marks}{'' if outcomes.firm else ' weakly'}"
    return {Abandoned: "abandon", Split: "split"}.get(type(decision))


@pytest.mark.parametrize(
    ("ballots", "expected"),
    [
        ((BLANK, BLANK, BLANK), None),
        ((has(X),), "tell x"),
        ((has(X, Y, X), has(X, Y), BLANK), "tell xy"),
        ((has(X, Y), has(X, X), BLANK), "tell x"),
        ((has(X), has(Y), has(Y)), "tell y"),
        ((has(X), BLANK, DOWN), "wait, or else record x weakly"),
        ((has(X), has(Y), BLANK), "wait, or else split"),
        ((has(X), has(Y), DOWN), "wait, or else split"),
        ((has(X), has(Y), has(X_WITH_MORE)), "split"),
        ((has(X), has(X), has(Y), has(Y), BLANK), "wait, or else split"),
        ((FAILED, FAILED, has(X)), "abandon"),
        ((FAILED, FAILED, DOWN), "abandon"),
        ((FAILED, BLANK, DOWN), None),
        ((FAILED, has(X), DOWN), "wait, or else split"),
        ((SKIPS, STOPPED, DOWN), "abandon"),
        ((SKIPS, WITHOUT_STATE, WITHOUT_STATE), None),
        ((has(X), SKIPS, DOWN), "wait, or else record x weakly"),
        ((has(X), has(X), SKIPS, WITHOUT_STATE, DOWN), "record x weakly"),
        ((has(X), has(X), SKIPS, STOPPED, DOWN), "wait, or else record x weakly"),
        ((FAILED, SKIPS, WITHOUT_STATE, DOWN, DOWN), "abandon"),
        ((SKIPS._replace(failed_index=7), has(X), has(X)), "tell x"),
        ((SKIPS._replace(failed_index=7), SKIPS._replace(failed_index=7), has(X)), "abandon"),
        ((FAILED, WITHOUT_STATE, WITHOUT_STATE), "abandon"),
        ((has(X, Y), STOPPED, STOPPED), "record xy weakly"),
        ((STOPPED, STOPPED, STOPPED), None),
        ((FAILED, has(X, applied=11), FAILED), "tell x"),
        ((has(X), has(X, source="a"), BLANK), "wait, or else tell x weakly"),
        ((has(X), has(X, source="a"), has(Y)), "split"),
        ((has(X, source="c"), has(X, source="c"), has(Y)), "split"),
        ((has(Y), has(X, source="a"), has(X)), "tell x"),
        ((has(X), has(0), DOWN), "tell x weakly"),
    ],
)
def test_nodes_of_one_build(ballots, expected):
    assert verdict(*ballots) == expected


def copy(mark, source, index):
    return has(mark, source=source, copied_at=index)


@pytest.mark.parametrize(
    ("ballots", "expected"),
    [
        # The majority's states come from two nodes.
        ((has(X), copy(X, "a", 1), copy(X, "a", 2), has(X), has(Y)), "tell x"),
        ((has(Y), copy(X, "a", 1), copy(X, "a", 2), copy(X, "a", 3), has(X)), "tell x"),
        ((has(X), copy(X, "a", 1), has(X), has(Y), BLANK), "wait, or else tell x"),
        ((has(X), copy(X, "a", 1), has(X), has(Y), DOWN), "wait, or else tell x"),
        ((has(X), copy(X, "a", 1), has(X), has(Y), has(Y)), "split"),
        ((has(X), copy(X, "a", 1), has(X), has(Y), FAILED), "split"),
        ((has(X), has(X), has(Y), WITHOUT_STATE, WITHOUT_STATE), "split"),
        ((has(X), has(X), copy(0, "a", 1), has(Y), WITHOUT_STATE), "split"),
        # They may come from one node, through a state of which no ballot tells.
        ((has(X), copy(X, "a", 1), copy(X, "e", 2), has(Y), DOWN), "wait, or else split"),
        ((has(X), copy(X, "a", 3), copy(X, "b", 2), copy(Y, "a", 1), WITHOUT_STATE), "split"),
        # All states come from one node. Its fault would also be in a later copy, but not in an earlier one.
        ((has(X), copy(X, "a", 1), copy(Y, "a", 2)), "tell x"),
        ((has(X), copy(X, "a", 2), copy(Y, "a", 1)), "split"),
        ((has(X), copy(X, "a", 1), copy(Y, "a", 1)), "split"),
        ((has(Y), copy(X, "a", 1), copy(X, "a", 2)), "split"),
        # An edit of a node's file is the one fault, unless the majority has one too.
        ((has(Y, is_edited=True), copy(X, "a", 1), copy(X, "a", 2)), "tell x"),
        ((has(X, is_edited=True), copy(X, "a", 1), has(Y, is_edited=True)), "split"),
        ((has(X), has(Y, is_edited=True), WITHOUT_STATE), "split"),
        # A fault would also be in a copy of a copy, unless the node in between may have given its earlier state.
        ((has(X), copy(X, "a", 1), copy(Y, "b", 2)), "tell x"),
        ((has(X), copy(X, "a", 1), copy(Y, "b", 1)), "split"),
        # Without its ballot, the states that a source had before and after a copy cannot be told apart.
        ((copy(X, "e", 1), copy(X, "a", 3), copy(X, "e", 5), copy(Y, "a", 2), DOWN), "wait, or else split"),
        # A source that has replaced its state says nothing about the copies that it gave before.
        ((copy(Y, "e", 4), copy(X, "a", 1), copy(X, "a", 2), copy(X, "a", 3), DOWN), "wait, or else split"),
    ],
)
def test_copies_count_against_one_voter_only_if_no_single_fault_explains_them(ballots, expected):
    assert verdict(*ballots) == expected


@pytest.mark.parametrize("altered", "abcde")
def test_after_two_rounds_of_copies_only_the_earliest_copy_cannot_be_outvoted(altered):
    copies = {"a": ("b", 5), "b": ("e", 3), "c": ("e", 1), "d": ("e", 2), "e": ("b", 4)}
    ballots = [copy(Y if node == altered else X, *each) for node, each in copies.items()]
    assert verdict(*ballots) == ("split" if altered == "c" else "tell x")


@pytest.mark.parametrize("altered", "abcde")
def test_the_earliest_copy_is_outvoted_once_others_have_copied_it(altered):
    copies = {"a": ("b", 5), "b": ("e", 1), "c": ("e", 3), "d": ("e", 2), "e": ("b", 5)}
    assert verdict(*(copy(Y if node == altered else X, *each) for node, each in copies.items())) == "tell x"


def test_nodes_of_two_builds_show_nothing_before_the_record_and_may_differ_in_their_results():
    assert verdict(FAILED, has(X), DOWN, same_build=False) == "record x weakly"
    assert verdict(has(X), has(X_WITH_MORE), BLANK, same_build=False) == "record x"
    assert verdict(has(Y), has(X), WITHOUT_STATE, same_build=False) == "record y weakly"


def test_between_two_builds_copies_outweigh_the_leader_only_if_they_have_not_inherited_the_difference():
    assert verdict(has(Y), copy(X, "a", 1), copy(X, "a", 2), same_build=False) == "record x weakly"
    assert verdict(has(Y), copy(X, "a", 2), copy(X, "b", 1), same_build=False) == "record x weakly"
    assert verdict(has(Y), has(X), copy(X, "b", 2), same_build=False) == "record y weakly"


@pytest.mark.parametrize("later", ["abandoned_at", "term_start"])
def test_ballots_from_before_an_abandonment_do_not_abandon_the_entry_again(later):
    stuck = SKIPS._replace(failed_index=7)
    assert verdict(BLANK, stuck, stuck, **{later: 10}) == "abandon"
    assert verdict(BLANK, stuck, stuck, **{later: 11}) is None


def test_a_voter_that_is_down_during_a_release_is_awaited_to_break_a_tie():
    assert verdict(has(Y), has(X), DOWN, same_build=False) == "wait, or else record y weakly"


def test_an_absent_voter_is_awaited_for_an_entry_of_an_earlier_term():
    assert verdict(FAILED, WITHOUT_STATE, DOWN) == "abandon"
    assert verdict(FAILED, WITHOUT_STATE, DOWN, term_start=12) == "wait, or else abandon"


def test_split_replicas_vote_only_on_whether_an_entry_fails():
    assert verdict(has(X), has(Y), BLANK, compares=False) == "tell ?"
    assert verdict(has(X), FAILED, FAILED, compares=False) == "abandon"


@pytest.mark.parametrize(
    ("ballots", "needed"),
    [
        ((has(X), has(X), has(X)), "ab"),
        ((has(X, Y), has(X), has(X, Y)), "ac"),
        ((has(X), has(X), has(X, is_watched=True)), "ac"),
        ((has(Y), has(X), has(X)), "bc"),
        ((has(X), has(X, source="c"), has(X, source="c"), has(X), has(X)), "acd"),
    ],
)
def test_the_leader_goes_on_with_the_smallest_independent_majority(ballots, needed):
    assert "".join(decision_of(*ballots).needed) == needed


@pytest.mark.parametrize(("read_index", "splits"), [(19, False), (20, True)])
def test_a_kept_node_counts_as_without_state_only_once_it_knows_that_it_is_kept(read_index, splits):
    ballots = {
        "kept": WITHOUT_STATE._replace(read_index=read_index),
        "other": WITHOUT_STATE._replace(read_index=20, differs_at=21),
    }
    assert (split_for(ballots, ballots.keys(), split_index=20) is not None) == splits
