"""Clients that read, write and compare-and-set on every node, and record a history."""

import asyncio
import time
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

from ....base.errors import CheckFailed
from ....testing.cluster.local import until
from .programs import WITHIN_S, Programs, Unanswered
from .runner import Workload
from .store import TIMEOUT_S, UNITS

KEYS = ("a", "b", "c", "d", "e")
WRITERS_PER_NODE = 2
PAUSE_S = 0.08
"""The mean pause between two operations of a client."""


class Clients(Workload):
    """Each change is retried under its id until it is answered, so no outcome stays unknown."""

    def __init__(self, programs: Programs, seed: int, consistency: str) -> None:
        super().__init__(programs, seed, pause_s=PAUSE_S, timeout_s=TIMEOUT_S)
        self.history: list[dict[str, Any]] = []
        self.answers: list[tuple[dict[str, Any], dict[str, Any]]] = []
        """Each change with its first answer."""
        self._consistency = consistency
        self._values = count(1)
        self._seen: dict[str, int | None] = {}

    def applied(self) -> list[dict[str, Any]]:
        """The answer to each change that has taken effect, with the change's value."""
        return [answer | {"value": asked["change"]["value"]} for asked, answer in self.answers if "index" in answer]

    async def run(self) -> None:
        """Work until ``ending`` is set. Each node has a client that only reads, so that no retry keeps it away."""
        processes = count()
        async with asyncio.TaskGroup() as group:
            for node in self._programs.nodes:
                group.create_task(self._reader(next(processes), node))
                for _ in range(WRITERS_PER_NODE):
                    group.create_task(self._writer(next(processes), node))

    async def see_version(self, version: int) -> None:
        async def seen() -> bool:
            return any(answer.get("version") == version for _, answer in self.answers)

        await until(seen, within_s=WITHIN_S, what=f"a change at version {version}")

    async def read_everywhere(self) -> None:
        """Wait until every node has answered a read. A linearizable one shows that its file has all changes."""
        for node in self._programs.nodes:
            await until(partial(self._read, 0, node, KEYS[0]), within_s=WITHIN_S, what=f"a last read on {node}")

    async def _reader(self, process: int, node: str) -> None:
        while not self.ending:
            await self._read(process, node, self._chance.choice(KEYS))
            await self._pause()

    async def _writer(self, process: int, node: str) -> None:
        while not self.ending:
            key = self._chance.choice(KEYS)
            request, began = self._request(key), time.monotonic_ns()
            self._answered(process, began, request, await self._insist(node, request))
            if self._chance.random() < 0.2:  # A node that lags is most likely to show it right after a change.
                await self._read(process, node, key)
            if self._chance.random() < 0.2:
                await self._repeat(node)
            await self._pause()

    async def _read(self, process: int, node: str, key: str) -> bool:
        began, request = time.monotonic_ns(), {"read": key, "consistency": self._consistency}
        with suppress(Unanswered):
            # A read waits for a frozen node, which may still think that it leads when it resumes.
            value = self._seen[key] = await self._programs.ask(node, request, within_s=5 * TIMEOUT_S)
            self._record(process, began, op="read", key=key, out=value, node=node)
            self.counts.update(["reads", f"reads on {node}"])
            return True
        return False

    def _request(self, key: str) -> dict[str, Any]:
        value, compares, expected = next(self._values), self._chance.random() < 0.5, self._seen.get(key)
        change = {"key": key, "value": value, "compares": compares, "expected": expected, "unit": "piece"}
        return {"id": f"change-{value}", "change": change}

    def _answered(self, process: int, began: int, request: dict[str, Any], answer: dict[str, Any]) -> None:
        key, value, compares, expected, unit = request["change"].values()
        self.answers.append((request, answer))
        if "abandoned" in answer:  # It stays out of the history, which is then illegal if anybody reads its value.
            if unit in UNITS or not all(word in answer["abandoned"] for word in ("KeyError", unit)):
                raise CheckFailed(f"{request} was answered with {answer}")
            self.counts["abandoned"] += 1
            return
        if changed := "rejected" not in answer:
            self._seen[key] = value
        if compares:
            self._record(process, began, op="cas", key=key, value={"from": expected, "to": value}, out=changed)
            self.counts["swaps" if changed else "failed swaps"] += 1
        else:
            self._record(process, began, op="write", key=key, value=value)
            self.counts["writes"] += 1

    async def _repeat(self, node: str) -> None:
        """Send an answered change again, which may be from before the last few faults."""
        request, first = self._chance.choice(self.answers[-self._chance.choice([20, 500]) :])
        if node not in (able := self._nodes_for(request)):
            node = self._chance.choice(able)
        if (again := await self._insist(node, request)) != first:
            raise CheckFailed(f"{request['id']} was answered with {first}, and later with {again}")
        self.counts["repeats"] += 1

    def _record(self, process: int, began: int, **fields: object) -> None:
        times = {"invoke": began, "return": time.monotonic_ns()}
        self.history.append({"process": process, **fields, **times, "status": "ok"})
