"""Answers submissions once their entries are applied or their commands end."""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol
from weakref import WeakSet

from msgspec.structs import replace

from ...base.errors import FencepostError, OperationIdExpired, OperationIdReused
from ...raft.core.entry import Entry, Snapshot, new_tuple
from ...raft.core.events import Role, RoleChange
from ...raft.node.calls import request_failure
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...raft.node.waiters.proposals import ProposalSink
from ..requests import (
    COMMIT_NOTICE,
    DONE_WITH_NOTICE,
    Answer,
    AnswerStatus,
    Connection,
    Key,
    SubmitRequest,
    Wait,
)
from ..state.causes import Cause
from ..state.changes import Changes
from ..state.codec import OMITTED_RESULT
from ..state.command_state import CommandState
from ..state.listing import records_at
from ..state.machine import Expired, OutboxMachine, SubmitResult
from ..state.phrases import ID_KNOWN
from ..state.record import AT_REST, TERMINAL, CommandRecord
from ..state.replacement import NotReplaced, Replaced
from ..state.revival import may_be_revived, replaced_by
from ..state.uncertainty import Doubt, incarnation_start, may_have_been_applied
from .admission import Admission

_DONE = int(AnswerStatus.DONE)
_UNTIL_ACCEPTED, _UNTIL_DONE = int(Wait.ACCEPTED), int(Wait.DONE)
_IN_DOUBT, _DEAD, _SUCCEEDED, _LEADER = CommandState.IN_DOUBT, CommandState.DEAD, CommandState.SUCCEEDED, Role.LEADER
_MARKS = frozenset({Cause.ID_KNOWN, Cause.UNRECORDED})
_DISPATCHED = CommandState.DISPATCHED
"""A new command can have this state already (see ``dispatch.early``). Its submitter is still told "committed"."""
_UNSUCCESSFUL = TERMINAL - {CommandState.SUCCEEDED}
_STATE_NAMES = {state: state.value for state in CommandState}
_LAGGING = "but this node is not up to date"
_REDRIVEN_BEFORE_RESTORE = "it is a dead letter, but may have been redriven before the cluster was restored"

_WAIT = 2
_DoneWaiter = tuple[Connection, int, bool]
"""A request's connection and id, and whether it repeated a known command."""


class Replies(Protocol):
    """The node's queue of answers, which proposals use too (``api.frames.Frames``)."""

    @property
    def answers(self) -> Mapping[Connection, list[Answer]]: ...
    @property
    def draining(self) -> bool: ...
    def queue(self, connection: Connection, answer: Answer) -> None: ...
    def answer_all(self, keys: Sequence[Key], status: AnswerStatus, code: str, detail: str) -> None: ...
    def refuse(self, connection: Connection, request_id: int, error: FencepostError) -> None: ...
    def overloaded(self, connection: Connection, requests: Sequence[SubmitRequest]) -> None: ...
    def without(
        self, refusals: dict[int, str], keys: list[Key], data: list[bytes]
    ) -> tuple[list[Key], list[bytes]]: ...
    def refused(self, keys: Sequence[Key], code: str, leader: str) -> None: ...
    def lost(self, keys: Sequence[Key]) -> None: ...
    def unknown(self, keys: Sequence[Key]) -> None: ...
    def send_soon(self) -> None: ...


