"""Keeps one client's submissions to a lane in order, whichever of them have to be retried.

A node keeps the order within one frame: if it turns a command away or loses it, the same happens to the later commands
of that lane in the frame. Between frames it promises nothing, since it may have room again, or have become the leader.
So a command is sent only if each earlier one of its lane is known to be in the log, or precedes it in the same frame.

A request that fails normally just loses its place, because the later ones may belong to other callers. If lanes are
strict, they all belong to one caller, who will submit them again in order. The lane then ends at the failure, so that
the log has no gap. A request's timeout then starts when it becomes the first of its lane, and again at its commit.
"""

from collections import OrderedDict
from itertools import islice, takewhile

from ..base.errors import CommandInvalid, FencepostError, OperationIdExpired, OperationIdReused, TooLarge
from .requests import Lane, Request, held_back

ORDERED_MAX = 256
"""The most commands with a lane in one frame. A node keeps the order of only so many (``LANE_READS_MAX``)."""
REFUSALS = (OperationIdReused, OperationIdExpired, CommandInvalid, TooLarge)
"""Errors that concern only one command. That command never runs, so even a strict lane goes on."""


class Lanes:
    """The submissions that are not yet known to be in the log, by lane and in order.

    Only the first of a lane is ever queued for sending. The others wait here and travel with it.
    """

    def __init__(self) -> None:
        self._lanes: dict[Lane, OrderedDict[int, Request]] = {}
        self.strict = False
        self._failures: dict[Lane | None, tuple[Request, FencepostError]] = {}
        """The earliest failure of each strict lane."""

    def join(self, request: Request, lane: Lane) -> bool:
        """Add a request to the end of its lane. Returns whether it is the first."""
        request.lane = lane
        if (requests := self._lanes.get(lane)) is None:
            requests = self._lanes[lane] = OrderedDict()  # A dict gets slow when its first items are deleted.
        requests[request.request_id] = request
        return len(requests) == 1

    def first(self, request: Request) -> Request:
        """The first request of this one's lane, which is the request itself if it waits for no other."""
        return request if request.lane is None else next(iter(self._lanes[request.lane].values()))

    def run(self, first: Request) -> list[Request]:
        """The first request of a lane, with those that may follow it in its frame."""
        assert first.lane is not None
        return list(takewhile(lambda each: each.link is None, islice(self._lanes[first.lane].values(), ORDERED_MAX)))

    def failed(self, request: Request, error: FencepostError) -> None:
        """End a strict lane at this request. Call it before the request leaves its lane."""
        if self.strict and request.lane is not None and not isinstance(error, REFUSALS) and not self.obstacle(request):
            self._failures[request.lane] = request, error

    def obstacle(self, request: Request) -> FencepostError | None:
        """The error for a request that must not be sent, because its strict lane has ended before it."""
        failure = self._failures.get(request.lane)
        return held_back(request, *failure) if failure and failure[0].request_id < request.request_id else None

    def behind(self, request: Request) -> list[Request]:
        """The later requests of this one's lane, in order."""
        requests = () if request.lane is None else reversed(self._lanes[request.lane].values())
        return list(takewhile(lambda each: each is not request, requests))[::-1]

    def leave(self, request: Request) -> Request | None:
        """Remove a request from its lane. Returns the request that becomes the first in its place, if any."""
        assert request.lane is not None
        lane, request.lane = request.lane, None
        requests = self._lanes[lane]
        was_first = next(iter(requests)) == request.request_id
        del requests[request.request_id]
        if not requests:
            del self._lanes[lane]
            return None
        return next(iter(requests.values())) if was_first else None
