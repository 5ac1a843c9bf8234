"""Operator requests: ``command.cancel``, ``retry``, ``redrive``, ``resolve``, ``discard`` and ``resource.claim``.

A request about a command becomes a log entry and is decided when that is applied. The reply reports the decision.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from ...api.commands import (
    CancelCommand,
    CommandRequest,
    Decision,
    DiscardCommand,
    RedriveCommand,
    ResolveCommand,
    RetryCommand,
)
from ...api.method import Reply, Token, serves
from ...api.resources import Claimed, ClaimResource
from ...core.entry import Entry, EntryKind
from ...core.errors import Busy, CommandInvalid, NotFound, NotLeader, OutcomeUnknown, WrongState
from ...core.token import FencingToken
from ...outbox.codec import PAYLOAD_BYTES_MAX, Cancel, Discard, OutboxEntry, Redrive, Resolve, Retry, check_note, encode
from ...outbox.machine import OutboxMachine
from ...outbox.operation import AT_REST, TERMINAL, Operation, OperationState
from ...outbox.revival import REVIVAL_LEVEL, why_final
from ...outbox.transitions import TRANSITIONS, Finding, Trigger
from ...outbox.uncertainty import is_uncertain_dead_letter
from ...ports import Answered, Found
from ...values import suggested
from ..loop import RaftLoop
from ..waiters.proposals import ProposalSink
from .calls import PendingCall, require_leader, unknown

_FINDINGS = {"done": Finding.DONE, "failed": Finding.NOT_DONE}


class Tenure(Protocol):
    """What these calls need of ``raft.effects.tenure.Tenure``."""

    @property
    def token(self) -> FencingToken: ...

    def check_may_end(self, operation: Operation) -> None: ...

    def hold(self, operation: Operation) -> None: ...

    def retry_now(self, operation: Operation) -> bool: ...

    def withdraw(self, operation: Operation, then: Callable[[], None]) -> None: ...

    def ask(self, operation: Operation, answered: Callable[[Answered | None], None]) -> None: ...

    def claim_again(self, name: str) -> None: ...

    def has(self, name: str) -> bool: ...

    def dedupes_by_place(self, name: str) -> bool: ...


@dataclass
class CommandCalls:
    """Answered by the leader only."""

    loop: RaftLoop
    machine: OutboxMachine
    acting: Callable[[], Tenure | None]
    """This node's tenure, once it has applied everything that earlier leaders committed."""
    leader_address: Callable[[str], str]
    require_level: Callable[[str, int], None]

    @serves(CancelCommand)
    def cancel(self, request: CancelCommand, reply: Reply[Decision]) -> None:
        tenure, operation, note = self._find(request)
        if operation.state is OperationState.CANCELLED:
            reply(_body(operation, "cancelled"), None)
            return
        if operation.state in AT_REST:
            raise _wrong(operation, "it can no longer be cancelled")
        call = self._call(request, reply, operation, "cancelled")
        # From now on none of its effects begins before its dispatch is committed, which is after this in the log.
        tenure.hold(operation)

        def answered(answer: Answered | None) -> None:
            absent = answer is not None and answer.found is Found.NOT_APPLIED
            if not call.ended:
                self._propose(call, operation, Cancel(operation.operation_id, tenure.token, absent, note), "cancelled")

        tenure.ask(operation, call.contained(answered))

    @serves(RetryCommand)
    def retry(self, request: RetryCommand, reply: Reply[Decision]) -> None:
        tenure, operation, note = self._find(request)
        self.require_level("retrying a command", 3)
        state = operation.state
        if state is OperationState.RETRY_WAIT and operation.next_try_ns > self.loop.cluster_time_ns():
            call = self._call(request, reply, operation, "retried")
            self._propose(call, operation, Retry(operation.operation_id, operation.attempt, note), "retried")
        elif state in (OperationState.COMMITTED, OperationState.RETRY_WAIT):
            reply(_body(operation, "retried" if tenure.retry_now(operation) else "unchanged"), None)
        elif state in (OperationState.DISPATCHED, OperationState.SUCCEEDED):
            # No error, because retrying the first of many commands can set all of them going.
            reply(_body(operation, "unchanged"), None)
        else:
            raise _wrong(operation, "it is not waiting for another attempt")

    @serves(RedriveCommand)
    def redrive(self, request: RedriveCommand, reply: Reply[Decision]) -> None:
        tenure, operation, note = self._find(request)
        failed = operation.state is OperationState.FAILED
        if failed and (why := why_final(operation)):
            raise _wrong(operation, why)
        if failed:
            self.require_level("redriving a failed command", REVIVAL_LEVEL)
        elif operation.state is not OperationState.DEAD:
            raise _wrong(operation, "only a dead letter or a failed command can be redriven")
        call = self._call(request, reply, operation, "redriven")
        entry = Redrive(operation.operation_id, note)
        doubtful = (operation.unsure or operation.lost) and tenure.dedupes_by_place(operation.resource)
        doubtful = doubtful or self._is_uncertain(tenure, operation)
        if failed and operation.token is not None and operation.token.incarnation < tenure.token.incarnation:
            doubtful = True  # It may have been redriven before a restore.
        if not doubtful or request.not_applied:
            self._propose(call, operation, entry, "redriven")
            return

        def answered(answer: Answered | None) -> None:
            found = Found.UNKNOWN if answer is None else answer.found
            # This leader's own attempt may still be in flight, and its fence would let it through.
            earlier = operation.token is None or operation.token < tenure.token
            if call.ended:
                return
            if operation.state in TRANSITIONS[Trigger.REDRIVE] and found is Found.NOT_APPLIED and earlier:
                self._propose(call, operation, entry, "redriven")
            elif operation.state is OperationState.DEAD and answer is not None and found is Found.APPLIED:
                fact = (operation.attempt, tenure.token, answer.result, "asked before it was redriven")
                self._propose(call, operation, Resolve(operation.operation_id, Finding.DONE, *fact), "resolved")
            else:
                call.fail(_redrive_unsafe(operation))

        tenure.ask(operation, call.contained(answered))

    @serves(DiscardCommand)
    def discard(self, request: DiscardCommand, reply: Reply[Decision]) -> None:
        _, operation, note = self._find(request)
        if operation.state is not OperationState.DEAD:
            raise _wrong(operation, "only a dead letter can be discarded")
        call = self._call(request, reply, operation, "discarded")
        self._propose(call, operation, Discard(operation.operation_id, note), "discarded")

    @serves(ResolveCommand)
    def resolve(self, request: ResolveCommand, reply: Reply[Decision]) -> None:
        tenure, operation, note = self._find(request)
        finding = _FINDINGS.get(request.finding)
        if finding is None:
            raise CommandInvalid("'as' must be done or failed")
        if not note:
            raise CommandInvalid("a resolution needs a note: who checked, and how", next_step="--note TEXT")
        result = request.result.encode() if isinstance(request.result, str) else request.result or b""
        if not isinstance(result, bytes):
            raise CommandInvalid("a result must be bytes or a string")
        if len(result) > PAYLOAD_BYTES_MAX or (result and finding is not Finding.DONE):
            raise CommandInvalid(f"a result needs --as done, and may have at most {PAYLOAD_BYTES_MAX} bytes")
        if operation.state is OperationState.DEAD and finding is not Finding.DONE:
            if self._is_uncertain(tenure, operation):
                discard = suggested("command discard", operation.operation_id)
                raise _wrong(operation, "a dead letter can only be resolved as done", f"to give it up:  {discard}")
            raise _wrong(operation, "it counts as not applied already")
        retried = operation.state not in AT_REST and operation.unsure and tenure.has(operation.resource)
        if not retried and operation.state not in (OperationState.IN_DOUBT, OperationState.DEAD):
            raise _wrong(operation, "only a command in doubt or a dead letter can be resolved")
        call = self._call(request, reply, operation, "resolved")
        entry = Resolve(operation.operation_id, finding, 0, None, result, note)
        if retried:
            tenure.withdraw(operation, lambda: self._propose(call, operation, entry, "resolved"))
        else:
            self._propose(call, operation, entry, "resolved")

    @serves(ClaimResource)
    def claim(self, request: ClaimResource, reply: Reply[Claimed]) -> None:
        tenure = self._leading()
        name = request.name
        if not tenure.has(name):
            raise NotFound(f"the leader has no resource {name!r}", next_step="fencepost resource list")
        tenure.claim_again(name)
        reply(Claimed(name, Token.of(tenure.token)), None)

    # -- helpers -----------------------------------------------------------------------------------

    def _leading(self) -> Tenure:
        tenure = self.acting()
        require_leader(self.loop, self.leader_address)
        if tenure is None:
            raise NotLeader("this leader is still catching up", next_step="retry")
        return tenure

    def _find(self, request: CommandRequest) -> tuple[Tenure, Operation, str]:
        tenure = self._leading()
        operation_id, note = request.id, request.note
        check_note(note)
        operation = self.machine.operations.get(operation_id)
        if operation is None and operation_id in self.machine.follow_ups:
            raise Busy(f"follow-up {operation_id!r} has no log index yet: nothing was done", next_step="retry")
        if operation is None:
            raise NotFound(f"no command {operation_id!r} is known", next_step="fencepost command list")
        tenure.check_may_end(operation)
        return tenure, operation, note

    def _is_uncertain(self, tenure: Tenure, operation: Operation) -> bool:
        return is_uncertain_dead_letter(self.machine, operation, *tenure.token, self.loop.cluster_time_ns())

    def _call(self, request: CommandRequest, reply: Reply[Any], operation: Operation, word: str) -> PendingCall:
        return PendingCall(self.loop, reply, request.limit_s, lambda: _unknown(operation, word))

    def _propose(self, call: PendingCall, operation: Operation, entry: OutboxEntry, word: str) -> None:
        sink = call.contained_sink(_RequestSink(call, operation, word))
        self.loop.propose_internal(EntryKind.OUTBOX, (encode(entry),), sink, (None,))


