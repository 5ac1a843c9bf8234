"""Finishes the cancellations that ``command.begin_cancel`` has begun.

The client normally follows that request with ``command.cancel_many``. If the client stops making progress, the leader
cancels the remaining commands itself. Once none is left, the leader removes the selection from the state.
"""

from collections.abc import Callable
from itertools import islice

from ...base.errors import FencepostError
from ...base.replies import Reply
from ...outbox.dispatch.proposing import propose
from ...outbox.state.cancelling import is_selected
from ...outbox.state.codec import EndCancel
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.operator_requests import would_keep_cancel
from ...outbox.state.record import TERMINAL, CommandRecord
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..many import IDS_MAX, CancelMany, Decisions

PATIENCE_S = 1.0
"""If the client does not cancel a selection's first remaining command within this time, the leader takes over."""
VISITED_PER_STEP = 5000


class CancelFinisher(LoopObserver):
    """Runs on the leader. Taking over from a slow client does no harm, because a cancel can be repeated."""

    def __init__(
        self,
        loop: RaftLoop,
        machine: OutboxMachine,
        is_acting: Callable[[], bool],
        cancel: Callable[[CancelMany, Reply[Decisions]], None],
    ) -> None:
        self._loop = loop
        self._machine = machine
        self._is_acting = is_acting
        self._cancel = cancel
        self._watched: set[int] = set()
        """The selections for which a step is scheduled or a request is running, by the index of their entry."""
        self._last_pass: set[int] = set()
        """The selections in which only scheduled commands remain. These are cancelled last: a scheduled command that
        still waits proves that no earlier leader has executed the later commands of its lane."""

    def before_turn_ends(self, now: int) -> None:
        if self._machine.cancelling and self._is_acting():
            for begun_at in sorted(self._machine.cancelling.keys() - self._watched):
                self._watched.add(begun_at)
                self._last_pass.discard(begun_at)
                self._later(0, begun_at, self._machine.cancelling[begun_at].bounds[0] - 1, is_ours=False)

    def _later(self, seconds: float, begun_at: int, done: int, *, is_ours: bool, seen: int = 0) -> None:
        self._loop.event_loop.call_later(seconds, self._loop.guarded(self._step), begun_at, done, is_ours, seen)

    def _step(self, begun_at: int, done: int, is_ours: bool, seen: int) -> None:
        """Look for the selection's remaining commands after the index ``done``, and cancel them or wait for the client.

        ``is_ours`` is true once the leader has taken over. ``seen`` is the index of the first command that remained at
        the previous step.
        """
        selection = self._machine.cancelling.get(begun_at)
        if selection is None or not self._is_acting():
            self._watched.discard(begun_at)
            return
        visited = list(islice(self._machine.by_index.beyond(done, 1), VISITED_PER_STEP))
        selected = (each for each in visited if is_selected(each, begun_at, selection))
        if begun_at not in self._last_pass:
            selected = (each for each in selected if not each.not_before_ns)
        left = list(islice(filter(self._is_left, selected), IDS_MAX))
        if not left and visited and visited[-1].index < selection.bounds[-1]:
            self._later(0, begun_at, visited[-1].index, is_ours=is_ours)
        elif not left and begun_at not in self._last_pass:
            self._last_pass.add(begun_at)
            self._later(0, begun_at, selection.bounds[0] - 1, is_ours=is_ours)
        elif not left:
            self._last_pass.discard(begun_at)
            self._end(begun_at)
        elif (first := left[0].index) == seen and is_ours:  # The request has failed, so pause before it is repeated.
            self._later(PATIENCE_S, begun_at, first - 1, is_ours=True)
        elif first == seen or is_ours:
            self._send(CancelMany([each.operation_id for each in left], selection.note), begun_at, first)
        else:
            self._later(PATIENCE_S, begun_at, first - 1, is_ours=False, seen=first)

    def _is_left(self, command: CommandRecord) -> bool:
        return would_keep_cancel(self._machine, command) if command.state in TERMINAL else not command.cancel_ns

    def _send(self, request: CancelMany, begun_at: int, first: int) -> None:
        def ended(_: Decisions | None, error: BaseException | None) -> None:
            self._later(0, begun_at, first - 1, is_ours=True, seen=first)

        try:
            self._cancel(request, ended)
        except FencepostError as error:
            ended(None, error)

    def _end(self, begun_at: int) -> None:
        def forget() -> None:
            self._watched.discard(begun_at)

        propose(self._loop, EndCancel(begun_at), applied=forget, failed=forget)
