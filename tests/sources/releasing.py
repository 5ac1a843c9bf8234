"""An operator who releases a restored ``Shop``."""

from contextlib import asynccontextmanager

import pytest

from fencepost.server.drill import watching


def release_at_start(shop, unchecked=()):
    """From now on, the node is released whenever it starts with a hold."""
    start = shop.node

    @asynccontextmanager
    async def released(*arguments, **options):
        async with start(*arguments, **options) as node:
            if node.status.held:
                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(watching, "WATCH_S", 0)
                    await node.release_cluster(unchecked=unchecked)
            yield node

    shop.node = released
