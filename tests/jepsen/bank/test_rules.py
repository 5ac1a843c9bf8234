"""The bank's audit notices each kind of wrong book."""

from collections import Counter

import pytest

from fencepost.jepsen.rigs.bank.rules import Withdrawal, check_books, check_coverage

PAID, DECLINED = ("a", "bob", 30, 1), ("b", "closed", 50, 0)
SUCCEEDED, FAILED = ("a", "ada", 30, "succeeded"), ("b", "ada", 50, "failed")


def audit(transfers=(PAID, DECLINED), cents=70, payouts=(SUCCEEDED, FAILED), told=True):
    withdrawals = [Withdrawal("a", "ada", 30, "bob", told), Withdrawal("b", "ada", 50, "closed", None)]
    files = {
        "n1": {"accounts": [("ada", 70)], "payouts": [SUCCEEDED, FAILED]},
        "n2": {"accounts": [("ada", cents)], "payouts": payouts},
    }
    return list(check_books({"ada": 100}, withdrawals, transfers, files))


def test_right_books_pass():
    assert audit() == []


@pytest.mark.parametrize(
    ("fault", "violation"),
    [
        ({"cents": 71}, "n2's accounts"),
        ({"payouts": [SUCCEEDED]}, "n2's payouts: 1 missing"),
        ({"payouts": [SUCCEEDED, ("b", "ada", 50, "in-doubt")]}, "n2's payouts"),
        ({"transfers": [PAID]}, "transfers: 1 missing"),
        ({"transfers": [PAID, DECLINED, ("c", "bob", 30, 1)]}, "transfers: 1 unexpected"),
        ({"transfers": [("a", "bob", 31, 1), DECLINED]}, "transfers"),
        ({"transfers": [PAID, ("b", "closed", 50, 1)]}, "n1's accounts"),
        ({"told": False}, "told the wrong outcome"),
    ],
)
def test_wrong_books_fail(fault, violation):
    assert violation in audit(**fault)[0]


def test_run_must_interrupt_a_payout():
    assert "the run shows too little: no repeated transfers" in check_coverage(Counter())
