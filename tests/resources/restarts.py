"""Restarts a resource's server while commands are being executed."""

import asyncio
from functools import partial

from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.resource import AttemptStatus
from fencepost.resources.common.ledger.audit import check_ledger

from ..waiting import eventually_async
from .subjects import attempt, token


async def check_restarts_under_load(subject, resource, restart, *, after, commands):
    """Call ``restart`` when each number of commands in ``after`` is done. Every command must take effect once."""
    await resource.claim(token(1), "n1")
    done, troubles, restarted = [], [], asyncio.Event()

    async def execute(index):
        while True:
            try:
                return await resource.execute(token(1), "n1", [attempt(f"a{index}", index, lane="k")])
            except ResourceUnavailable as error:
                troubles.append(error)
                await asyncio.sleep(0)

    async def load():
        while len(done) < commands or not restarted.is_set():
            index = len(done) + 1
            (outcome,) = await execute(index)
            assert outcome.status is AttemptStatus.SUCCEEDED
            done.append(f"a{index}")

    async def reached(count):
        return len(done) >= count

    running = asyncio.create_task(load())
    for count in after:
        await eventually_async(partial(reached, count), within_s=30, what=f"{count} are done")
        await restart()
    restarted.set()
    await running
    await resource.close()
    assert troubles, "the server was away, and nobody noticed"
    assert subject.world() == done
    assert check_ledger(subject.ledger()) == []
