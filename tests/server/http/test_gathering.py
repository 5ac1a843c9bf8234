"""When the appends of many connections begin."""

import asyncio

from fencepost.server.http.gathering import Gathering


async def test_a_crowd_begins_together_and_waits_only_once_for_writers_that_have_left():
    gathering, begun = Gathering(), asyncio.Queue()

    def come(writers):
        before = begun.qsize()
        for _ in range(writers):
            gathering.add(lambda: begun.put_nowait(None))
        return begun.qsize() - before

    assert come(16) == 16
    gathering.in_progress = 0
    assert (come(15), come(1)) == (0, 16)
    gathering.in_progress, begun = 0, asyncio.Queue()
    assert come(1) == 0
    async with asyncio.timeout(5):
        await begun.get()
    assert come(1) == 1
