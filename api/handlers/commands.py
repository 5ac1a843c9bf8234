"""Operator requests: ``command.cancel``, ``retry``, ``redrive``, ``resolve``, ``discard`` and ``dismiss``.

``resource.claim`` is served here too. A request about a command becomes a log entry, and its result is decided when
the entry is applied. The reply reports that result.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from ...base.errors import Busy, CommandInvalid, NotFound, NotLeader, WrongState
from ...base.replies import Reply, Token
from ...base.token import FIRST_INCARNATION, FencingToken
from ...base.values import suggested
from ...outbox.dispatch.proposing import propose
from ...outbox.resource import ID_TAKEN, QueryResult, QueryStatus
from ...outbox.state.causes import Cause
from ...outbox.state.codec import (
    PAYLOAD_BYTES_MAX,
    Cancel,
    Discard,
    Dismiss,
    OutboxEntry,
    Outcome,
    OutcomeRow,
    Redrive,
    Resolve,
    Retry,
    check_note,
)
from ...outbox.state.command_state import CommandState
from ...outbox.state.confirmations import awaits_confirmation
from ...outbox.state.corrections import failing_follow_up
from ...outbox.state.follow_ups import overtaken_by
from ...outbox.state.loss_table import LossStatus, Lost
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.operator_requests import may_be_discarded, would_keep_cancel
from ...outbox.state.receipt import was_invalid
from ...outbox.state.record import AT_REST, TERMINAL, CommandRecord
from ...outbox.state.replacement import replacement_ids
from ...outbox.state.revival import may_be_revived, why_final
from ...outbox.state.transitions import TRANSITIONS, AttemptVerdict, Ruling, Trigger
from ...outbox.state.uncertainty import Doubt, IncarnationStart, incarnation_start, is_confirmed, may_have_been_applied
from ...raft.node.calls import PendingCall, contained, require_leader
from ...raft.node.loop import RaftLoop
from ..commands import (
    CancelCommand,
    CommandRequest,
    Decision,
    DiscardCommand,
    Dismissal,
    DismissContradiction,
    RedriveCommand,
    ResolveCommand,
    RetryCommand,
)
from ..method import serves
from ..resources import Claimed, ClaimResource
from ..sources import FindRows, WaitingRows
from .cancellations import RecentCancellations
from .command_call import CommandCall, SingleCall, no_such_command, unknown_whether

_FINDINGS = {"done": Ruling.DONE, "failed": Ruling.NOT_DONE}


class Tenure(Protocol):
    """The part of ``outbox.dispatch.tenure.Tenure``, the leader's executor of commands, that these calls use."""

    @property
    def token(self) -> FencingToken: ...

    def prepare_to_cancel(self, command: CommandRecord) -> None: ...

    def retry_now(self, command: CommandRecord) -> bool: ...

    def withdraw(self, command: CommandRecord, then: Callable[[], None]) -> None: ...

    def ask(self, command: CommandRecord, answered: Callable[[QueryResult | None], None]) -> None: ...

    def can_soon_ask(self) -> bool: ...

    def claim_again(self, name: str, *, anew: bool = False) -> None: ...

    def has(self, name: str) -> bool: ...

    def dedupes_by_position(self, name: str) -> bool: ...

    def keeps_its_place(self, command: CommandRecord) -> bool: ...


