"""The rate limit, without a cluster."""

from fencepost.outbox.dispatch.choosing.rate_limit import RateLimit
from fencepost.outbox.dispatch.policy import DispatchPolicy

S = 10**9
TEN_A_SECOND = DispatchPolicy(interval_ns=S // 10, burst=5)


def test_without_a_rate_everything_may_start():
    limit = RateLimit(DispatchPolicy(), S)
    limit.started(1000, S)
    assert (limit.allowance(1000, S), limit.ready_at_ns(), limit.may_send(1000, S)) == (1000, 0, True)


def test_bucket_starts_empty_and_fills_up_to_the_burst():
    limit = RateLimit(TEN_A_SECOND, S)
    assert [limit.allowance(100, S + tenths * S // 10) for tenths in (-1, 0, 1, 3, 5, 600)] == [0, 0, 1, 3, 5, 5]
    assert (limit.allowance(2, 60 * S), limit.ready_at_ns()) == (2, S + S // 10)


def test_each_command_of_a_batch_counts():
    limit = RateLimit(TEN_A_SECOND, 0)
    limit.started(4, 60 * S)
    assert limit.allowance(100, 60 * S) == 1
    limit.started(1, 60 * S)
    assert (limit.allowance(100, 60 * S), limit.ready_at_ns()) == (0, 60 * S + S // 10)


def test_calls_that_commit_together_exceed_the_burst_by_at_most_a_tenth_of_a_second():
    limit = RateLimit(TEN_A_SECOND, 0)
    assert [limit.may_send(commands, 60 * S) for commands in (4, 3, 2, 1)] == [True, False, True, False]


def test_new_rate_grants_no_new_burst():
    limit = RateLimit(TEN_A_SECOND, 0)
    limit.started(5, 60 * S)
    limit.reconfigure(DispatchPolicy(interval_ns=S, burst=2))
    assert [limit.allowance(100, seconds * S) for seconds in (60, 61, 70)] == [0, 1, 2]
