"""Each rule for ``apply_on="leader"`` rejects a history that breaks it."""

import pytest

from fencepost.jepsen.rigs.releases.majorities import Voter
from fencepost.jepsen.rigs.releases.program import FIRED, SET, SHAKY_CENTS
from fencepost.jepsen.rigs.releases.rules import NOT_REPLAYED, History, Payment, Row, State
from fencepost.jepsen.rigs.releases.serial import Promises, disorders

PAID = Row(1, "p1", "a", 10, 10, "")
TIMER = [f"p1 {SET}", f"p1 {FIRED}"]
FINAL = State({"a": 10, "b": 0, "c": 0}, [PAID], [], [("stamp",)], timers=TIMER)


def history_of(*, told=("stamp",), mailed=("stamp",), seen=(1, 10), cents=SHAKY_CENTS):
    payments = [
        Payment("p1", "Pay", "a", 10, "", details=set(told)),
        Payment("p2", "Pay", "a", -40, "", details={f"declined at position {seen[0]} with balance {seen[1]}, stamp"}),
        Payment("p3", "Pay", "a", cents, "", refusals=[NOT_REPLAYED]),
    ]
    return History(payments=payments, stamps_mailed={"p1": set(mailed)})


def test_serial_history_passes():
    assert list(disorders(history_of(), FINAL)) == []


@pytest.mark.parametrize(
    ("history", "final", "problem"),
    [
        (history_of(), FINAL._replace(journal=[PAID._replace(position=2)]), "one that the journal lacks"),
        (history_of(told=("stamp", "other")), FINAL, "the answer of another run"),
        (history_of(told=("other",)), FINAL, "the answer is not from the run"),
        (history_of(mailed=("other",)), FINAL, "the mail is not from the run"),
        (history_of(seen=(1, 27)), FINAL, "has never existed"),
        (history_of(seen=(2, 10)), FINAL, "has never existed"),
        (history_of(cents=3), FINAL, "sound SQL was not replayed"),
        (history_of(), FINAL._replace(timers=TIMER[:1]), "has fired 0 times"),
        (history_of(), FINAL._replace(timers=[*TIMER, TIMER[1]]), "has fired 2 times"),
        (history_of(), FINAL._replace(timers=TIMER[1:]), "was set 0 times"),
    ],
)
def test_disorder_is_found(history, final, problem):
    [sentence] = disorders(history, final)
    assert problem in sentence


@pytest.mark.parametrize("absent", [(), ("n1",), ("n3",), ("n1", "n3")])
def test_row_of_an_odd_node_may_stand_only_if_that_node_was_lost_in_a_tie(absent):
    promises = Promises(history := history_of(), lambda: 0, may_split=False)
    promises.odd = {"n1"}
    promises.look([Voter(name, is_present=name not in absent) for name in ("n1", "n2", "n3")])
    problems = list(disorders(history, FINAL._replace(rest=[("stamp on n1",)])))
    assert len(problems) == (0 if absent == ("n1", "n3") else 1)


@pytest.mark.parametrize("may_split", [False, True])
def test_split_and_its_remedy_are_allowed_only_before_the_switch(may_split):
    promises = Promises(history := History(), lambda: 0, may_split=may_split)
    promises.split("the journal differs")
    promises.stranded()
    promises.overruled("n1 has given way")
    assert len(history.problems) == (0 if may_split else 3)


@pytest.mark.parametrize("is_present", [False, True])
def test_sound_node_may_give_way_only_if_an_odd_one_was_needed_for_a_majority(is_present):
    promises = Promises(history := History(), lambda: 0, may_split=False)
    promises.suspects, promises.odd = {"n1"}, {"n1"}
    promises.look([Voter("n1"), Voter("n2"), Voter("n3", is_present=is_present)])
    for name in ("n1", "n2"):
        promises.copied(name, frozenset(), frozenset(), had_given_way=True)
    assert history.problems == ["n2 has given way and taken a copy, although it was sound"] * is_present
