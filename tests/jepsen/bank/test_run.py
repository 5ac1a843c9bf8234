"""Short runs of the bank on five real processes."""

import pytest

from fencepost.jepsen.rigs.bank.run import run
from fencepost.jepsen.rigs.cluster.preludes import APPLIES_ENDINGS_TWICE

pytestmark = [pytest.mark.slow, pytest.mark.servers]


def test_books_agree_after_each_fault(tmp_path):
    outcome = run(tmp_path, seed=1, withdrawals=1, note=print)
    assert outcome.violations == []
    assert {"kill", "kill_all", "freeze", "partition", "lose_state"} <= set(outcome.counts)


@pytest.mark.endure
def test_repeated_ending_is_caught_although_the_books_agree(tmp_path):
    [violation] = run(tmp_path, seed=1, withdrawals=1, note=print, prelude=APPLIES_ENDINGS_TWICE).violations
    assert "endings were applied twice" in violation
