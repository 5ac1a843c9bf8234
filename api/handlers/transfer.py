"""``cluster.transfer_leader`` and ``cluster.step_down``.

Both first drain running effects, for a bounded time. If a transfer fails, this leader resumes.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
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
class Drain:
    """Lets the running effects finish before an operator's call ends this node's leadership."""

    effects: Draining
    longest_s: float = DRAIN_S
    completed: bool | None = None
    """Whether they finished in time; None while they are awaited."""
    _begun: bool = False

    def begin(self, call: PendingCall, timeout_s: float, then: Callable[[], None]) -> None:
        """Stop dispatching until :meth:`end`. Calls ``then`` once, when no effect runs or the wait is over."""

        def go_on(completed: bool) -> None:
            if self.completed is None and not call.ended:
                self.completed = completed
                then()

        self._begun = True
        call.later(min(timeout_s / 2, self.longest_s), lambda: go_on(False))
        self.effects.begin_drain(lambda: go_on(True))

    def end(self) -> None:
        if self._begun:
            self.effects.end_drain()


@dataclass
class TransferCalls:
    """Transfers leadership when an operator requests it, when the node has a reason to, and before a planned stop."""

    loop: RaftLoop
    effects: Draining
    leader_address: Callable[[str], str]
    successor: Callable[[], str]
    """The voter to try first for a transfer without a target; empty to leave the choice to the core."""
    requested_term: int = 0
    """The term that resulted from the last transfer or step-down that an operator requested from this node."""

    @serves(TransferLeader)
    def serve_transfer(self, request: TransferLeader, reply: Reply[Leader]) -> None:
        self.transfer_leader(request, self._noting_term(reply))

    def transfer_leader(self, request: TransferLeader, reply: Reply[Leader]) -> None:
        self._after_drain(Drain(self.effects), request.limit_s, reply, partial(self._transfer, request.target))

    def offer(self, target: str, drain_s: float, is_wanted: Callable[[], bool], reply: Reply[Leader]) -> None:
        """Transfer leadership to ``target`` if that interrupts no effect.

        The transfer is given up if effects still run after ``drain_s``, or if ``is_wanted`` then returns False.
        """
        drain = Drain(self.effects, drain_s)

        def transfer(call: PendingCall) -> None:
            if not drain.completed:
                call.fail(TransferRefused(f"effects were still running after {drain_s:g} s"))
            elif not is_wanted():
                call.fail(TransferRefused(f"{target} was no longer the best choice once the effects had finished"))
            else:
                self._transfer(target, call)

        # This timeout is only an upper bound. The drain and the transfer have shorter deadlines of their own.
        self._after_drain(drain, 2 * drain_s + 4 * self.loop.raft.options.election_timeout / 1e9, reply, transfer)

    def _transfer(self, target: str, call: PendingCall) -> None:
        preferred = "" if target else self.successor()
        sink = _TransferSink(self, call, has_alternative=bool(preferred))
        self.loop.transfer_leadership(target or preferred, call.contained_sink(sink))

    def _noting_term(self, reply: Reply[Leader]) -> Reply[Leader]:
        def note(body: Any, error: BaseException | None) -> None:
            if body:
                self.requested_term = body.term
            reply(body, error)

        return note

    @serves(StepDown)
    def step_down(self, request: StepDown, reply: Reply[Leader]) -> None:
        deadline_ns = self.loop.now() + int(request.limit_s * 1e9)

        def step_down(call: PendingCall) -> None:
            raft = self.loop.raft
            if raft.leader not in ("", raft.node_id):  # Another node has taken over during the drain.
                call.answer(Leader(raft.leader, raft.current_term))
                return
            sink = call.contained_sink(_TransferSink(self, call, may_be_reelected=True))
            self.loop.transfers.begun(sink, deadline_ns)
            self.loop.step_down("an operator asked for it")

        self._after_drain(Drain(self.effects), request.limit_s, self._noting_term(reply), step_down)

    def _after_drain(
        self, drain: Drain, timeout_s: float, reply: Reply[Leader], act: Callable[[PendingCall], None]
    ) -> None:
        require_leader(self.loop, self.leader_address)

        def finish(body: Any, error: BaseException | None) -> None:
            drain.end()
            reply(body and Leader(body.leader, body.term, drain.completed), error)

        call = PendingCall(self.loop, finish, timeout_s, _no_leader_seen)
        drain.begin(call, timeout_s, lambda: act(call))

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
        self._transfer("", call)
        return await leader


@dataclass
class _TransferSink:
    """Replies to a transfer call with the identity of the next leader."""

    calls: TransferCalls
    call: PendingCall
    may_be_reelected: bool = False
    has_alternative: bool = False
    """Whether the core may choose another voter if it refuses the target."""

    def done(self, leader: str, term: int) -> None:
        self.call.answer(Leader(leader, term))

    def refused(self, refusal: Refused) -> None:
        if self.has_alternative:
            self.has_alternative = False
            self.calls.loop.transfer_leadership("", self.call.contained_sink(self))
        else:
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
