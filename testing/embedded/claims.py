"""Lets the clusters of successive tests use one database.

Each of them begins at term 1 and remembers no command, so the fences and ledgers that its predecessor left would refuse
it, or skip its commands as repeats. A cluster takes them over only if their owner's id begins with ``DISPOSABLE``. A
cluster with any other id cannot be told from a real one, so it gives up its own claims when it ends.

A database that is unavailable is skipped here, because the node reports it.
"""

import os
from contextlib import suppress
from typing import Any

from ...application.definitions import ResourceFactory
from ...base.errors import ConfigurationError, FencepostError
from ...base.token import FencingToken
from ...sources.agreement.cluster_ids import DISPOSABLE, is_disposable
from ...sources.settings import SourceSettings

__all__ = ["DISPOSABLE", "free_source", "in_use", "take_ledger"]

_BEFORE_FIRST_TERM = FencingToken(1, 0)


async def free_source(source: SourceSettings, cluster_id: str = DISPOSABLE, *, rows: bool = False) -> tuple[Any, ...]:
    """Remove the claim of this cluster or a disposable one, and with ``rows`` the table's rows too.

    Changes nothing if another cluster has claimed the table, and then returns that claim.
    """
    table = source.connector(os.environ)()
    try:
        with suppress(FencepostError):
            owner = await table.owner()
            if owner and owner.cluster != cluster_id and not is_disposable(owner.cluster):
                return owner
            if rows:
                await table.clear("fencepost_outbox")
            if owner:
                await table.clear("fencepost_source")
        return ()
    finally:
        await table.close()


async def take_ledger(make: ResourceFactory, cluster_id: str, giver: str = DISPOSABLE) -> str:
    """Empty the ledger of ``giver`` or a disposable cluster, and give it to ``cluster_id``. Returns any other owner."""
    resource: Any = make(cluster_id)
    try:
        with suppress(FencepostError):
            if not hasattr(resource, "foreign_fence"):
                return ""
            await resource.open()
            if (stored := await resource.foreign_fence()) is None:
                return cluster_id if await resource.fence() else ""
            if stored.cluster != giver and not is_disposable(stored.cluster):
                return str(stored.cluster)
            await resource.release(_BEFORE_FIRST_TERM, "tests", stored.cluster)
        return ""
    finally:
        await resource.close()


def in_use(what: str, owner: str) -> ConfigurationError:
    return ConfigurationError(
        f"{what} belongs to cluster {owner!r}, which may be a real one",
        next_step="give the tests a database of their own; if a test that was killed left the claim, recreate it",
    )
