"""Operator requests about many commands, such as ``command.begin_cancel`` and ``command.cancel_many``."""

from collections.abc import Callable
from dataclasses import dataclass
from operator import lt
from typing import Any

from ...base.errors import Busy, CommandInvalid, TooLarge, WrongState
from ...base.replies import Reply
from ...outbox.dispatch.proposing import propose
from ...outbox.state.codec import BeginCancel, check_note, encode
from ...raft.node.calls import PendingCall, unknown
from ..many import (
    SELECTIONS_MAX,
    BeginCancelling,
    CancelMany,
    Decisions,
    DiscardMany,
    ManyRequest,
    RedriveMany,
    ResolveMany,
    RetryMany,
)
from ..method import Empty, serves
from .command_call import CommandCall
from .commands import CommandCalls
from .joint_call import JointCall

ACTIVATION_POLL_S = 0.02


@dataclass
class ManyCalls:
    """Only the leader answers these requests. Each command is passed to the matching method of ``single``."""

    single: CommandCalls

    @serves(CancelMany)
    def cancel(self, request: CancelMany, reply: Reply[Decisions]) -> None:
        self._run(request, reply, self.single.cancel, "cancelled")

    @serves(RetryMany)
    def retry(self, request: RetryMany, reply: Reply[Decisions]) -> None:
        self._run(request, reply, self.single.retry, "retried")

    @serves(RedriveMany)
    def redrive(self, request: RedriveMany, reply: Reply[Decisions]) -> None:
        self._run(request, reply, self.single.redrive, "redriven")

    @serves(DiscardMany)
    def discard(self, request: DiscardMany, reply: Reply[Decisions]) -> None:
        self._run(request, reply, self.single.discard, "discarded")

    @serves(ResolveMany)
    def resolve(self, request: ResolveMany, reply: Reply[Decisions]) -> None:
        self._run(request, reply, self.single.resolve, "resolved")

    def _run(
        self, request: ManyRequest, reply: Reply[Decisions], rule: Callable[[Any, CommandCall], None], word: str
    ) -> None:
        tenure = self.single.leading()
        check_note(request.note)
        # Wait for the resources to become active. Right after a failover they cannot be queried, so every command that
        # the previous leader may have started would go in doubt.
        JointCall(self.single.loop, request, reply, rule, word).begin(tenure.can_soon_ask, ACTIVATION_POLL_S)

    @serves(BeginCancelling)
    def begin_cancel(self, request: BeginCancelling, reply: Reply[Empty]) -> None:
        tenure, loop, machine, bounds = self.single.leading(), self.single.loop, self.single.machine, request.bounds
        check_note(request.note)
        if request.incarnation != tenure.token.incarnation:
            raise WrongState("the cluster was restored after the commands were listed", next_step="repeat the request")
        if len(bounds) % 2 or not all(map(lt, [0, *bounds], bounds)) or bounds[-1] > machine.last_applied + 1:
            raise CommandInvalid("'bounds' must be pairs of ascending log indexes that have been applied")
        if len(machine.cancelling) >= SELECTIONS_MAX:
            raise Busy(f"{SELECTIONS_MAX} selections are being cancelled already", next_step="retry")
        if len(entry := encode(BeginCancel(bounds, request.note))) > loop.raft.options.entry_bytes_max:
            raise TooLarge("the selection does not fit into a log entry", next_step="select fewer commands")
        open_question = unknown("the cancellation has begun", "repeat the request")
        call = PendingCall(loop, reply, request.limit_s, lambda: open_question)
        propose(loop, entry, applied=lambda: call.answer(Empty()), failed=lambda: call.fail(open_question))
