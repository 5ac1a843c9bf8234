"""The judge of test_billing_faults.py finds each kind of fault."""

import pytest

from .billing_judge import Records, Subscriber, faults_in


def charge(number, order):
    return {"id": f"ch_{number}", "order": order}


@pytest.mark.parametrize(
    ("spoil", "fault"),
    [
        (lambda records: None, None),
        (lambda records: records.charges.append(charge(4, "1-1")), "(1, 1) was charged twice"),
        (lambda records: records.charges.append(charge(4, "2-1")), "(2, 1) was charged after a cancellation in time"),
        (lambda records: records.charges.append(charge(4, "1-2")), "(1, 2) was charged early"),
        (lambda records: records.charges.pop(), "(1, 1) was not charged"),
        (lambda records: records.invoices.pop(), "(1, 1) has the charge ch_3, and its invoice has None"),
        (lambda records: records.receipts.pop(), "(1, 1) has 0 receipts"),
        (lambda records: records.receipts.append({"charge": "ch_3"}), "(1, 1) has 2 receipts"),
    ],
)
def test_the_judge(spoil, fault):
    subscribers = {1: Subscriber("good", 0), 2: Subscriber("good", 0, cancelled_at=9)}
    invoices = [(2, 1, "cancelled", None), (1, 0, "succeeded", "ch_1"), (2, 0, "succeeded", "ch_2")]
    records = Records(
        [*invoices, (1, 1, "succeeded", "ch_3")],
        [charge(1, "1-0"), charge(2, "2-0"), charge(3, "1-1")],
        [{"charge": f"ch_{number}"} for number in (1, 2, 3)],
    )
    spoil(records)
    assert faults_in(records, subscribers, period_s=10, ended_at=15)[:1] == ([fault] if fault else [])
