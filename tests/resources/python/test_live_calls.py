import time
from types import SimpleNamespace

import pytest

from fencepost.resources.python.live_calls import OVERDUE_S, LiveCalls

KEY = "handler", "a"


def call(left_s=60, threads="pool", *, answered=False):
    return SimpleNamespace(
        context=SimpleNamespace(operation_id="a"),
        deadline=time.monotonic() + left_s,
        threads=threads,
        is_cancellable=not threads,
        interruption="timeout" if left_s < 0 else "",
        is_answered=answered,
    )


@pytest.mark.parametrize(
    ("role", "options", "delays_retry", "delays_stop", "hung", "overdue"),
    [
        ("handler", {}, True, True, 0, ""),
        ("handler", {"threads": None}, False, False, 0, ""),
        ("handler", {"left_s": -60, "answered": True}, True, False, 1, ""),
        ("handler", {"left_s": -60, "answered": True, "threads": "before a reload"}, True, False, 0, ""),
        ("handler", {"left_s": -0.01}, True, False, 0, ""),
        ("handler", {"left_s": -OVERDUE_S - 1, "threads": None}, False, False, 0, "a"),
        ("query", {}, False, False, 0, ""),
        ("query", {"left_s": -60, "answered": True}, False, False, 1, ""),
    ],
)
def test_what_a_live_call_means(role, options, delays_retry, delays_stop, hung, overdue):
    live = LiveCalls()
    live.add((role, "a"), call(**options))
    found = live.occupies_thread(KEY), live.runs_on_thread(), live.hung_on("pool"), live.overdue()
    assert found == (delays_retry, delays_stop, hung, overdue)


def test_calls_of_one_command_end_separately():
    live, first, second = LiveCalls(), call(1), call(2)
    live.add(KEY, first)
    live.add(KEY, second)
    live.remove(KEY, second)
    assert live.handlers() == [first]
    live.remove(KEY, first)
    assert live.handlers() == []
