"""The formula of every backoff."""

from fencepost.base.backoff import backoff


def test_pause_doubles_up_to_the_longest():
    assert [backoff(100, 1000, doublings) for doublings in (0, 1, 3, 4, 10**9)] == [100, 200, 800, 1000, 1000]
    assert backoff(0.25, 60.0, 2) == 1.0
