"""Sends one operator request for each of many commands: lanes concurrently, each lane in order."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from ....api.commands import CommandRequest, CommandSummary
from ....api.method import to_wire
from ....base.errors import FencepostError, NotFound, Outcome, WrongState
from ....transport.client.api import Client

CONCURRENT_LANES = 16
_SKIPPED = {"did": "skipped", "definite": True, "error": None}

MakeRequest = Callable[[str], CommandRequest]
"""Makes the request for an operation id."""


class RequestBatch:
    """Sends the requests for ``rows``, which must be in log order.

    ``answers`` is updated after each request, so it is accurate even after an interrupt.
    """

    def __init__(self, verb: str, rows: Sequence[CommandSummary], request: MakeRequest) -> None:
        self.answers: dict[str, dict[str, Any]] = {
            row.id: {"id": row.id, "state": row.state, "attempt": row.attempt, **_SKIPPED} for row in rows
        }
        self.errors: list[FencepostError] = []
        """The errors so far. Those that stopped the batch come first."""
        if verb == "cancel":
            # Cancel in reverse order, because cancelling the head of a lane would let the next command execute.
            rows = sorted(rows, key=lambda row: row.place or row.index, reverse=True)
        lanes: dict[object, list[str]] = {}
        for row in rows:
            lanes.setdefault((row.resource, row.lane) if row.lane else row.id, []).append(row.id)
        self._lanes = iter(lanes.values())
        self._verb = verb
        self._make_request = request
        self._stopped = False

    async def run(self, client: Client) -> None:
        async with asyncio.TaskGroup() as workers:
            for _ in range(CONCURRENT_LANES):
                workers.create_task(self._work(client))

    async def _work(self, client: Client) -> None:
        for lane in self._lanes:
            for operation_id in lane:
                if self._stopped:
                    return
                if not await self._request(client, operation_id) and self._verb == "redrive":
                    break  # later commands of the lane must not overtake this one

    async def _request(self, client: Client, operation_id: str) -> bool:
        answer = self.answers[operation_id]
        answer.update(did="unknown", definite=False, state=None)
        try:
            answer.update(to_wire(await client.ask(self._make_request(operation_id))))
        except FencepostError as error:
            answer.update(error=error.message)
            if error.outcome is not Outcome.UNKNOWN:
                answer.update(did="refused", definite=True)
            if isinstance(error, WrongState | NotFound):
                self.errors.append(error)
            else:  # Stop the batch, because any other error would also affect the remaining commands.
                self.errors.insert(0, error)
                self._stopped = True
            return False
        return True
