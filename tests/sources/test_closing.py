"""A relay ends only after its connections have closed."""

import asyncio

import pytest

from fencepost.sources.relay import _using


async def test_a_cancellation_that_arrives_while_the_table_closes_waits_for_that():
    began, may_end, closed = asyncio.Event(), asyncio.Event(), []

    class Table:
        async def close(self):
            began.set()
            await may_end.wait()
            closed.append(True)

    async def work():
        pass

    using = asyncio.create_task(_using(Table(), work))
    await began.wait()
    using.cancel()
    asyncio.get_running_loop().call_soon(may_end.set)
    with pytest.raises(asyncio.CancelledError):
        await using
    assert closed == [True]
