"""Every answer to a client or operator agrees with what the resource holds, also after a restore."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from ....outbox.requests import Answer, AnswerStatus
from ....outbox.state.command_state import CommandState
from ...sim.enqueuing import endings_in
from ...sim.resource import OutsideResource, ResourceCall
from ...sim.users.jobs import Invocation, Kind, Reply
from ..ledger import Ledger
from ..property import Property
from .calls import effects_of, text

_NOT_APPLIED = (CommandState.FAILED, CommandState.CANCELLED, CommandState.DEAD)
"""The states that mean "not applied". Only CANCELLED is final: failed and dead commands may still be redriven."""


class _Statement(NamedTuple):
    """What an answer says about one command."""

    operation_id: str
    state: str
    may_have_been_applied: bool | None = None
    """None if the answer has no such field."""
    result: bytes = b""


class _Denial(NamedTuple):
    """An answer that reported a command as not applied."""

    told: str
    final: bool
    asked_at: int
    """The commit index when the request was sent."""
    answered_at: int


class TrueAnswers(Property):
    """A command reported as succeeded took effect. A command reported as not applied never takes effect, unless it is
    redriven.
    """

    name = "true answers"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._effects: dict[str, tuple[ResourceCall | None, list[bytes]]] = {}
        """By operation id: the call that first applied it (None if before the run), and every result that it produced.
        """
        self._denials: dict[str, _Denial] = {}
        self._asked_at: dict[int, int] = {}
        self._rolled_back: set[str] = set()
        """The resources that were restored from a backup. A restore lowers the fence, so a deposed leader's delayed
        call can still apply a command that was reported as not applied.
        """

    def resource_restored(self, resource: OutsideResource) -> None:
        if resource.calls:
            self._rolled_back.add(resource.name)
            return
        for done in resource.store.operations:
            self._effects.setdefault(done.operation_id, (None, [done.result]))

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in effects_of(call):
            assert attempt.outcome is not None
            self._effects.setdefault(attempt.operation_id, (call, []))[1].append(attempt.outcome.result)
            denial = self._denials.get(attempt.operation_id)
            if denial is None or call.resource in self._rolled_back:
                continue
            # A redriven command is sent with the log index of the redrive, unless it has kept its place.
            since = max(attempt.index, self.ledger.put_back_at.get(attempt.operation_id, 0))
            redriven = call.token.incarnation == self.ledger.incarnation and since > denial.asked_at
            if denial.final or not redriven or attempt.operation_id not in self.ledger.redriven:
                raise self.broken(f"{denial.told}, and then it took effect in {text(call)}")

    def incarnation_began(self, kept_index: int) -> None:
        """After a restore of the cluster, forget the "not applied" answers that neither backup nor source holds."""
        self._denials = {
            name: denial._replace(asked_at=min(denial.asked_at, kept_index))
            for name, denial in self._denials.items()
            if denial.answered_at <= self.ledger.endings_kept_to and name not in self.ledger.unknowable
        }

    def invoked(self, invocation: Invocation) -> None:
        self._asked_at[invocation.request_id] = self.ledger.last_index

    def answered(self, invocation: Invocation, answer: Answer | Reply | None) -> None:
        asked_at = self._asked_at.pop(invocation.request_id, 0)
        for statement in _statements(invocation, answer):
            operation_id, state = statement.operation_id, statement.state
            told = f"{invocation.node}/{invocation.boot} told {invocation.job.client} that {operation_id!r} is {state}"
            if state == CommandState.SUCCEEDED:
                self._check_applied(told, statement)
            elif operation_id in self.ledger.unknowable:
                continue
            elif state in _NOT_APPLIED and not statement.may_have_been_applied:
                denial = _Denial(told, state == CommandState.CANCELLED, asked_at, self.ledger.last_index)
                self._check_not_applied(denial, operation_id, invocation.sent_ns)
            elif statement.may_have_been_applied is False:
                self._check_not_inherited(told, operation_id, asked_at)

    def _check_applied(self, told: str, statement: _Statement) -> None:
        names = (statement.operation_id, *self.ledger.world.reports.predecessors(statement.operation_id))
        if not (effects := [self._effects[name] for name in names if name in self._effects]):
            if statement.operation_id in endings_in(self.ledger.reference.at_end().commands):
                return
            raise self.broken(f"{told}, and it never took effect")
        results = [result for _, each in effects for result in each]
        if statement.result and statement.result not in results:
            raise self.broken(f"{told} with the result {statement.result!r}, and the resource gave {results}")

    def _check_not_applied(self, denial: _Denial, operation_id: str, sent_ns: int) -> None:
        if operation_id not in self._effects:
            if not self._denials.setdefault(operation_id, denial).final:
                self._denials[operation_id] = denial
            return
        call, _ = self._effects[operation_id]
        if call is None:
            raise self.broken(f"{denial.told}, and it took effect before the run")
        # A dead letter can be redriven and executed while the answer is on its way.
        if call.resource not in self._rolled_back and (denial.final or call.time_ns < sent_ns):
            raise self.broken(f"{denial.told}, and it took effect in {text(call)}")

    def _check_not_inherited(self, told: str, operation_id: str, asked_at: int) -> None:
        """Check an answer which says that a command cannot have been applied: fail if an earlier leader applied the
        command. The current leader's calls are not counted, because they may have been in flight when the answer was
        given.
        """
        call, _ = self._effects.get(operation_id, (None, []))
        if call is None or call.resource in self._rolled_back:
            return
        if call.token < (self.ledger.incarnation, self.ledger.term_at(asked_at)):
            raise self.broken(f"{told} and cannot have been applied, and it took effect in {text(call)}")


def _statements(invocation: Invocation, answer: Answer | Reply | None) -> Iterator[_Statement]:
    if isinstance(answer, Answer):
        if invocation.job.kind is Kind.SUBMIT and answer.status == AnswerStatus.DONE:
            yield _Statement(invocation.job.name, answer.state, result=answer.result)
    elif answer is not None and invocation.job.method.startswith("command.") and answer.error is None:
        body: dict[str, Any] = answer.body
        # The reply to ``command.begin_cancel`` is empty.
        for each in body.get("commands", body.get("decisions", [body] if body else [])):
            yield _Statement(each["id"], each["state"], each.get("may_have_been_applied"))