@dataclass
class _RequestSink(ProposalSink):
    """Replies to a call with the result of its entry."""

    _call: PendingCall
    _operation: Operation
    _word: str

    def refused(self, keys: Sequence[None], code: str, leader: str) -> None:
        self._call.fail(NotLeader("this node is no longer the leader: nothing was done", next_step="retry"))

    def applied(self, keys: Sequence[None], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        operation = results[0][0] if results[0] else self._operation  # That may be a copy from the archive.
        if self._word == "cancelled" and operation.state is not OperationState.CANCELLED:
            if operation.state in TERMINAL:
                self._call.fail(_wrong(operation, "it ended before it could be cancelled"))
            elif not operation.cancel_ns and operation.state is OperationState.IN_DOUBT:
                self._call.fail(_wrong(operation, "it went in doubt before it could be cancelled"))
            elif not operation.cancel_ns:
                # The entry carried the token of an earlier term, so it was a no-op.
                self._call.fail(NotLeader("leadership was lost meanwhile: nothing was done", next_step="retry"))
            else:
                self._call.answer(_body(operation, "requested"))
        elif self._word == "retried" and not results[0]:
            self._call.answer(_body(operation, "unchanged"))
        elif self._word != "cancelled" and not results[0]:
            self._call.fail(_wrong(operation, f"it was not {self._word}"))
        else:
            self._call.answer(_body(operation, self._word, entries[0].index))

    def lost(self, keys: Sequence[None]) -> None:
        self.refused(keys, "LEADERSHIP_LOST", "")

    def unknown(self, keys: Sequence[None]) -> None:
        self._call.fail(_unknown(self._operation, self._word))


def _unknown(operation: Operation, word: str) -> OutcomeUnknown:
    next_step = suggested("command show", operation.operation_id, "--history")
    return unknown(f"{operation.operation_id!r} is {word}", next_step)


def _body(operation: Operation, did: str, entry_index: int | None = None) -> Decision:
    state, attempt, error = operation.state, operation.attempt, operation.error or None
    return Decision(operation.operation_id, did, did != "requested", state, attempt, error, entry_index)


def _wrong(operation: Operation, why: str, next_step: str = "") -> WrongState:
    next_step = next_step or _suggestion(operation)
    return WrongState(f"command {operation.operation_id!r} is {operation.state.value}: {why}", next_step=next_step)


def _redrive_unsafe(operation: Operation) -> WrongState:
    redrive = suggested("command redrive", operation.operation_id, "--not-applied")
    resolve = suggested("command resolve", operation.operation_id, "--as done --note TEXT")
    if operation.state is OperationState.FAILED:
        why = "it may have been redriven and applied before the cluster was restored"
        return _wrong(operation, why, f"check the resource; if it was not applied:  {redrive}")
    return _wrong(
        operation,
        "an attempt may have been applied, and the resource may not recognise a repeat",
        f"check the resource; if it was not applied:  {redrive};  if it was:  {resolve}",
    )


def _suggestion(operation: Operation) -> str:
    if operation.state is OperationState.IN_DOUBT:
        return suggested("command resolve", operation.operation_id, "--as done|failed --note TEXT")
    if operation.state is OperationState.DEAD:
        return suggested("command redrive", operation.operation_id) + ", or discard"
    return suggested("command show", operation.operation_id, "--history")
