"""An acknowledged entry is in every later leader's log, and eventually on every node. A reported outcome never changes,
unless a failed command is redriven or a lost effect is redone (docs/lifecycle.md).
"""

from typing import NamedTuple

from ....outbox.requests import Answer, AnswerStatus, Wait
from ....outbox.state.command_state import CommandState
from ....outbox.state.record import FINAL
from ....raft.core.entry import EntryKind
from ...sim.users.jobs import Invocation, Kind, Reply
from ..ledger import Ledger, as_requested
from ..observed import Leadership, ObservedNode
from ..property import Property

_KINDS = {Kind.SUBMIT: int(EntryKind.OUTBOX), Kind.PROPOSE: int(EntryKind.EMBEDDED)}


class Promise(NamedTuple):
    """An acknowledgement that ``node`` sent to a client."""

    client: str
    what: str
    kind: int
    data: bytes
    answer: Answer
    node: str


class Acknowledged(Property):
    name = "acknowledged"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self.promises: dict[int, Promise] = {}
        """The first acknowledgement of each log index."""
        self._outcomes: dict[str, Promise] = {}
        """The first answer that reported each command's final state, by operation id."""

    def answered(self, invocation: Invocation, answer: Answer | Reply | None) -> None:
        if not isinstance(answer, Answer) or not _claims_committed(invocation, answer):
            return
        job = invocation.job
        node = f"{invocation.node}/{invocation.boot}"
        promise = Promise(job.client, job.name, _KINDS[job.kind], job.data, answer, node)
        self._check_committed(promise)
        known = self.promises.setdefault(answer.index, promise)
        if known.data != promise.data:
            raise self.broken(f"{_text(promise)} and {_text(known)} conflict at one index")
        if job.kind is Kind.SUBMIT and answer.status == AnswerStatus.DONE and answer.state in FINAL:
            if job.name in self._outcomes and self._may_change(self._outcomes[job.name]):
                del self._outcomes[job.name]
            if self._may_change(promise):
                return  # ``TrueAnswers`` checks that the reported outcome was true at the time.
            before = self._outcomes.setdefault(job.name, promise)
            if (before.answer.state, before.answer.result) != (answer.state, answer.result):
                raise self.broken(f"{_text(promise)}, and before that {_text(before)}")

    def _may_change(self, promise: Promise) -> bool:
        if promise.answer.state == CommandState.SUCCEEDED:
            return promise.what in self.ledger.redone
        return promise.answer.state == CommandState.FAILED and promise.what in self.ledger.redriven

    def _check_committed(self, promise: Promise) -> None:
        ledger, answer = self.ledger, promise.answer
        if answer.index <= ledger.base:
            return
        entry = ledger.entry(answer.index)
        if entry is None:
            raise self.broken(f"{_text(promise)}; the commit index is {ledger.last_index}")
        if (entry.kind, as_requested(entry)) != (promise.kind, promise.data) or answer.term not in (0, entry.term):
            raise self.broken(f"{_text(promise)}; committed there is {entry}")

    def elected(self, node: ObservedNode, leadership: Leadership) -> None:
        ledger = self.ledger
        if ledger.quorum_lost:
            return
        for index, promise in self.promises.items():
            # Delayed votes can elect a leader for a past term. That leader need not have entries committed in later
            # terms.
            if self._lacks(node, promise) and ledger.committed_in[index - ledger.base - 1] < leadership.term:
                raise self.broken(f"{node} leads term {leadership.term} without index {index}: {_text(promise)}")

    def _lacks(self, node: ObservedNode, promise: Promise) -> bool:
        index = promise.answer.index
        if index <= max(node.asked.previous_index, self.ledger.base):
            return False  # A snapshot covers the entry. Another property checks the snapshot's state.
        held = node.asked.slice(index, index)
        return not held or as_requested(held[0]) != promise.data

    def finished(self) -> None:
        replay = self.ledger.reference.at_end()
        for index, promise in self.promises.items():
            self._check_committed(promise)
            for node in self.ledger.members():
                if self._lacks(node, promise):
                    raise self.broken(f"{node} does not have index {index} in the end: {_text(promise)}")
        for operation_id, promise in self._outcomes.items():
            operation = replay.machine.commands.get(operation_id)
            if operation is None and replay.machine.forgotten:
                continue  # The cluster has forgotten the command. Another property checks that retention allowed this.
            if self._may_change(promise):
                continue
            if operation is None or (operation.state, operation.result) != (
                promise.answer.state,
                promise.answer.result,
            ):
                raise self.broken(f"{_text(promise)}; in the end it is {operation}")


def _claims_committed(invocation: Invocation, answer: Answer) -> bool:
    """Whether the answer says that the client's entry is committed. An answer that reports an id conflict does not: its
    index belongs to the other command with that id.
    """
    if not answer.index:
        if answer.status == AnswerStatus.DONE:
            raise AssertionError(f"{invocation} is answered as done, without an index: {answer}")
        return False
    if answer.status == AnswerStatus.DONE:
        return invocation.job.kind is Kind.PROPOSE or invocation.job.wait != Wait.ACCEPTED
    return answer.status == AnswerStatus.UNKNOWN


def _text(promise: Promise) -> str:
    answer = promise.answer
    state = f" as {answer.state}" if answer.state in [state.value for state in CommandState] else ""
    return (
        f"{promise.node} told {promise.client} that {promise.what} is committed at index {answer.index} of term "
        f"{answer.term}{state}"
    )
