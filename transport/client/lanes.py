"""Keeps one client's submissions to a lane in order, whichever of them have to be retried.

A node keeps the order within one frame: if it turns a command away or loses it, the same happens to the later commands
of that lane in the frame. Between frames it promises nothing, since it may have room again, or have become the leader.
So a command is sent only if each earlier one of its lane is known to be in the log, or precedes it in the same frame.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice, takewhile

from .requests import Lane, Request

RUN_MAX = 256
"""The most commands of one lane in a frame. A full backlog turns all of them away, so more would only be resent."""


class Lanes:
    """The submissions that are not yet known to be in the log, by lane and in order.

    Only the first of a lane is ever queued for sending. The others wait here and travel with it.
    """

    def __init__(self) -> None:
        self._lanes: dict[Lane, OrderedDict[int, Request]] = {}

    def join(self, request: Request, lane: Lane) -> bool:
        """Add a request to the end of its lane. Returns whether it is the first."""
        request.lane = lane
        requests = self._lanes.setdefault(lane, OrderedDict())  # A dict gets slow when its first items are deleted.
        requests[request.request_id] = request
        return len(requests) == 1

    def first(self, request: Request) -> Request:
        """The first request of this one's lane, which is the request itself if it waits for no other."""
        return request if request.lane is None else next(iter(self._lanes[request.lane].values()))

    def run(self, first: Request) -> list[Request]:
        """The first request of a lane, with those that may follow it in the same frame."""
        assert first.lane is not None
        return list(takewhile(lambda each: each.link is None, islice(self._lanes[first.lane].values(), RUN_MAX)))

    def behind(self, request: Request) -> list[Request]:
        """The later requests of this one's lane, in order."""
        requests = () if request.lane is None else reversed(self._lanes[request.lane].values())
        return list(takewhile(lambda each: each is not request, requests))[::-1]

    def leave(self, request: Request) -> Request | None:
        """Remove a request from its lane. Returns the request that has to be queued in its place, if any."""
        assert request.lane is not None
        lane, was_first = request.lane, self.first(request) is request
        requests, request.lane = self._lanes[lane], None
        del requests[request.request_id]
        if not requests:
            del self._lanes[lane]
            return None
        following = next(iter(requests.values()))
        return following if was_first and following.link is None else None
