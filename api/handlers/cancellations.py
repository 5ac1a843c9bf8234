"""Remembers the latest requests to cancel commands, so that a bulk run can see that its rows are unwanted.

The state cannot show that: it has no trace of a request that came too late, nor of which requests were selections.
"""

from collections import deque
from collections.abc import Iterable
from itertools import takewhile

from ...outbox.state.record import CommandRecord
from ...raft.node.loop import RaftLoop
from ..many import Cancellations, GetCancellations
from ..method import serves

REMEMBERED_MAX = 4096


class RecentCancellations:
    def __init__(self, loop: RaftLoop) -> None:
        self._loop, self._count = loop, 0
        self._newest_first: deque[tuple[tuple[int, int], str, str, tuple[str, bool]]] = deque(maxlen=REMEMBERED_MAX)
        """For each command: its position, its resource and effect, and its item of the reply."""

    def note(self, commands: Iterable[CommandRecord | None], *, is_selected: bool) -> None:
        for each in filter(None, commands):
            self._count += 1
            position = self._loop.raft.current_term, self._count
            self._newest_first.appendleft((position, each.resource, each.effect, (each.operation_id, is_selected)))

    @serves(GetCancellations)
    def since(self, request: GetCancellations) -> Cancellations:
        now = self._loop.raft.current_term, self._count
        new = takewhile(lambda each: each[0] > (request.after or now), self._newest_first)
        return Cancellations([each[3] for each in new if each[1:3] == (request.resource, request.effect)], now)
