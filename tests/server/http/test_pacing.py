"""The pauses between expensive requests."""

import asyncio
from types import SimpleNamespace

from fencepost.server.http import pacing


async def test_expensive_requests_get_no_more_than_their_share_of_the_time(monkeypatch):
    now = 0

    def work():
        nonlocal now
        now += 1
        return now

    async def pause(seconds):
        nonlocal now
        now += seconds

    pacer = pacing.Pacer(0.25)
    monkeypatch.setattr(pacing, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(pacing, "asyncio", SimpleNamespace(sleep=pause))
    assert await asyncio.gather(*(pacer.run(work) for _ in range(3))) == [1, 5, 9]
