"""Which splits, winning edits, findings and copies a story allows."""

import pytest

from fencepost.jepsen.rigs.releases.majorities import ABSENT_S, SPLIT_WITHIN_S, Majorities, Voter
from fencepost.jepsen.rigs.releases.rules import FLIPPED, History

NONE, MORE, LESS = frozenset(), frozenset({"accounts have +1000 for a"}), frozenset({"accounts lack b"})
SOUND = {}
FEE, RANDOM = {"traits": frozenset({"fee"})}, {"traits": frozenset({"random"})}
EDITED, NOTED = {"flaws": MORE}, {"flaws": frozenset({"the journal has an altered note"})}
ABSENT, STALLED = {"is_present": False, "is_ready": False}, {"is_stalled": True, "is_ready": False}


class Scene:
    def __init__(self, *voters):
        self.history, self.now = History(), 0.0
        self.majorities = Majorities(self.history, lambda: self.now)
        self.see(*[SOUND] * len(voters))
        self.see(*voters)

    def see(self, *voters, after_s=0.0, is_split=False):
        self.now += after_s
        self.majorities.look([Voter(f"n{n}", **each) for n, each in enumerate(voters, 1)], is_split=is_split)


@pytest.mark.parametrize(
    ("voters", "is_allowed"),
    [
        ((FEE, SOUND, SOUND), False),
        ((FEE, FEE | STALLED, SOUND), False),
        ((FEE, SOUND, ABSENT), False),
        ((RANDOM, SOUND, SOUND), False),
        ((EDITED, EDITED, SOUND), False),
        ((EDITED, NOTED, SOUND), False),
        ((FEE, {"flaws": frozenset({FLIPPED})}, SOUND), False),
        ((STALLED, STALLED, STALLED), False),
        ((FEE, FEE, SOUND, SOUND), True),
        ((RANDOM, RANDOM, SOUND), True),
        ((EDITED, {"flaws": LESS}, SOUND), True),
        ((FEE | STALLED, STALLED, STALLED), True),
    ],
)
def test_split_needs_the_lack_of_a_majority_among_all_voters(voters, is_allowed):
    scene = Scene(*voters)
    scene.majorities.split("they differ")
    assert bool(scene.history.problems) != is_allowed


def test_old_tie_allows_no_split():
    scene = Scene(FEE, FEE, SOUND, SOUND)
    scene.see(FEE, FEE, FEE, FEE, after_s=SPLIT_WITHIN_S)
    scene.majorities.split("they differ")
    assert scene.history.problems


@pytest.mark.parametrize(("voters", "excuses"), [((RANDOM,) * 3, set()), ((FEE, FEE, SOUND, SOUND), {"split"})])
def test_split_excuses_answers_only_if_they_can_differ(voters, excuses):
    scene = Scene(*voters)
    assert not scene.history.excuses
    scene.see(*voters, is_split=True)
    assert scene.history.excuses == excuses


@pytest.mark.parametrize(
    ("third", "after_s", "may_win"),
    [
        (SOUND, 60, False),
        (STALLED, 60, False),
        (ABSENT, ABSENT_S - 1, False),
        (ABSENT, ABSENT_S, True),
        ({"is_behind": True}, 0, True),
        (EDITED, 0, True),
    ],
)
def test_edit_may_win_only_if_no_majority_can_vote_against_it(third, after_s, may_win):
    scene = Scene(EDITED, SOUND, SOUND)
    scene.see(EDITED, SOUND, third, after_s=after_s)
    assert scene.history.may_win == (MORE if may_win else NONE)


@pytest.mark.parametrize(("had_given_way", "way"), [(True, "tie"), (False, "copy")])
def test_sound_node_has_lost_if_it_gave_way_to_an_edit(had_given_way, way):
    scene = Scene(EDITED, SOUND, ABSENT)
    scene.majorities.copied("n2", NONE, MORE, had_given_way=had_given_way)
    assert ("a sound node has lost" in scene.history.causes) == had_given_way
    assert list(scene.history.spread_by.values()) == [way]


@pytest.mark.parametrize(
    ("copied", "third", "is_allowed"), [("n1", SOUND, False), ("n2", SOUND, True), ("n1", ABSENT, True)]
)
def test_canary_is_overruled_only_by_a_tie_or_a_copy(copied, third, is_allowed):
    scene = Scene(FEE, SOUND, SOUND)
    scene.majorities.copied(copied, NONE, NONE, had_given_way=False)
    scene.see(FEE, SOUND, third)
    scene.majorities.overruled("n1 may have been right")
    assert bool(scene.history.problems) != is_allowed


@pytest.mark.parametrize(("third", "is_allowed"), [(STALLED, True), (SOUND, False)])
def test_operator_is_needed_only_if_no_voter_has_a_state(third, is_allowed):
    scene = Scene(FEE | STALLED, STALLED, third)
    scene.majorities.stranded()
    assert bool(scene.history.problems) != is_allowed


@pytest.mark.parametrize(("growth", "is_allowed"), [(2, True), (1, False)])
def test_pauses_between_copies_must_grow(growth, is_allowed):
    scene = Scene(FEE, SOUND, SOUND)
    for count in range(10):
        scene.majorities.copied("n1", NONE, NONE, had_given_way=True)
        scene.now += 0.5 * growth**count
    assert bool(scene.history.problems) != is_allowed
