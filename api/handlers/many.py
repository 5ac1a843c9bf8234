"""Operator requests about many commands, such as ``command.begin_cancel`` and ``command.cancel_many``."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import batched, chain, islice
from operator import lt
from typing import Any

from ...base.errors import Busy, CommandInvalid, OutcomeUnknown, TooLarge, WrongState
from ...base.replies import Reply
from ...outbox.dispatch.proposing import propose
from ...outbox.state.codec import BeginCancel, Cancel, Many, check_note, encode
from ...outbox.state.command_state import CommandState
from ...outbox.state.untouched import untouched
from ...raft.node.calls import PendingCall, contained, unknown
from ..commands import CancelCommand, Decision
from ..many import (
    IDS_MAX,
    SELECTIONS_MAX,
    BeginCancelling,
    CancelMany,
    Decisions,
    DiscardMany,
    ManyRequest,
    RedriveMany,
    ResolveMany,
    RetryMany,
    Undecided,
)
from ..method import Empty, serves
from .command_call import CommandCall, SingleCall, unknown_whether
from .commands import CommandCalls, decision_of
from .joint_call import BYTES_PER_ENTRY, JointCall

ACTIVATION_POLL_S = 0.02


@dataclass
class ManyCalls:
    """Only the leader answers these requests. Each command is passed to the matching method of ``single``."""

    single: CommandCalls

    @serves(CancelMany)
    def cancel(self, request: CancelMany, reply: Reply[Decisions]) -> None:
        """Commands that nothing has touched since their submission need no checks, and all fit into one entry."""
        tenure, loop = self.single.leading(), self.single.loop
        check_note(request.note)
        self.single.cancellations.note(self.single.machine.by_id.get_all(request.ids), is_selected=True)
        check_each = partial(self._run, request, reply, self.single.cancel, "cancelled")
        commands = untouched(self.single.machine, request.ids, tenure.token.term)
        entry = Many.of(Cancel("", tenure.token, False, request.note), request.ids, loop.feature_level())
        size = len(encode(entry)) + sum([len(each.payload) for each in commands])
        if len(commands) < 2 or size > min(BYTES_PER_ENTRY, loop.raft.options.entry_bytes_max):
            check_each()
            return

        def applied(decided: Decision | None, error: BaseException | None) -> None:
            if isinstance(error, OutcomeUnknown):
                errors = [Undecided.of(each, unknown_whether(each, "cancelled")) for each in request.ids]
                reply(Decisions([], errors), None)
            elif decided is None:
                reply(None, error)
            elif all(each.state is CommandState.CANCELLED for each in commands):
                reply(Decisions([decision_of(each, "cancelled", decided.entry_index) for each in commands], []), None)
            else:  # An earlier entry has started one of them. Cancelling again changes nothing, and gives the answers.
                check_each()

        for command in commands:
            tenure.prepare_to_cancel(command)
        first = CancelCommand(request.ids[0], timeout_s=request.timeout_s)
        call = SingleCall(loop, first, contained(reply, applied), "cancelled")
        call.propose(commands[0], entry, lambda _, index: decision_of(commands[0], "cancelled", index))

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
        # A run that is still submitting has the newest commands, and must not wait for ``command.cancel_many``.
        newest = chain.from_iterable(
            range(end - 1, start - 1, -1) for end, start in batched(bounds[::-1], 2, strict=True)
        )
        self.single.cancellations.note(map(machine.by_index.get, islice(newest, IDS_MAX)), is_selected=True)
        open_question = unknown("the cancellation has begun", "repeat the request")
        call = PendingCall(loop, reply, request.limit_s, lambda: open_question)
        propose(loop, entry, applied=lambda: call.answer(Empty()), failed=lambda: call.fail(open_question))