@dataclass
class CommandCalls:
    """Handles operators' requests about commands. Only the leader answers them."""

    loop: RaftLoop
    machine: OutboxMachine
    acting: Callable[[], Tenure | None]
    """Returns this leader's executor of commands, or None until it has applied all entries of earlier terms."""
    leader_address: Callable[[str], str]
    find_rows: Callable[[FindRows, Reply[WaitingRows]], None]
    cancel_rows: Callable[[CancelCommand, WaitingRows, Reply[None]], None]
    cancellations: RecentCancellations

    @serves(CancelCommand)
    def cancel_one(self, request: CancelCommand, reply: Reply[Decision]) -> None:
        """An unknown command may still be a row in a source. It is then taken into the log and cancelled there."""

        def searched(found: WaitingRows | None, error: BaseException | None) -> None:
            found = found or WaitingRows([], {"": str(error)})
            if found.rows:
                self.cancel_rows(request, found, contained(reply, partial(tried, found)))
            else:
                tried(found, None, None)

        def tried(found: WaitingRows, _: None, error: BaseException | None) -> None:
            if error:
                reply(None, error)
            # The row is in the log by now, unless it is invalid. It may also have got there during the search.
            elif request.id in self.machine.commands or not (found.rows or found.errors):
                self._alone(request, reply, self.cancel, "cancelled")
            else:
                raise _not_in_log(request.id, found)

        self.leading()
        check_note(request.note)
        self.cancellations.note([self.machine.by_id.get(request.id)], is_selected=False)
        if request.id in self.machine.commands or request.id in self.machine.index_queue:
            self._alone(request, reply, self.cancel, "cancelled")
            return
        try:
            self.find_rows(FindRows(request.id), contained(reply, searched))
        except CommandInvalid:  # No row can become a command with this id.
            self._alone(request, reply, self.cancel, "cancelled")
        except Busy as error:
            searched(None, error)

    @serves(RetryCommand)
    def retry_one(self, request: RetryCommand, reply: Reply[Decision]) -> None:
        self._alone(request, reply, self.retry, "retried")

    @serves(RedriveCommand)
    def redrive_one(self, request: RedriveCommand, reply: Reply[Decision]) -> None:
        self._alone(request, reply, self.redrive, "redriven")

    @serves(DiscardCommand)
    def discard_one(self, request: DiscardCommand, reply: Reply[Decision]) -> None:
        self._alone(request, reply, self.discard, "discarded")

    @serves(ResolveCommand)
    def resolve_one(self, request: ResolveCommand, reply: Reply[Decision]) -> None:
        self._alone(request, reply, self.resolve, "resolved")

    @serves(DismissContradiction)
    def dismiss(self, request: DismissContradiction, reply: Reply[Dismissal]) -> None:
        """Dismiss a contradiction. This also works after the cluster has forgotten the command itself."""
        self.leading()
        check_note(request.note)
        if request.id not in self.machine.contradictions:
            reply(Dismissal(request.id, False), None)
            return
        unknown = partial(unknown_whether, request.id, "dismissed")
        call, entry = PendingCall(self.loop, reply, request.limit_s, unknown), Dismiss(request.id, request.note)
        dismissed = partial(call.answer, Dismissal(request.id, True))
        propose(self.loop, entry, applied=dismissed, failed=lambda: call.fail(unknown()))

    def _alone[R: CommandRequest](
        self, request: R, reply: Reply[Decision], rule: Callable[[R, CommandCall], None], word: str
    ) -> None:
        call = SingleCall(self.loop, request, reply, word)
        call.contained(rule)(request, call)

    # -- the rules for one command, which the requests about many commands use too -------------------

    def cancel(self, request: CancelCommand, call: CommandCall) -> None:
        tenure, command, note = self._find(request)
        if command.state is CommandState.CANCELLED:
            call.answer(decision_of(command, "cancelled"))
            return
        if command.state is CommandState.IN_DOUBT and command.cancel_ns:
            call.answer(decision_of(command, "requested"))
            return
        if command.state in AT_REST and not would_keep_cancel(self.machine, command):
            raise _too_late(self.machine, command)
        # From now on, an attempt of this command starts only after its dispatch entry has committed. So an attempt
        # that is dispatched after the cancel entry cannot start before the cancel is decided.
        tenure.prepare_to_cancel(command)
        if command.state in AT_REST:
            self._amend(
                call,
                command,
                Cancel(command.operation_id, tenure.token, False, note),
                partial(_cancel_kept, self.machine),
            )
            return

        def answered(answer: QueryResult | None) -> None:
            found = QueryStatus.UNKNOWN if answer is None else answer.found
            entry: OutboxEntry = Cancel(command.operation_id, tenure.token, found is QueryStatus.NOT_APPLIED, note)
            if answer is not None and found is QueryStatus.APPLIED:
                row = OutcomeRow(command.index, max(command.attempt, 1), AttemptVerdict.SUCCEEDED, answer.result, "", 0)
                entry = Outcome(command.resource, tenure.token, [row])
            if not call.ended:
                self._propose(call, command, entry, "cancelled")

        if command.state is not CommandState.DISPATCHED and self._doubt_about(tenure, command):
            tenure.ask(command, call.contained(answered))
        else:
            answered(None)

    def retry(self, request: RetryCommand, call: CommandCall) -> None:
        tenure, command, note = self._find(request)
        state = command.state
        if state is CommandState.RETRY_WAIT and command.next_try_ns > self.loop.cluster_time_ns():
            self._propose(call, command, Retry(command.operation_id, command.attempt, note), "retried")
        elif state in (CommandState.COMMITTED, CommandState.RETRY_WAIT):
            call.answer(decision_of(command, "retried" if tenure.retry_now(command) else "unchanged"))
        elif state in (CommandState.DISPATCHED, CommandState.SUCCEEDED):
            # The command is already running or has succeeded. This is not an error: when an operator retries several
            # commands, retrying the first may already have unblocked the others.
            call.answer(decision_of(command, "unchanged"))
        else:
            is_barred = overtaken_by(self.machine, command) or was_invalid(command.receipt)
            revivable = may_be_revived(command, self.machine.level) and not is_barred
            redrive = suggested("command redrive", command.operation_id) if revivable else ""
            raise _wrong(command, "it is not waiting for another attempt", redrive)

    def redrive(self, request: RedriveCommand, call: CommandCall) -> None:
        tenure, command, note = self._find(request)
        failed = command.state is CommandState.FAILED
        if failed and (why := why_final(command, self.machine.level)):
            raise _wrong(command, why)
        if not failed and command.state is not CommandState.DEAD:
            raise _wrong(command, "only a dead letter or a failed command can be redriven")
        if command.operation_id in self.machine.contradictions:
            raise _wrong(command, "an attempt has succeeded after all", "fencepost check health --strict")
        if was_invalid(command.receipt):
            raise _wrong(command, "it was invalid when the state machine enqueued it")
        if request.unless_cancelled and command.cancel_ns:
            raise _wrong(command, "its cancellation was requested")
        if newer := overtaken_by(self.machine, command):
            why = f"it would reach its target after {newer!r}, which reports a newer ending"
            raise _wrong(command, why, "" if failed else suggested("command discard", command.operation_id))
        entry = Redrive(command.operation_id, note, request.unless_cancelled, tenure.keeps_its_place(command))
        # A redrive clears the command's doubt and may change its lane position. That is harmless if the resource still
        # recognises the operation id, which is not known after a restore.
        doubt = self._doubt_about(tenure, command)
        is_own = doubt not in (Doubt.NONE, Doubt.LOST_ID)
        doubtful = doubt is Doubt.RESTORE or (is_own and tenure.dedupes_by_position(command.resource))
        if not doubtful or request.not_applied:
            self._propose(call, command, entry, "redriven")
            return

        def answered(answer: QueryResult | None) -> None:
            found = QueryStatus.UNKNOWN if answer is None else answer.found
            if call.ended:
                return
            if command.state in TRANSITIONS[Trigger.REDRIVE] and found is QueryStatus.NOT_APPLIED:
                ids = replacement_ids(command.operation_id) if doubt is Doubt.RESTORE else []
                _rule_out(tenure, call, command, ids, partial(self._propose, call, command, entry, "redriven"))
            elif command.state is CommandState.DEAD and answer is not None and found is QueryStatus.APPLIED:
                fact = (command.attempt, tenure.token, answer.result, "asked before it was redriven")
                self._propose(call, command, Resolve(command.operation_id, Ruling.DONE, *fact), "resolved")
            else:
                call.fail(_redrive_unsafe(command))

        tenure.ask(command, call.contained(answered))

    def discard(self, request: DiscardCommand, call: CommandCall) -> None:
        _, command, note = self._find(request)
        if not may_be_discarded(self.machine, command):
            raise _wrong(command, "only a dead letter can be discarded, or a failed command that health reports")
        entry = Discard(command.operation_id, note)
        if command.state is CommandState.DEAD:
            self._propose(call, command, entry, "discarded")
        else:
            self._amend(call, command, entry, _dismissed)

    def resolve(self, request: ResolveCommand, call: CommandCall) -> None:
        tenure, command, note = self._find(request)
        finding = _FINDINGS.get(request.finding)
        if finding is None:
            raise CommandInvalid("'as' must be done or failed")
        if not note:
            raise CommandInvalid("a resolution needs a note: who checked, and how", next_step="--note TEXT")
        result = request.result.encode() if isinstance(request.result, str) else request.result or b""
        if not isinstance(result, bytes):
            raise CommandInvalid("a result must be bytes or a string")
        if len(result) > PAYLOAD_BYTES_MAX or (result and finding is not Ruling.DONE):
            raise CommandInvalid(f"a result needs --as done, and may have at most {PAYLOAD_BYTES_MAX} bytes")
        if command.state in TERMINAL and command.state is not CommandState.SUCCEEDED and finding is not Ruling.DONE:
            self._confirm(tenure, command, note, call)
            return
        entry = Resolve(command.operation_id, finding, 0, None, result, note)
        if result not in (b"", command.result) and (follow_up := failing_follow_up(self.machine, command)):
            # An attempt that is not in the log yet must not start with the old result.
            tenure.prepare_to_cancel(follow_up)
            self._amend(call, command, entry, partial(_corrected, result, follow_up.operation_id))
            return
        retried = command.state not in AT_REST and self._doubt_about(tenure, command) not in (Doubt.NONE, Doubt.OPEN)
        if not retried and command.state not in (CommandState.IN_DOUBT, CommandState.DEAD):
            raise _wrong(command, "only a command in doubt or a dead letter can be resolved")
        if retried:
            tenure.withdraw(command, lambda: self._propose(call, command, entry, "resolved"))
        else:
            self._propose(call, command, entry, "resolved")

    def _confirm(self, tenure: Tenure, command: CommandRecord, note: str, call: CommandCall) -> None:
        """Record that an ended command took no effect in the time that a restore has lost."""

        def decide(current: CommandRecord) -> Decision:
            if not is_confirmed(self.machine, current, self._start(tenure)):
                raise _wrong(current, "it was not resolved")
            return decision_of(current, "resolved")

        if awaits_confirmation(self.machine, command, self._start(tenure)):
            entry = Resolve(command.operation_id, Ruling.CONFIRMED, 0, tenure.token, b"", note)
            self._amend(call, command, entry, decide)
        elif self._doubt_about(tenure, command):
            raise _wrong(command, "it has ended, and one of its own attempts may have been applied")
        elif tenure.token.incarnation == FIRST_INCARNATION:
            raise _wrong(command, "it counts as not applied already")
        else:
            call.answer(decision_of(command, "unchanged"))  # A selection cannot tell such commands from the others.

    @serves(ClaimResource)
    def claim(self, request: ClaimResource, reply: Reply[Claimed]) -> None:
        tenure = self.leading()
        name = request.name
        if not tenure.has(name):
            raise NotFound(f"the leader has no resource {name!r}", next_step="fencepost resource list")
        tenure.claim_again(name, anew=request.new)
        reply(Claimed(name, Token.of(tenure.token)), None)

    # -- helpers -----------------------------------------------------------------------------------

    def leading(self) -> Tenure:
        tenure = self.acting()
        require_leader(self.loop, self.leader_address)
        if tenure is None:
            raise NotLeader("this leader is still catching up", next_step="retry")
        return tenure

    def _find(self, request: CommandRequest) -> tuple[Tenure, CommandRecord, str]:
        tenure = self.leading()
        operation_id, note = request.id, request.note
        check_note(note)
        command = self.machine.commands.get(operation_id)
        if command is None and operation_id in self.machine.index_queue:
            raise Busy(f"command {operation_id!r} has no log index yet: nothing was done", next_step="retry")
        if command is None:
            raise no_such_command(self.machine, operation_id)
        return tenure, command, note

    def _doubt_about(self, tenure: Tenure, command: CommandRecord) -> Doubt:
        return may_have_been_applied(self.machine, command, tenure.token.term, self._start(tenure))

    def _start(self, tenure: Tenure) -> IncarnationStart:
        return incarnation_start(self.machine, *tenure.token, self.loop.cluster_time_ns())

    def _propose(self, call: CommandCall, command: CommandRecord, entry: OutboxEntry, word: str) -> None:
        call.propose(command, entry, partial(_decided, command, word))

    def _amend(
        self, call: CommandCall, command: CommandRecord, entry: OutboxEntry, decide: Callable[[CommandRecord], Decision]
    ) -> None:
        """Propose an entry that changes no command's state. ``decide`` makes the reply from the record afterwards."""
        call.propose(command, entry, lambda *_: decide(self.machine.commands.get(command.operation_id) or command))


