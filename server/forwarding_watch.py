"""Finds out whether a follower can forward writes to its leader, before a write has to.

Usually the state of Raft's own connection to the leader answers this, since forwarding uses the same address. If
this node does not dial it, the address is tried every few seconds instead.
"""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from ..api.status import Check
from ..base.errors import Busy, FencepostError
from ..base.logs import get_logger
from ..client.api import Client
from ..client.search import PROBE
from ..raft.core.step import Raft
from ..transport.peers.network import PeerTransport

LOOK_S = 1.0
LOOKS_AFTER_SUCCESS = 5
"""After an address has worked, it is tried again after this many intervals of ``LOOK_S``."""
TRY_TIMEOUT_S = 2.5

_LOG = get_logger("fencepost")


class _Way(NamedTuple):
    leader: str
    address: str


class ForwardingWatch:
    """Reports a follower that cannot reach its leader. ``client`` makes a client that acts as this node."""

    def __init__(self, raft: Raft, transport: PeerTransport, client: Callable[[], Client]) -> None:
        self._raft = raft
        self._transport = transport
        self._client = client
        self._failure: tuple[_Way, str] | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.create_task(self._watch(), name="fencepost-forwarding")

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def readiness(self) -> dict[str, Check]:
        """A failed check if this follower cannot reach the leader's peer port."""
        if (way := self._way()) is None:
            return {}
        link = self._transport.links().get(way.leader)
        why = self._why_not(way) if link is None else "" if link.connected else link.last_error
        detail = f"follows {way.leader}, but cannot reach its peer port at {way.address}: {why}"
        return {"leader": Check(False, detail)} if why else {}

    def problems(self) -> list[str]:
        """Why forwarding fails. It is reported as a configuration problem."""
        if (way := self._way()) is None or not (why := self._why_not(way)):
            return []
        what = f"{self._raft.node_id} cannot forward writes to the leader {way.leader} at {way.address} ({why})"
        return [f"{what}; open that port to the other nodes, or set node.advertise on {way.leader}"]

    def _why_not(self, way: _Way) -> str:
        failed, why = self._failure or (None, "")
        return why if failed == way else ""

    def _way(self) -> _Way | None:
        """Where this node forwards to; None unless it follows a leader."""
        leader = self._raft.leader
        if leader in ("", self._raft.node_id):
            return None
        return _Way(leader, address) if (address := self._transport.forwarding_address(leader)) else None

    async def _watch(self) -> None:
        suspect: _Way | None = None
        works: _Way | None = None
        looks = 0
        while True:
            await asyncio.sleep(LOOK_S)
            way, looks = self._way(), looks + 1
            if way is None or way.leader in self._transport.links():
                self._failure = suspect = None
            elif way != works or looks >= LOOKS_AFTER_SUCCESS:
                why, looks = await self._try(way), 0
                # One failure is not enough, because the leader may just have stopped.
                is_certain = bool(why) and way == suspect
                is_new = is_certain and not self._why_not(way)
                self._failure = (way, why) if is_certain else None
                suspect, works = (way, None) if why else (None, way)
                for problem in self.problems() if is_new else ():
                    _LOG.warning("forwarding_failed", reason=problem)

    async def _try(self, way: _Way) -> str:
        """Why the leader cannot be reached; empty if it can."""
        async with self._client() as client:
            try:
                status = await client.call("status", PROBE, endpoint=way.address, timeout_s=TRY_TIMEOUT_S)
            except Busy:
                return ""  # The leader is reachable, but busy. A write would wait, and report that itself.
            except FencepostError as error:
                return error.message.removeprefix(f"{way.address} could not be reached: ")
        return "" if status["node_id"] == way.leader else f"from here, that address leads to {status['node_id']}"
