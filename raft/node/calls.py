"""Helpers shared by admin calls: replying, deadlines, catching exceptions, and common errors."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from ...base.errors import FencepostError, NotLeader, OutcomeUnknown, all_errors
from ...base.logs import get_logger
from ...base.replies import Reply
from ..core.events import Refused
from .loop import RaftLoop

_LOG = get_logger("fencepost.node")


def request_failure(what: str, error: BaseException, event: str = "query_raised") -> FencepostError:
    """The error to send for a request whose handler raised. An unexpected exception makes the outcome unknown."""
    if isinstance(error, FencepostError):
        return error
    _LOG.error(event, method=what, exc_info=error)
    return FencepostError(f"{what} raised {type(error).__name__}: {error}")


def contained[**P](reply: Reply[Any], step: Callable[P, None]) -> Callable[P, None]:
    """Wrap a later step of a call, so that an exception fails the call instead of ending the node.

    Calls only read state and queue events for the core, so a step that stops halfway breaks no invariant.
    """

    def run(*arguments: P.args, **named: P.kwargs) -> None:
        try:
            step(*arguments, **named)
        except Exception as error:
            reply(None, request_failure("the call", error))

    return run


class _ContainedSink:
    def __init__(self, reply: Reply[Any], sink: object) -> None:
        self._reply = reply
        self._sink = sink

    def __getattr__(self, name: str) -> Callable[..., None]:
        return contained(self._reply, getattr(self._sink, name))


class PendingCall:
    """An admin call that waits for the cluster. It replies exactly once, by its deadline at the latest."""

    def __init__(
        self, loop: RaftLoop, reply: Reply[Any], timeout_s: float, overdue: Callable[[], FencepostError]
    ) -> None:
        """``overdue()`` makes the error for a call that times out."""
        self.ended = False
        self._timers = loop.event_loop
        self._reply, self._overdue = reply, overdue
        self._deadline = self._timers.call_later(timeout_s, self.contained(self.give_up))
        self._pause: asyncio.TimerHandle | None = None

    def answer(self, body: Any) -> None:
        self._end(body, None)

    def fail(self, error: FencepostError) -> None:
        self._end(None, error)

    def give_up(self) -> None:
        """End the call as its deadline would."""
        self.fail(self._overdue())

    def contained[**P](self, step: Callable[P, None]) -> Callable[P, None]:
        return contained(self._end, step)

    def contained_sink[T](self, sink: T) -> T:
        """Wrap ``sink`` so that an exception in any of its methods fails this call instead of ending the node."""
        return cast(T, _ContainedSink(self._end, sink))

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run ``callback`` after a delay, unless the call has ended by then. Only one delay may be pending."""
        if not self.ended:
            self._pause = self._timers.call_later(seconds, self.contained(callback))

    def _end(self, body: Any, error: BaseException | None) -> None:
        if self.ended:
            return
        self.ended = True
        self._deadline.cancel()
        if self._pause is not None:
            self._pause.cancel()
        self._reply(body, error)


def not_leader(leader: str, leader_address: Callable[[str], str]) -> NotLeader:
    if not leader:
        return NotLeader("this node is not the leader, and knows of no leader", next_step="fencepost status")
    return NotLeader(f"{leader} leads, at {leader_address(leader) or 'an address that is not known yet'}")


def require_leader(loop: RaftLoop, leader_address: Callable[[str], str]) -> None:
    if loop.raft.leader != loop.raft.node_id:
        raise not_leader(loop.raft.leader, leader_address)


def refused_as(refused: Refused, leader_address: Callable[[str], str], next_step: str) -> FencepostError:
    """Convert the core's refusal to a client error."""
    if refused.code == NotLeader.code:
        return not_leader(refused.leader, leader_address)
    return all_errors()[refused.code](refused.detail or refused.code, next_step=next_step)


def unknown(what: str, next_step: str) -> OutcomeUnknown:
    return OutcomeUnknown(f"it is not known whether {what}", next_step=next_step)