def _decided(before: CommandRecord, word: str, changed: CommandRecord | None, entry_index: int) -> Decision:
    # Prefer the record in the entry's result, because ``before`` may be an outdated copy from the archive.
    command = changed or before
    if word == "cancelled" and command.state is not CommandState.CANCELLED:
        if command.state in TERMINAL:
            raise _wrong(command, "it ended before it could be cancelled")
        if not command.cancel_ns and command.state is CommandState.IN_DOUBT:
            raise _wrong(command, "it went in doubt before it could be cancelled")
        if not command.cancel_ns:
            # The entry carried the token of an earlier term, so it was a no-op.
            raise NotLeader("leadership was lost meanwhile: nothing was done", next_step="retry")
        return decision_of(command, "requested")
    if word == "retried" and not changed:
        return decision_of(command, "unchanged")
    if word != "cancelled" and not changed:
        raise _wrong(command, f"it was not {word}")
    return decision_of(command, word, entry_index)


def decision_of(command: CommandRecord, did: str, entry_index: int | None = None) -> Decision:
    state, attempt, error = command.state, command.attempt, command.error or None
    return Decision(command.operation_id, did, did != "requested", state, attempt, error, entry_index)


def _cancel_kept(machine: OutboxMachine, command: CommandRecord) -> Decision:
    if command.state is CommandState.CANCELLED:  # It was redriven or settled just before the request was applied.
        return decision_of(command, "cancelled")
    if command.state not in AT_REST and command.cancel_ns:
        return decision_of(command, "requested")
    raise _too_late(machine, command)


