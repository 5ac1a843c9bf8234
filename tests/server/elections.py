"""Keeps stalls of the test process from causing elections among the nodes that run in it."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager

import pytest

from fencepost.base.units import SECOND
from fencepost.raft.core.events import Role
from fencepost.raft.core.options import Options
from fencepost.server.node import Server

from ..waiting import eventually_async

CALM_S = 5
"""An election timeout that outlasts a stall. A lost read is repeated only after this time, so it is not longer."""

_IDLE_POLLS = 10


@pytest.fixture(autouse=True)
def patient_leaders(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a leader from stepping down because its loop or disk stalls for longer than a short election timeout.

    That is enough for a single node. Several nodes also need ``CALM_S`` and :func:`electing`.
    """

    def patient(**given: int) -> Options:
        # A lost snapshot chunk would otherwise be repeated only after the long election timeout.
        return Options(**given | {"stall_bound": max(given["stall_bound"], CALM_S * SECOND), "chunk_timeout": SECOND})

    monkeypatch.setattr("fencepost.server.node.Options", patient)


@asynccontextmanager
async def electing(servers: Callable[[], Iterable[Server]]) -> AsyncIterator[None]:
    """Start an election whenever none of the nodes leads, so that a test need not wait for a long election timeout."""
    idle = 0

    async def campaign_if_idle() -> None:
        # Polls are counted instead of time, so that an election in progress gets its turns even after a stall.
        nonlocal idle
        voters = [each for each in servers() if each.raft.is_voter and not each.loop.stopped]
        busy = any(each.raft.role is Role.LEADER or each.raft.pending_writes for each in voters)
        idle = 0 if busy or not voters else idle + 1
        if idle == _IDLE_POLLS:
            idle = 0
            max(voters, key=lambda each: (each.raft.log.last_term, each.raft.log.last_index)).loop.campaign()

    watching = asyncio.create_task(eventually_async(campaign_if_idle, within_s=math.inf, what="the end of the test"))
    try:
        yield
    finally:
        watching.cancel()
        await asyncio.wait([watching])
