"""The alarm uses a single timer, and fires once at the earliest time that was set."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from fencepost.transport.alarm import _SLACK_S, NEVER, Alarm

MS = 1_000_000


class Timers:
    """Replaces the loop's timers with ones that the test fires."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_ns = 0
        self.pending: list[tuple[float, Callable[[], None]]] = []
        monkeypatch.setattr(asyncio, "get_running_loop", lambda: self)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> Any:
        entry = (delay_s, callback)
        self.pending.append(entry)
        timers = self

        class Handle:
            def cancel(self) -> None:
                timers.pending.remove(entry)

        return Handle()

    def fire(self) -> None:
        [(_, callback)] = self.pending
        self.pending.clear()
        callback()


def test_the_alarm_fires_at_the_earliest_time_set_and_uses_one_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    timers = Timers(monkeypatch)
    calls: list[int] = []
    alarm = Alarm(lambda: timers.now_ns, lambda: calls.append(1))
    assert alarm.at_ns == NEVER
    for at in (50 * MS, 80 * MS, 20 * MS, 20 * MS, 30 * MS):
        alarm.set(at)
        assert len(timers.pending) == 1
    assert timers.pending[0][0] == pytest.approx(0.02 + _SLACK_S)
    timers.fire()
    assert calls == [1]
    assert alarm.at_ns == NEVER


def test_setting_the_alarm_from_its_own_callback_uses_one_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    timers = Timers(monkeypatch)

    def again() -> None:
        alarm.set(100 * MS)
        alarm.set(90 * MS)

    alarm = Alarm(lambda: timers.now_ns, again)
    alarm.set(10 * MS)
    for _ in range(5):
        timers.fire()
        assert [delay for delay, _ in timers.pending] == [pytest.approx(0.09 + _SLACK_S)]


def test_past_time_fires_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    timers = Timers(monkeypatch)
    timers.now_ns = 100 * MS
    alarm = Alarm(lambda: timers.now_ns, lambda: None)
    alarm.set(10 * MS)
    assert timers.pending[0][0] == 0


def test_closed_alarm_never_fires(monkeypatch: pytest.MonkeyPatch) -> None:
    timers = Timers(monkeypatch)
    alarm = Alarm(lambda: timers.now_ns, lambda: None)
    alarm.set(10 * MS)
    alarm.close()
    alarm.set(0)
    assert timers.pending == []