def _dismissed(command: CommandRecord) -> Decision:
    if Cause.DISMISSED not in command.causes:
        raise _wrong(command, "it was not discarded")
    return decision_of(command, "discarded")


def _too_late(machine: OutboxMachine, command: CommandRecord) -> WrongState:
    if command.cancel_ns and machine.losses.status(Lost.EFFECT, command.operation_id) is LossStatus.OPEN:
        return _wrong(command, "its effect is lost; the request is kept, so it is redone only by its id")
    kept = command.cancel_ns and command.state is not CommandState.SUCCEEDED
    remark = "; the request is kept, so it runs again only if it is redriven by its id" if kept else ""
    return _wrong(command, f"it can no longer be cancelled{remark}")


def _corrected(result: bytes, follow_up_id: str, command: CommandRecord) -> Decision:
    if command.result != result:
        step = suggested("command resolve", follow_up_id, "--as failed --note TEXT")
        why = "its result was not corrected, because its follow-up is running or may have been applied"
        raise _wrong(command, why, f"repeat the request; if the follow-up's outcome stays unknown, first run:  {step}")
    return decision_of(command, "resolved")


def _not_in_log(operation_id: str, found: WaitingRows) -> NotFound:
    for row in found.rows:
        return NotFound(
            f"{operation_id!r} was not cancelled, because it is not in the log yet; "
            f"it is row {row.id} of source {row.source!r}: {row.explanation}",
            next_step=f"DELETE FROM fencepost_outbox WHERE id = {row.id}, then cancel again in case it was relayed",
        )
    why = "; ".join(found.errors.values())
    return NotFound(
        f"no command {operation_id!r} is known, but it may be a row in a source that could not be searched: {why}",
        next_step="repeat the request",
    )


