"""Reads of this node's state machines (Raft thesis §6.4).

A linearizable read, on any node, sees everything committed before it began, or fails by a deadline. A stale read is
answered at once and labelled with its age.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ...base.errors import NotLeader
from ..reports import Consistency, Read
from .calls import not_leader
from .loop import RaftLoop
from .runner import Completion
from .waiters.reads import ReadSink

_STALE, _LEASE = Consistency.STALE, Consistency.LEASE


class LocalReads:
    """Runs queries at a chosen consistency."""

    def __init__(self, loop: RaftLoop, leader_address: Callable[[str], str]) -> None:
        self._loop = loop
        self._leader_address = leader_address

    def read[T](
        self,
        query: Callable[[], T],
        done: Callable[[T | None, BaseException | None], None],
        consistency: Consistency = Consistency.LINEARIZABLE,
    ) -> None:
        """Call ``query()`` on the node's loop once the state is recent enough, then ``done(result, error)``.

        The error is the query's own, or :class:`NotLeader` if the read was not confirmed in time. Retrying is safe.
        """
        self.confirm(_PendingRead(query, done, self._leader_address), consistency)

    def confirm(self, sink: ReadSink, consistency: Consistency) -> None:
        if consistency is _STALE:
            self._loop.apply_promptly()
            sink.ready()
        else:
            self._loop.read(sink, lease=consistency is _LEASE)

    async def ask[T](self, query: Callable[[], T], consistency: Consistency = Consistency.LINEARIZABLE) -> T:
        """The awaitable form of :meth:`read`."""
        # The error is part of the result, because a future cannot fail with StopIteration.
        answer: asyncio.Future[tuple[T, BaseException | None]] = asyncio.get_running_loop().create_future()

        def done(result: Any, error: BaseException | None) -> None:
            if not answer.done():  # Otherwise the caller was cancelled.
                answer.set_result((result, error))

        self.read(query, done, consistency)
        result, error = await answer
        if error is not None:
            raise error
        return result

    def label(self, consistency: Consistency) -> Read:
        """The ``read`` field of a reply."""
        age_ns = 0 if consistency is not Consistency.STALE else self._loop.stale_read_age_ns()
        return Read(consistency, self._loop.applier.last_applied, None if age_ns is None else age_ns / 1e9)


@dataclass(slots=True)
class _PendingRead:
    """A ``ReadSink`` that runs the query once the read is confirmed."""

    _query: Callable[[], Any]
    _done: Completion
    _leader_address: Callable[[str], str]

    def ready(self) -> None:
        result: Any = None
        raised: BaseException | None = None
        try:
            result = self._query()
        except KeyboardInterrupt, SystemExit:
            raise
        except BaseException as error:  # This fails only the read, and does not stop the node.
            raised = error
        self._done(result, raised)

    def refused(self, leader: str) -> None:
        self._done(None, not_leader(leader, self._leader_address))

    def expired(self) -> None:
        self._done(None, unconfirmed())


def unconfirmed() -> NotLeader:
    return NotLeader(
        "no quorum confirmed the read in time",
        next_step="retry, try another node, or accept possibly outdated data with consistency=stale",
    )
