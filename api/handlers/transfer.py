"""``cluster.transfer_leader`` and ``cluster.step_down``.

A transfer first drains running effects, for a bounded time. If the target does not take over, this leader resumes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from ...base.errors import FencepostError, TransferRefused
from ...base.logs import get_logger
from ...base.replies import Reply
from ...raft.core.events import Refused
from ...raft.node.calls import PendingCall, refused_as, require_leader, unknown
from ...raft.node.loop import RaftLoop
from ..cluster import Leader, StepDown, TransferLeader
from ..method import serves

_LOG = get_logger("fencepost.node")

DRAIN_S = 3.0
"""The longest wait for running effects, or half the call's timeout if that is shorter."""


class Draining(Protocol):
    """Implemented by ``outbox.dispatch.coordinator``."""

    def begin_drain(self, when_idle: Callable[[], None]) -> None: ...

    def end_drain(self) -> None: ...


@dataclass
class TransferCalls:
    """Transfers leadership when an operator requests it, and before a planned stop."""

    loop: RaftLoop
    effects: Draining
    leader_address: Callable[[str], str]

    @serves(TransferLeader)
    def transfer_leader(self, request: TransferLeader, reply: Reply[Leader]) -> None:
        require_leader(self.loop, self.leader_address)
        timeout_s, target = request.limit_s, request.target
        extra: dict[str, bool] = {}

        def finish(body: Any, error: BaseException | None) -> None:
            self.effects.end_drain()
            reply(body and Leader(body.leader, body.term, **extra), error)

        def transfer(drained: bool) -> None:
            # Start the transfer only once: when the drain ends or times out, whichever happens first.
            if not extra and not call.ended:
                extra["drained"] = drained
                self.loop.transfer_leadership(target, call.contained_sink(_TransferSink(self, call)))

        call = PendingCall(self.loop, finish, timeout_s, _no_leader_seen)
        call.later(min(timeout_s / 2, DRAIN_S), lambda: transfer(False))
        self.effects.begin_drain(lambda: transfer(True))

    @serves(StepDown)
    def step_down(self, request: StepDown, reply: Reply[Leader]) -> None:
        require_leader(self.loop, self.leader_address)
        timeout_s = request.limit_s
        call = PendingCall(self.loop, reply, timeout_s, _no_leader_seen)
        sink = call.contained_sink(_TransferSink(self, call, may_be_reelected=True))
        self.loop.transfers.begun(sink, self.loop.now() + int(timeout_s * 1e9))
        self.loop.step_down("an operator asked for it")

    async def hand_over(self, timeout_s: float) -> str:
        """Transfer leadership before a planned stop. Returns the new leader, or "".

        Running effects must already have been drained. A failed transfer is only logged, because the node stops either
        way.
        """
        if self.loop.raft.leader != self.loop.raft.node_id:
            return self.loop.raft.leader
        leader: asyncio.Future[str] = self.loop.event_loop.create_future()
        timed_out = _no_leader_seen()

        def finish(body: Any, error: BaseException | None) -> None:
            if error is timed_out:
                _LOG.warning("transfer_timed_out", seconds=timeout_s)
            elif error is not None:
                _LOG.warning("transfer_failed", reason=str(error))
            if not leader.done():
                leader.set_result(body.leader if body else "")

        call = PendingCall(self.loop, finish, timeout_s, lambda: timed_out)
        self.loop.transfer_leadership("", _TransferSink(self, call))
        return await leader


@dataclass
class _TransferSink:
    """Replies to a transfer call with the identity of the next leader."""

    calls: TransferCalls
    call: PendingCall
    may_be_reelected: bool = False

    def done(self, leader: str, term: int) -> None:
        self.call.answer(Leader(leader, term))

    def refused(self, refusal: Refused) -> None:
        self.call.fail(refused_as(refusal, self.calls.leader_address, "fencepost status"))

    def ended(self, reason: str) -> None:
        if self.may_be_reelected:
            self.done(self.calls.loop.raft.leader, self.calls.loop.raft.current_term)
        else:
            self.call.fail(TransferRefused(f"{reason}; this node is still the leader", next_step="fencepost status"))

    def unknown(self) -> None:
        self.call.fail(_no_leader_seen())


def _no_leader_seen() -> FencepostError:
    return unknown("a new leader was elected", "fencepost status")