def _wrong(command: CommandRecord, why: str, next_step: str = "") -> WrongState:
    next_step = next_step or _suggestion(command)
    return WrongState(f"command {command.operation_id!r} is {command.state.value}: {why}", next_step=next_step)


def _rule_out(
    tenure: Tenure, call: CommandCall, command: CommandRecord, ids: list[str], then: Callable[[], None]
) -> None:
    """Ask the resource about each replacement id in ``ids``, and call ``then`` if it has executed none of them.

    After a restore, the log may not know of a replacement that has already run.
    """

    def answered(answer: QueryResult | None) -> None:
        if call.ended:
            return
        if answer is None:
            call.fail(_redrive_unsafe(command))
        elif answer is ID_TAKEN or answer.found is QueryStatus.APPLIED:
            show = suggested("command show", command.operation_id)
            call.fail(_wrong(command, f"the resource has executed its replacement {ids[0]!r}", show))
        else:
            _rule_out(tenure, call, command, ids[1:], then)

    if ids:
        tenure.ask(replace(command, operation_id=ids[0]), call.contained(answered))
    else:
        then()


def _redrive_unsafe(command: CommandRecord) -> WrongState:
    redrive = suggested("command redrive", command.operation_id, "--not-applied")
    resolve = suggested("command resolve", command.operation_id, "--as done --note TEXT")
    why = "an attempt may have been applied, and the resource may not recognise a repeat"
    check = f"check the resource; if it was not applied:  {redrive}"
    if command.state is CommandState.FAILED:
        return _wrong(command, why, check)
    return _wrong(command, why, f"{check};  if it was:  {resolve}")


def _suggestion(command: CommandRecord) -> str:
    if command.state is CommandState.IN_DOUBT:
        return suggested("command resolve", command.operation_id, "--as done|failed --note TEXT")
    if command.state is CommandState.DEAD and (command.cancel_ns or was_invalid(command.receipt)):
        return suggested("command discard", command.operation_id)
    if command.state is CommandState.DEAD:
        return suggested("command redrive", command.operation_id) + ", or discard"
    return suggested("command show", command.operation_id, "--history")
