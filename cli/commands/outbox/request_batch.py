"""Sends an operator's request for each command of a selection, and collects the answers."""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from ....api.many import IDS_MAX, RANGES_MAX, BeginCancelling, CancelMany, ManyRequest, RedriveMany, bounds_of
from ....api.method import to_wire
from ....api.status import Status
from ....base.errors import FencepostError, NotFound, Outcome, WrongState, all_errors
from ....client.api import Client
from ....client.listing import Row

CANCELS_AT_ONCE = 4
"""How many cancel requests run in parallel. After ``command.begin_cancel``, their order no longer matters."""
_SKIPPED = {"did": "skipped", "definite": True, "error": None}
_UNKNOWN = {"did": "unknown", "definite": False, "state": None}
_REQUESTED = {"did": "requested", "definite": False, "state": None}


class RequestBatch:
    """Sends ``request`` for ``rows``, which must be in log order. ``status`` must predate their listing.

    ``answers`` is updated before and after each request, so it is accurate even after an interrupt.
    """

    def __init__(self, request: ManyRequest, rows: Sequence[Row], status: Status) -> None:
        self.answers: dict[str, dict[str, Any]] = {
            row.id: {"id": row.id, "state": row.state, "attempt": row.attempt, **_SKIPPED} for row in rows
        }
        self.errors: list[FencepostError] = []
        """The errors so far. Those that stopped the batch come first."""
        self.answered = 0
        self.cluster_goes_on = False
        """Whether the leader will cancel the unanswered commands by itself, even if this client stops."""
        self._request = request
        self._rows = rows
        self._incarnation = status.incarnation
        self._refused_lanes: set[tuple[str, str | None]] = set()
        self.stopped = False
        """Whether an error has left some of the requests unsent."""

    async def run(self, client: Client) -> None:
        rows, is_cancel = self._rows, isinstance(self._request, CancelMany)
        if is_cancel:
            await self._begin_cancel(client)
            # Cancel the scheduled commands last. While such a command waits, it proves that the later commands of its
            # lane have not been executed.
            for is_scheduled in (False, True):
                left = deque(row for row in rows if bool(row.not_before_ns) is is_scheduled)
                await asyncio.gather(*(self._send_all(client, left) for _ in range(CANCELS_AT_ONCE)))
            self.cluster_goes_on &= self.stopped
        else:
            await self._send_all(client, deque(rows))

    async def _send_all(self, client: Client, left: deque[Row]) -> None:
        size = IDS_MAX
        while left and not self.stopped:
            page = [left.popleft() for _ in range(min(size, len(left)))]
            # The later commands of a lane must not overtake one whose redrive was refused.
            page = [row for row in page if (row.resource, row.lane) not in self._refused_lanes]
            if page:
                unanswered = await self._send(client, page)
                left.extendleft(reversed(unanswered))
                size = min(2 * (size - len(unanswered)), IDS_MAX)

    async def _begin_cancel(self, client: Client) -> None:
        """Keep all selected commands from starting. Otherwise cancelling one could let the next in its lane start."""
        parts = [self._rows]
        if len(bounds_of(row.index for row in self._rows)) > 2 * RANGES_MAX:
            # The selection needs several requests, and the leader cancels each part even if the next never arrives. So
            # send the ends of the lanes first, which lets no selected command start.
            rows = _last_first(self._rows)
            parts = [rows[first : first + RANGES_MAX] for first in range(0, len(rows), RANGES_MAX)]
        for part in filter(None, parts):
            request = BeginCancelling(self._incarnation, bounds_of(row.index for row in part), self._request.note)
            self._update(part, _UNKNOWN)
            try:
                await client.ask(request)
            except FencepostError as error:
                for row in part:
                    self._failed(row, error, stops=True)
                return
            self._update(part, _REQUESTED)
            self.cluster_goes_on = True

    async def _send(self, client: Client, page: list[Row]) -> list[Row]:
        """Returns the rows for which nothing was done, and which are to be sent again."""
        rows, before = {row.id: row for row in page}, list[dict[str, Any]]()
        if not self.cluster_goes_on:
            before = [dict(self.answers[row.id]) for row in page]
            self._update(page, _UNKNOWN)
        errors: dict[str, FencepostError] = {}
        try:
            reply = await client.ask(replace(self._request, ids=list(rows)))
            decisions = reply.decisions
            for each in reply.errors:
                kind = all_errors().get(each.code, FencepostError)
                errors[each.id] = kind(each.message, next_step=each.next, outcome=Outcome(each.outcome))
        except FencepostError as error:
            decisions, errors = [], dict.fromkeys(rows, error)
        for decision in to_wire(decisions):
            self.answers[rows.pop(decision["id"]).id].update(decision)
        for operation_id, failure in errors.items():
            # ``WrongState`` and ``NotFound`` concern one command. Any other error would affect the rest too.
            self._failed(rows.pop(operation_id), failure, stops=not isinstance(failure, WrongState | NotFound))
        self.answers.update((each["id"], each) for each in before if each["id"] in rows)
        self.answered += len(page) - len(rows)
        return list(rows.values())

    def _failed(self, row: Row, error: FencepostError, *, stops: bool) -> None:
        answer = self.answers[row.id]
        answer["error"] = error.message
        if error.outcome is not Outcome.UNKNOWN and not (stops and answer["did"] == "requested"):
            answer.update(did="refused", definite=True)
        if row.lane and isinstance(self._request, RedriveMany):
            self._refused_lanes.add((row.resource, row.lane))
        if not (stops and self.stopped and error is self.errors[0]):
            self.errors.insert(0 if stops else len(self.errors), error)
        self.stopped |= stops

    def _update(self, rows: Sequence[Row], fields: dict[str, Any]) -> None:
        for row in rows:
            self.answers[row.id].update(fields)


def _last_first(rows: Sequence[Row]) -> list[Row]:
    """Sort each lane from its end, so that cancelling a command never lets a later selected command start."""
    return sorted(rows, key=lambda row: row.place or row.index, reverse=True)
