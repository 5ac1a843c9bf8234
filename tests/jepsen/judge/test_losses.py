"""The judge finds each line that is missing from the list of losses, and each line too many."""

import pytest

from fencepost.jepsen.rigs.judge.losses import Listed, Loss, begun, wrong_refunds
from fencepost.jepsen.rigs.judge.rules import Evidence, Row, Tables, Work

# Order 1 loses its settlement, and order 2 its cancellation. Orders 3 and 4 are lost, and the rows of order 4 were
# still in the outbox table. The first renewal is lost, and with it the row of the second. The lost
# settlement had enqueued a shipment.
SURVIVED = Tables({1: Row(11, None, None), 2: Row(12, None, None)}, [(Work("book", 1), 0)], [])
BEFORE = Tables(
    {
        1: Row(11, "succeeded", None),
        2: Row(12, "cancelled", None, True),
        3: Row(13, None, None),
        4: Row(14, None, None),
    },
    [*SURVIVED.entries, (Work("charged", 1), 1), (Work("book", 3), 1), (Work("renew", 1), 1)],
    [("charge", "charge-14"), ("mail", "mail-4"), ("book", "book-14")],
)
PROVIDED = {Work("charge", 1), Work("charge", 3), Work("charge", 4)}
RIGHT = [
    Listed(Work("charged", 1), "effect", "succeeded"),
    Listed(Work("ship", 1), "row", "committed", held=True),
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
    assert faults(RIGHT[1:], now=now) == faults(RIGHT[2:], now=now) == []
    assert faults(RIGHT, now=now) == ["the effect of charged-1 is listed, but is not lost"]


def test_held_command_is_not_excused_unless_it_had_begun():
    assert begun(RIGHT, {Work("charge", 1), Work("charge", 3)}) == {Work("charge", 3), Work("charge", 4)}


def test_lost_command_for_the_database_is_never_excused():
    assert not begun([Listed(Work("charged", 3), "row", "dispatched")], set())


def test_first_list_must_have_the_commands_of_lost_orders():
    loss = Loss(BEFORE, SURVIVED)
    assert not list(loss.wrong_first_list(RIGHT))
    assert [each.split()[3] for each in loss.wrong_first_list([])] == ["book-3", "charge-3", "mail-3"]


@pytest.mark.parametrize(
    ("named", "fault"), [([3, 4], None), ([3], "charge-4 has no order"), ([1, 3, 4], "charge-1 is listed for a refund")]
)
def test_operator_must_be_told_of_exactly_the_charges_without_orders(named, fault):
    evidence = Evidence({}, SURVIVED.rows, [(work, 0) for work in PROVIDED], period_s=1)
    evidence.named_to_operator = {Work("charge", ticket) for ticket in named}
    assert [each.startswith(fault) for each in wrong_refunds(evidence)] == [True] * bool(fault)


@pytest.mark.parametrize(
    ("effect", "id", "ticket"),
    [
        ("charge", "charge-11", 1),
        ("charged", "charge-11~reused-2", 1),
        ("book", "book-12", 0),
        ("mailed", "mail-11", 11),
        ("ship", "0c1d2e3f-4a5b-8fe7-a901-234567890abc", 1),
    ],
)
def test_id_names_a_number_a_ticket_or_a_shipment(effect, id, ticket):
    tables = Tables({1: Row(11, None, None)}, [], [], {"0c1d2e3f-4a5b-8fe7-a901-234567890abc": 1})
    assert tables.work(effect, id) == Work(effect, ticket)
