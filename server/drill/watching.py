"""Watches a database for a cluster that is at work there, before a drill or a held cluster may use it."""

import asyncio
from collections.abc import Awaitable, Callable

from ...base.errors import ResourceUnavailable
from ...outbox.dispatch.calls.timeouts import ANSWER_TIMEOUT_S, bounded
from ...outbox.sighting import READS, Sighting
from .permits import Part

WATCH_S = 3.0
"""How long a database is watched. This covers an election, and PostgreSQL's delay in updating its statistics."""
PAUSE_S = 0.25
APART_S = 0.75
"""Two rises of the read count within this time count as one, because they may come from simultaneous reads."""
POLL_MAX_S = 20.0
"""The watch is extended by the source's ``poll`` interval, but by no more than this."""


def longest_watch_s(poll_s: float) -> float:
    return 2 * (WATCH_S + min(poll_s, POLL_MAX_S)) + ANSWER_TIMEOUT_S


async def watch(part: Part, sight: Callable[[], Awaitable[Sighting]], poll_s: float = 0.0) -> Sighting:
    """Look again and again, until a user shows or the time is up. ``poll_s`` is the source's pause between reads.

    PostgreSQL counts a read up to ten seconds late. A single rise of that count may therefore come from a cluster that
    has stopped since, or from an operator's query. Only a second rise shows that somebody goes on reading.
    """
    time = asyncio.get_running_loop().time
    async with bounded(longest_watch_s(poll_s), str(part)):
        last = await sight()
        seconds = WATCH_S + (min(poll_s, POLL_MAX_S) if READS in last.progress else 0)
        until, risen_at = time() + seconds, None
        while last.database and not last.user and time() < until:
            await asyncio.sleep(PAUSE_S)
            before, last = last, await sight()
            if last.database != before.database:
                raise ResourceUnavailable("it leads to several databases", next_step="give it the address of one")
            if last.user or last.progress == before.progress:
                continue
            if last.progress.partition(READS)[0] != before.progress.partition(READS)[0]:
                return last._replace(user="its source was read, or its ledger advanced, while it was watched")
            if risen_at is None:
                risen_at, until = time(), time() + seconds
            elif time() >= risen_at + APART_S:
                return last._replace(user="an outbox table was read again and again while it was watched")
    return last
