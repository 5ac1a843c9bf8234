"""How long a resource may take to answer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ....base.errors import ResourceUnavailable

ANSWER_TIMEOUT_S = 10.0
"""The timeout of a claim or a fence lookup."""

DRAIN_TIMEOUT_NS = 3_000_000_000
"""How long a planned stop waits for running effects, by default."""

ASK_TIMEOUT_S = 3.0
"""The timeout of a query that an operator is waiting for."""


@asynccontextmanager
async def bounded(seconds: float, what: str) -> AsyncIterator[None]:
    """Raise :class:`ResourceUnavailable` if the ``async with`` body takes longer than ``seconds``."""
    try:
        async with asyncio.timeout(seconds) as timeout:
            yield
    except TimeoutError as error:
        if not timeout.expired():
            raise  # This timeout came from the resource itself, so pass it on unchanged.
        raise ResourceUnavailable(f"no answer within {seconds:g} s from {what}") from error
