"""The leader's choice among voters with priorities."""

import pytest
from msgspec.structs import replace

from fencepost.base.units import SECOND
from fencepost.outbox.health.node_facts import NodeFacts
from fencepost.server.priority.choice import PROVEN_NS, Candidate, favourite, obstacle, setbacks_after, successor

LEADER = NodeFacts(node="n1", definitions="d")
VOTER = NodeFacts(node="n2", definitions="d", priority=1, reaches=["n1", "n3"])
SERVED = ("n1", "n2", "n3")


def candidate(priority, fit_s=10, setbacks=0, why=""):
    return Candidate(priority, why, fit_s * SECOND, setbacks)


@pytest.mark.parametrize(
    ("own", "others", "first", "otherwise"),
    [
        (0, {"a": candidate(2), "b": candidate(1)}, "a", "a"),
        (2, {"a": candidate(2), "b": candidate(1)}, "", "a"),
        (0, {"a": candidate(2, why="unready"), "b": candidate(1)}, "b", "b"),
        (0, {"a": candidate(2, fit_s=9)}, "", "a"),
        (0, {"a": candidate(2, fit_s=39, setbacks=2)}, "", ""),
        (0, {"a": candidate(2, fit_s=40, setbacks=2)}, "a", "a"),
        (0, {"a": candidate(2, fit_s=3599, setbacks=500)}, "", ""),
        (0, {"a": candidate(2, fit_s=3600, setbacks=500)}, "a", "a"),
    ],
)
def test_the_highest_fit_voter_is_chosen(own, others, first, otherwise):
    assert (favourite(own, others), successor(others)) == (first, otherwise)


@pytest.mark.parametrize(
    ("differs", "says"),
    [
        ({"node": "n4"}, "does not answer"),
        ({"unfit": "it is not ready"}, "not ready"),
        ({"reaches": ["n1"]}, "not connected to n3"),
        ({"definitions": "e"}, "definitions"),
        ({"has_machine": False}, "definitions"),
        ({"differs_from": ["n3"]}, "state differs"),
        ({"low_disk": "1 MiB"}, "disk"),
        ({"problems": ["no handler"]}, "configuration"),
    ],
)
def test_a_voter_that_would_serve_less_is_unfit(differs, says):
    assert says in obstacle(replace(VOTER, **differs), LEADER, SERVED, caught_up=True)


def test_only_what_is_worse_than_on_the_leader_counts():
    shared = {"low_disk": "1 MiB", "problems": ["no handler"], "reaches": ["n1"]}
    assert obstacle(replace(VOTER, **shared), replace(LEADER, **shared), ("n1", "n2"), caught_up=True) == ""
    assert "caught up" in obstacle(VOTER, LEADER, SERVED, caught_up=False)


def test_a_long_leadership_clears_the_setbacks():
    assert [setbacks_after(3, led_ns, gave_way=False) for led_ns in (PROVEN_NS - 1, PROVEN_NS)] == [4, 0]
    assert setbacks_after(3, SECOND, gave_way=True) == 3
