"""What an application and an operator do with a ``Shop`` whose node runs."""

import asyncio
from contextlib import suppress

from fencepost.base.errors import NotFound

from ..cli.running import run
from ..waiting import eventually_async

LATER = "2099-01-01 00:00:00+00:00"
KEEP = 'keep_rows = "7d"\n'


async def cli(shop, *words):
    return await asyncio.to_thread(run, *map(str, words), "--endpoints", shop.endpoint)


async def take(shop, name, payload=0, **columns):
    shop.insert(payload, operation_id=name, **{"lane": "", **columns})
    await eventually_async(lambda: not shop.errors(), what=f"the deletion of {name}")


async def cancel(shop, name):
    await take(shop, name, resource="", effect="cancel")


async def reaches(shop, name, state):
    async def look():
        with suppress(NotFound):
            return str((await shop.client.get(name)).state) == state

    await eventually_async(look, what=f"{name} {state}")


async def back_up(shop):
    assert (await cli(shop, "snapshot", "save", shop.folder / "backup")).exit_code == 0
