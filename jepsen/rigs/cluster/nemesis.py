"""Faults injected while the cluster works: into the leader, its network, its host, and the resources' servers."""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from itertools import cycle
from typing import Any

from ....base.errors import CheckFailed, FencepostError
from ....base.token import FencingToken
from ....client.api import Client
from ....testing.cluster.local import until
from ....testing.cluster.network import LocalNetwork
from ..nodes import LocalCluster
from ..outages import Outages
from ..servers import Server
from .evidence import FenceSample, database_fence, file_fence
from .host import DESCRIPTORS, Host
from .workload import DATABASE, FILE

FAULTS = ("kills", "freezes", "partitions", "clock_jumps", "floods", "log_stalls", "log_closures", "server_crashes")
SCHEDULE = (*FAULTS, "kills", "freezes", "partitions", "kills", "freezes")
CLOCK_JUMP_NS = 40 * 86_400 * 10**9
FLOOD_CLIENTS = DESCRIPTORS + 50
ANSWERS_WITHIN_S = 30.0
ELECTION_TIMEOUT_S = 0.5
RECOVERS_WITHIN_S = 60.0
FROZEN_MAX_S = 6.0
"""The longest time for which a leader stays frozen. A leader frozen inside a SQLite transaction keeps the file's lock,
so its successor is blocked until the frozen leader resumes.
"""