class ClientAnswers(LoopObserver):
    """Turns applied entries into answers, and keeps the requests that wait for a command to end."""

    def __init__(
        self,
        loop: RaftLoop,
        machine: OutboxMachine,
        incarnation: int,
        frames: Replies,
        admission: Admission,
    ) -> None:
        self._loop = loop
        self._machine = machine
        self._incarnation = incarnation
        self._frames = frames
        self.admission = admission
        self._submissions = _SubmissionSink(self)
        self._done_waiters: dict[int, list[_DoneWaiter]] = {}
        self._done_expire_at = 0
        self.replayed = 0
        """Repeated submissions of a known command."""
        self.reused = 0
        """Submissions refused because their id belongs to another command."""
        self._closed: set[Connection] = set()
        """Connections closed in this turn, whose waiters are still to be removed."""
        self._gone: WeakSet[Connection] = WeakSet()
        """All closed connections. Their submissions may still commit, and must then leave no waiter."""
        self._last_open: Connection | None = None
        """The connection that was last found not to be in ``_gone``, which is slow to search."""

    def is_outcome_awaited(self) -> bool:
        return bool(self._done_waiters)

    def closed(self, connection: Connection) -> None:
        self._gone.add(connection)
        self._last_open = None
        if self._done_waiters:
            self._closed.add(connection)
            self._turn_or_flush()

    # -- LoopObserver -----------------------------------------------------------------------------

    def role_changed(self, change: RoleChange) -> None:
        if change.role is Role.LEADER:
            self._done_expire_at = 0
        elif self._done_waiters and not self._done_expire_at:
            self._done_expire_at = self._loop.now() + 2 * self._loop.raft.options.election_timeout

    def commands_changed(self, changes: Changes) -> None:
        if self._done_waiters:
            self._answer_waiters(changes.settled)

    def restored(self, snapshot: Snapshot) -> None:
        """Check every command that a client waits for, because it may have finished in the entries the snapshot
        covers."""
        awaited = records_at(self._machine, sorted(self._done_waiters))
        self._answer_waiters([each for each in awaited if each.state in AT_REST])

    def before_turn_ends(self, now: int) -> None:
        if (failure := self._machine.archive.failure or self._machine.forgotten_ids.failure) and not self._loop.stopped:
            raise failure
        if self._closed:
            self._forget_closed()
        if self._done_expire_at and now >= self._done_expire_at:
            self._end_done_waiters("leadership was lost; it is committed, its outcome is not known here")

    def stopped(self) -> None:
        self._end_done_waiters("the node is stopping; it is committed, its outcome is not known here")
        self.before_turn_ends(0)

    def _turn_or_flush(self) -> None:
        """Make sure that queued answers are sent. On a stopped node, nothing else would end the waiters either."""
        if self._loop.stopped:
            self.stopped()
        self._frames.send_soon()

    def _forget_closed(self) -> None:
        """Drop the waiters of closed connections, since a command may stay unfinished long after its client has
        gone."""
        closed, self._closed = self._closed, set()
        for index, waiters in list(self._done_waiters.items()):
            if any(waiter[0] in closed for waiter in waiters):
                left = [waiter for waiter in waiters if waiter[0] not in closed]
                if left:
                    self._done_waiters[index] = left
                else:
                    del self._done_waiters[index]

    # -- answers ----------------------------------------------------------------------------------

    def _failed(self, key: Key, error: Exception, *, committed: bool) -> None:
        connection, request_id, _ = key
        failure = request_failure("submit", error)
        if committed:
            self._frames.answer_all([key], AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", failure.message)
        else:
            self._frames.refuse(connection, request_id, failure)

    def _answer_submission(self, key: Key, result: SubmitResult | Replaced | Expired | NotReplaced) -> None:
        connection, request_id, wait = key
        if not isinstance(result, SubmitResult):
            if not isinstance(result, Replaced):
                error = expired_error(*result) if isinstance(result, Expired) else not_replaced_error(*result)
                self._frames.refuse(connection, request_id, error)
                return
            result = result.submitted
        command, replayed, reused = result
        if replayed or reused:
            self.replayed += replayed
            self.reused += reused
        if command.state is _DEAD and self._doubt_about(command) is Doubt.RESTORE:
            # This dead letter may have been redriven in history that a restore lost. Clients take "dead" to mean "not
            # applied", so report the command as in doubt.
            command = replace(command, state=_IN_DOUBT, error=_REDRIVEN_BEFORE_RESTORE)
        if reused:
            status = int(AnswerStatus.REFUSED)
            detail = reused_error(command).message
            self._frames.queue(
                connection, _answer_about(request_id, command, False, status, "OPERATION_ID_REUSED", detail)
            )
        elif wait < _UNTIL_DONE or command.state in TERMINAL:
            reuses_ids = self._machine.retention.reuse_after_ns > 0
            self._frames.answers[connection].append(_done_answer(request_id, command, replayed, reuses_ids))
        elif command.state is _IN_DOUBT:
            self._frames.queue(connection, _unknown_answer(request_id, command, replayed, _doubt(command)))
        elif self._loop.raft.role is not _LEADER:
            # A follower may be partitioned and never learn the outcome.
            self._frames.queue(
                connection, _unknown_answer(request_id, command, replayed, "but this node is not the leader")
            )
        elif connection is self._last_open or connection not in self._gone:
            self._last_open = connection
            self._done_waiters.setdefault(command.index, []).append((connection, request_id, replayed))
            if wait == DONE_WITH_NOTICE:
                self._frames.queue(connection, _answer_about(request_id, command, replayed, COMMIT_NOTICE, "", ""))

    def _doubt_about(self, command: CommandRecord) -> Doubt:
        term = self._loop.raft.current_term
        start = incarnation_start(self._machine, self._incarnation, term, self._loop.cluster_time_ns())
        return may_have_been_applied(self._machine, command, term, start)

    def _answer_waiters(self, settled: list[CommandRecord]) -> None:
        """Answer the clients that wait for these commands, which finished or went in doubt."""
        waiters_of, answers = self._done_waiters.pop, self._frames.answers
        raft = self._loop.raft
        # A node that is catching up may apply an old failure of a command that was redriven since. So only a leader
        # that has caught up may report an outcome which a redrive can change.
        current = raft.role is _LEADER and self._machine.last_applied >= raft.term_start_index
        reuses_ids = self._machine.retention.reuse_after_ns > 0
        for command in settled:
            for connection, request_id, replayed in waiters_of(command.index, ()):
                if not current and (command.state is _DEAD or may_be_revived(command)):
                    answers[connection].append(_unknown_answer(request_id, command, replayed, _LAGGING))
                elif command.state in TERMINAL:
                    answers[connection].append(_done_answer(request_id, command, replayed, reuses_ids))
                else:
                    answers[connection].append(_unknown_answer(request_id, command, replayed, _doubt(command)))

    def _end_done_waiters(self, detail: str) -> None:
        self._done_expire_at = 0
        waiting, self._done_waiters = self._done_waiters, {}
        for index, waiters in waiting.items():
            for connection, request_id, replayed in waiters:
                answer = Answer(
                    request_id, int(AnswerStatus.UNKNOWN), index, 0, replayed, "", b"", "OUTCOME_UNKNOWN", detail
                )
                self._frames.queue(connection, answer)


def expired_error(operation_id: str) -> OperationIdExpired:
    return OperationIdExpired(
        f"operation id {operation_id!r} is older than the retention; it may already have been executed",
        next_step="check the resource; if it was not executed, submit it under a new id",
    )


def reused_error(known: CommandRecord) -> OperationIdReused:
    message = f"operation id {known.operation_id!r} belongs to another command, at index {known.index}"
    if successor := replaced_by(known):
        return OperationIdReused(f"{message}, which was replaced by {successor!r}")
    return OperationIdReused(f"{message}, which has succeeded" if known.state is CommandState.SUCCEEDED else message)


def not_replaced_error(operation_id: str, why: str) -> OperationIdReused:
    return OperationIdReused(f"command {operation_id!r} cannot be replaced, because {why}")


def _doubt(command: CommandRecord) -> str:
    return f"and in doubt: {command.error or 'its leader was lost during the attempt'}"


def _answer_about(
    request_id: int, command: CommandRecord, replayed: bool, status: int, code: str, detail: str
) -> Answer:
    index, term, state = command.index, command.term, _STATE_NAMES[command.state]
    return new_tuple(Answer, (request_id, int(status), index, term, replayed, state, b"", code, detail))


def _unknown_answer(request_id: int, command: CommandRecord, replayed: bool, why: str) -> Answer:
    detail = f"committed at index {command.index}, {why}"
    return _answer_about(request_id, command, replayed, AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", detail)


def _done_answer(request_id: int, command: CommandRecord, replayed: bool, reuses_ids: bool) -> Answer:
    failed = command.state in _UNSUCCESSFUL
    # A reused id is new to the log. If the resource knew it, the leader has left a mark just before the success.
    may_be_marked = reuses_ids and command.state is _SUCCEEDED and len(command.rows) > 1
    known = may_be_marked and not _MARKS.isdisjoint(command.rows[-2].causes)
    fields = (
        request_id,
        _DONE,
        command.index,
        command.term,
        replayed or known,
        _STATE_NAMES[command.state] if replayed or command.state is not _DISPATCHED else "committed",
        b"null" if command.result == OMITTED_RESULT else command.result,
        "COMMAND_FAILED" if failed else "",
        command.error if failed else ID_KNOWN if known else "",
    )
    return new_tuple(Answer, fields)


class _SubmissionSink(ProposalSink):
    """Answers submissions of commands, at the stage that each client chose to wait for."""

    def __init__(self, service: ClientAnswers) -> None:
        self._service = service

    def refused(self, keys: Sequence[Key], code: str, leader: str) -> None:
        self._service.admission.release(keys)
        self._service._frames.refused(keys, code, leader)

    def lost(self, keys: Sequence[Key]) -> None:
        self._service.admission.release(keys)
        self._service._frames.lost([key for key in keys if key[_WAIT] != _UNTIL_ACCEPTED])

    def unknown(self, keys: Sequence[Key]) -> None:
        self._service.admission.release(keys)
        self._service._frames.unknown([key for key in keys if key[_WAIT] != _UNTIL_ACCEPTED])

    def accepted(self, keys: Sequence[Key], first_index: int, term: int) -> None:
        for index, (connection, request_id, wait) in enumerate(keys, first_index):
            if wait == _UNTIL_ACCEPTED:
                answer = Answer(request_id, _DONE, index, term, False, "accepted", b"", "", "")
                self._service._frames.queue(connection, answer)
                self._service._loop.wake()

    def applied(self, keys: Sequence[Key], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self._service.admission.release(keys)
        for key, result in zip(keys, results, strict=True):
            # A client that waited only for acceptance was answered when its entry was appended.
            if key[_WAIT] != _UNTIL_ACCEPTED:
                try:
                    self._service._answer_submission(key, result)
                except Exception as error:
                    self._service._failed(key, error, committed=True)
