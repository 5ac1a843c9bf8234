"""The judge finds each line that is missing from the list of losses, and each line too many."""

import pytest

from fencepost.jepsen.rigs.judge.losses import Listed, Loss, begun
from fencepost.jepsen.rigs.judge.rules import Row, Tables, Work

# Order 1 loses its settlement, and order 2 its cancellation. Orders 3 and 4 are lost, and the rows of order 4 were
# still in the outbox table. The first renewal is lost, and with it the row of the second.
SURVIVED = Tables({1: Row(11, None, None), 2: Row(12, None, None)}, [(Work("book", 1), 0)], [])
BEFORE = Tables(
    {
        1: Row(11, "succeeded", None),
        2: Row(12, "cancelled", None, True),
        3: Row(13, None, None),
        4: Row(14, None, None),
    },
    [*SURVIVED.entries, (Work("charged", 1), 1), (Work("book", 3), 1), (Work("renew", 1), 1)],
    [("charge", "charge-4"), ("mail", "mail-4"), ("book", "book-14")],
)
PROVIDED = {Work("charge", 1), Work("charge", 3), Work("charge", 4)}
RIGHT = [
    Listed(Work("charged", 1), "effect", "succeeded"),
    Listed(Work("charge", 2), "cancellation", "cancelled"),
    Listed(Work("charged", 2), "effect", "succeeded"),
    Listed(Work("charge", 3), "row", "succeeded"),
    Listed(Work("mail", 3), "row", "committed", held=True),
    Listed(Work("book", 3), "row", "succeeded"),
    Listed(Work("book", 3), "effect", "succeeded"),
    Listed(Work("charge", 4), "row", "dispatched", held=True, may_have_been_applied=True),
    Listed(Work("renew", 1), "effect", "succeeded"),
    Listed(Work("renew", 2), "row", "committed", held=True),
]


def faults(listed, provided=PROVIDED, now=SURVIVED):
    return list(Loss(BEFORE, SURVIVED).wrong_lists(listed, provided, now))


def test_row_that_was_not_deleted_may_have_been_taken_or_not():
    assert faults(RIGHT) == faults([*RIGHT, Listed(Work("book", 4), "row", "committed", held=True)]) == []


@pytest.mark.parametrize("line", RIGHT)
def test_missing_line_is_found(line):
    listed = [each for each in RIGHT if each != line]
    assert faults(listed) == [f"the {line.lost} of {line.work} is lost, but is not listed"]


@pytest.mark.parametrize(("effect", "lost"), [("charge", "row"), ("book", "effect"), ("charge", "cancellation")])
def test_line_too_many_is_found(effect, lost):
    line = Listed(Work(effect, 1), lost, "succeeded")
    assert faults([*RIGHT, line]) == [f"the {lost} of {effect}-1 is listed, but is not lost"]


def test_listed_state_must_match_the_provider():
    assert faults(RIGHT, PROVIDED ^ {Work("charge", 3), Work("mail", 3)}) == [
        "charge-3 is listed as succeeded, but took no effect",
        "mail-3 is listed as committed, but took effect",
    ]


def test_effect_that_a_retry_has_written_again_is_not_lost():
    now = Tables(SURVIVED.rows, [*SURVIVED.entries, (Work("charged", 1), 2)], [])
    assert faults(RIGHT[1:], now=now) == []
    assert faults(RIGHT, now=now) == ["the effect of charged-1 is listed, but is not lost"]


def test_held_command_is_not_excused_unless_it_had_begun():
    assert begun(RIGHT, {Work("charge", 1), Work("charge", 3)}) == {Work("charge", 3), Work("charge", 4)}
