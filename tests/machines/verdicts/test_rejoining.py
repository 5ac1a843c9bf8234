"""When the leader holds proposals back for the voters that take a copy."""

from itertools import groupby
from types import SimpleNamespace

from fencepost.machines.verdicts.messages import END_PAUSE, Report
from fencepost.machines.verdicts.rejoining import Rejoining
from fencepost.raft.core.configuration import Configuration

SOUND = Report(0, 5, 5, {}, 5)
OUT = SOUND._replace(able=False, differs_at=3)


def play(*reports):
    """Takes the followers' reports for each timeout. Returns how long holds and rests last, and who is called."""
    called, clock = set(), SimpleNamespace(now=0)
    raft = SimpleNamespace(node_id="a", configuration=Configuration(tuple("abc")), waits_for_copy=bool)
    raft.options = SimpleNamespace(election_timeout=1)
    members = SimpleNamespace(voters=lambda: "abc", send=lambda to, sent: called.update((each, sent[2]) for each in to))
    rejoining, holds = Rejoining(SimpleNamespace(raft=raft, now=lambda: clock.now), members), []
    for clock.now, (second, third) in enumerate(reports):
        rejoining.look({"a": SOUND, "b": second, "c": third}, last_proposal=5)
        holds.append(rejoining.holds)
    return [len(list(run)) * (1 if held else -1) for held, run in groupby(holds)], called


def test_one_voter_that_has_given_way_holds_nothing_up():
    assert play(*[(SOUND, OUT)] * 3) == ([-3], set())


def test_a_hold_lasts_until_both_voters_have_caught_up():
    lengths, called = play((OUT, OUT), (SOUND, OUT), (SOUND, SOUND._replace(staged=4)), (SOUND, SOUND))
    assert (lengths, called) == ([3, -1], {("b", END_PAUSE.through), ("c", END_PAUSE.through)})


def test_holds_that_fail_become_ever_rarer():
    assert play(*[(OUT, OUT)] * 200)[0] == [10, -40, 10, -80, 10, -50]
