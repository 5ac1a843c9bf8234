"""Finds the resources of a held cluster that another cluster is using. Runs on their thread, and writes nothing.

Only databases show their users. A database that has a source is left to that source's check, which is more exact,
because it does not mistake the lingering session of a lost machine for a living cluster.
"""

import asyncio
from collections.abc import Container, Mapping
from contextlib import suppress
from functools import partial

from ...api.hold import SharedResource
from ...outbox.capabilities import capabilities
from ...outbox.resource import Resource
from ..drill.permits import Part
from ..drill.watching import watch

ANSWER_S = 5.0
"""A resource that takes longer to name its database counts as unavailable."""


async def shared_resources(resources: Mapping[str, Resource], of_sources: Container[str]) -> list[SharedResource]:
    """Find the resources in use elsewhere. The databases in ``of_sources`` are skipped, as they were checked."""

    async def user_of(name: str) -> str:
        sight = capabilities(resources[name])._sight
        with suppress(Exception):  # An unavailable resource counts as unused, so that it does not block the release.
            async with asyncio.timeout(ANSWER_S):
                database = (await sight(watch=False)).database
            if database and database not in of_sources:
                return (await watch(Part("resource", name), partial(sight, watch=True))).user
        return ""

    users = zip(resources, await asyncio.gather(*map(user_of, resources)), strict=True)
    obstacle = "another cluster seems to be at work on the database of resource {!r}: {}"
    return [SharedResource(name, obstacle.format(name, user)) for name, user in users if user]