@dataclass(slots=True)
class Faults:
    counts: Counter[str] = field(default_factory=Counter)
    casualties: list[str] = field(default_factory=list)
    """A message for each node that crashed or hung under a fault that it should have survived."""
    cut_short: int = 0
    """How many times a frozen leader was resumed after ``FROZEN_MAX_S`` because its successor was still blocked."""
    recoveries_s: list[float] = field(default_factory=list)
    """Seconds from each kill, freeze or partition until a leader was active at every resource."""

    def as_json(self) -> dict[str, Any]:
        ordered = sorted(self.recoveries_s)
        return {
            **{name: self.counts[name] for name in FAULTS},
            "freezes_cut_short": self.cut_short,
            "recovery_median_s": round(ordered[len(ordered) // 2], 3) if ordered else None,
            "recovery_longest_s": round(ordered[-1], 3) if ordered else None,
        }


class Nemesis:
    """Repeats the faults of ``schedule`` in order, with pauses drawn from ``every_s``."""

    def __init__(
        self,
        cluster: LocalCluster,
        seed: int,
        *,
        database_url: str,
        servers: list[Server],
        network: LocalNetwork,
        hosts: Mapping[str, Host],
        every_s: tuple[float, float],
        schedule: Sequence[str],
    ) -> None:
        self.faults = Faults()
        self.samples: list[FenceSample] = []
        self._cluster = cluster
        self._chance = random.Random(f"faults {seed}")
        self._database_url = database_url
        self._servers = cycle(servers)
        self._outages = Outages(cluster, network)
        self._hosts = hosts
        self._every_s = every_s
        self._schedule = schedule

    async def run(self, ends: asyncio.Event) -> None:
        """Inject faults until ``ends`` is set and the whole schedule has run at least once. Leaves all nodes up."""
        inject = {
            "kills": self._kill,
            "freezes": self._freeze,
            "partitions": self._partition,
            "clock_jumps": self._jump_clock,
            "floods": self._flood,
            "log_stalls": self._stall_log,
            "log_closures": self._close_log,
            "server_crashes": self._crash_server,
        }
        for number, name in enumerate(cycle(self._schedule)):
            if await self._pause(ends) and number >= len(self._schedule):
                return
            await inject[name](await self._ready())
            self.faults.counts[name] += 1
            await self._ready()

    async def _pause(self, ends: asyncio.Event) -> bool:
        try:
            await asyncio.wait_for(ends.wait(), self._chance.uniform(*self._every_s))
        except TimeoutError:
            return False
        return True

    async def _ready(self, besides: str = "") -> str:
        """Wait for an active leader, sample the resources' fences, and return the leader's name."""
        status = await self._cluster.ready(within_s=RECOVERS_WITHIN_S, besides=[besides])
        at_least = FencingToken(1, int(status["term"]))
        file = self._cluster.folder / f"{FILE}.db"
        for name, token in ((FILE, file_fence(file)), (DATABASE, await database_fence(self._database_url))):
            self.samples.append(FenceSample(name, token, at_least))
        return str(status["node_id"])

    async def _kill(self, leader: str) -> None:
        began = time.monotonic()
        is_brief = self._chance.random() < 0.5  # The leader then restarts during the election that it has caused.
        async with self._outages.of("kill", [leader]):
            await (asyncio.sleep(self._chance.uniform(0.0, 1.5)) if is_brief else self._recovered(began, leader))
        if is_brief:
            await self._recovered(began)

    async def _freeze(self, leader: str) -> None:
        began = time.monotonic()
        async with self._outages.of("freeze", [leader]):
            await asyncio.sleep(self._chance.uniform(1.5, 4.0) * ELECTION_TIMEOUT_S)
            # In the remaining cases, the frozen leader resumes while its successor is still taking over.
            if self._chance.random() < 0.75:
                try:
                    await asyncio.wait_for(self._recovered(began, besides=leader), FROZEN_MAX_S)
                except TimeoutError:
                    self.faults.cut_short += 1

    async def _partition(self, leader: str) -> None:
        began = time.monotonic()
        inbound, outbound = self._chance.choice([(True, True), (True, False), (False, True)])
        async with self._outages.of("partition", [leader], inbound=inbound, outbound=outbound):
            await self._recovered(began, besides=leader)

    async def _jump_clock(self, leader: str) -> None:
        """Set a node's wall clock wrong and get the node elected. While the node leads, make its clock jump in the
        opposite direction.
        """
        node = self._chance.choice([each for each in self._cluster.nodes if each != leader])
        for offset_ns in (CLOCK_JUMP_NS, -CLOCK_JUMP_NS):
            self._hosts[node].set_clock(offset_ns)
            await self._elect(node)
            await asyncio.sleep(2 * ELECTION_TIMEOUT_S)
        self._hosts[node].set_clock(0)

    async def _elect(self, node: str) -> None:
        async def leads() -> bool:
            leader = await self._ready()
            if leader != node:
                with suppress(FencepostError):
                    await self._cluster.call(leader, "cluster.transfer_leader", {"target": node})
            return leader == node

        await until(leads, within_s=RECOVERS_WITHIN_S, what=f"{node} as leader")

    async def _flood(self, leader: str) -> None:
        """Exhaust the leader's file descriptors by opening many connections, while the leader needs new files for its
        Raft log.
        """
        endpoint = self._cluster.endpoints[leader]
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(Client([endpoint], timeout_s=2)) for _ in range(FLOOD_CLIENTS)]
            calls = (client.call("status", {}, endpoint=endpoint) for client in clients)
            await asyncio.gather(*calls, return_exceptions=True)
            await asyncio.sleep(4 * ELECTION_TIMEOUT_S)
            await self._survives(leader, "a flood of connections")

    async def _stall_log(self, leader: str) -> None:
        self._hosts[leader].stall_log_reader()
        await self._survives(leader, "a stalled log reader")
        self._hosts[leader].start_log_reader()

    async def _close_log(self, leader: str) -> None:
        self._hosts[leader].end_log_reader()
        await self._survives(leader, "a closed log pipe")
        self._hosts[leader].start_log_reader()

    async def _survives(self, node: str, fault: str) -> None:
        """Check that the node can still step down, which needs working logging and a working disk. If the node cannot,
        record the failure and restart the node.
        """

        async def follows() -> bool:
            with suppress(FencepostError):
                await self._cluster.call(node, "cluster.step_down")
            await asyncio.sleep(ELECTION_TIMEOUT_S)  # A node that is failing still answers for a moment.
            status = await self._cluster.status(node)
            return status is not None and status["leader"] not in (node, "", None)

        try:
            await until(follows, within_s=ANSWERS_WITHIN_S, what=f"{node} answers after {fault}")
        except CheckFailed as error:
            self.faults.casualties.append(error.message)
            self._cluster.kill(node)
            self._cluster.start(node)

    async def _recovered(self, began: float, besides: str = "") -> None:
        await self._ready(besides)
        self.faults.recoveries_s.append(time.monotonic() - began)

    async def _crash_server(self, leader: str) -> None:
        server = next(self._servers)
        server.end()
        await asyncio.sleep(self._chance.uniform(0.0, 1.0))
        await server.start()
