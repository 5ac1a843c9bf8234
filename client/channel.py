"""Sends the calls of a lease session through a client's engine."""

import os
import time
from functools import partial
from typing import Any

from ..base.errors import NoLeader
from ..raft.ports import Clock, Randomness
from ..transport.backoff import SystemRandomness
from .engine import Engine
from .link import ClientLink, LinkLost
from .requests import closed_error, no_endpoint
from .session import Session

_NOW_NS = partial(time.clock_gettime_ns, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
"""This clock keeps running while the host is suspended, unlike ``time.monotonic``."""


class EngineChannel:
    """Keeps its link to the leader between calls, and searches for the leader again only after a failure."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._link: ClientLink | None = None
        self.cluster_id = ""

    async def call(self, method: str, parameters: dict[str, Any]) -> Any:
        engine, link = self._engine, self._link
        if link is None or link.closed:
            leader = await engine.search.leader()
            if engine.closed:
                raise closed_error()
            if leader is None or leader.link is None:
                refusal = engine.endpoints.refusal() if all(each.refusal for each in engine.endpoints) else None
                raise refusal or no_endpoint(f"for {method}", engine.endpoints, consequence="")
            link = self._link = leader.link
            self.cluster_id = link.cluster_id
        try:
            return await engine.call_on(link, method, parameters)
        except LinkLost as error:
            raise NoLeader(f"lost the connection to {error.message}", next_step="fencepost status") from error
        except BaseException:
            self._link = None
            raise


def session_of(engine: Engine, clock: Clock | None, randomness: Randomness | None) -> Session:
    if engine.session is None:
        now_ns = _NOW_NS if clock is None else clock.monotonic_ns
        engine.session = Session(EngineChannel(engine), os.urandom(16), now_ns, randomness or SystemRandomness())
    return engine.session
