"""Handles client requests (``ports.RequestHandler``): submissions, plain proposals and admin calls.

A frame of requests becomes one batch of proposals, and a turn's answers leave in one frame per connection.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Any
from weakref import WeakSet

from msgspec.structs import replace

from ..core.backlog_limits import Limits
from ..core.command_state import CommandState
from ..core.entry import Entry, EntryKind, Snapshot, new_tuple
from ..core.errors import CommandInvalid, FencepostError, NotLeader, OperationIdExpired, OperationIdReused, StorageError
from ..core.events import Role, RoleChange
from ..core.level import LevelTooLow
from ..metadata import METADATA_LEVEL, without_trace
from ..outbox.changes import Changes
from ..outbox.codec import PAYLOAD_BYTES_MAX, Command, decode_submission, encode, with_metadata
from ..outbox.listing import records_at
from ..outbox.machine import Expired, OutboxMachine, SubmitResult
from ..outbox.record import AT_REST, TERMINAL, CommandRecord
from ..outbox.retention import is_expired
from ..outbox.revival import may_be_revived
from ..outbox.uncertainty import is_uncertain_dead_letter
from ..ports import Answer, AnswerStatus, Connection, ProposeRequest, SubmitRequest, Wait
from .admin.calls import request_failure
from .admin.router import CallRouter
from .admission import Admission
from .budget import WorkQueue
from .loop import RaftLoop
from .observers import LoopObserver
from .reads import LocalReads
from .waiters.proposals import ProposalSink

_DONE = int(AnswerStatus.DONE)
_UNTIL_ACCEPTED, _UNTIL_DONE = int(Wait.ACCEPTED), int(Wait.DONE)
_IN_DOUBT, _DEAD, _LEADER = CommandState.IN_DOUBT, CommandState.DEAD, Role.LEADER
_UNSUCCESSFUL = TERMINAL - {CommandState.SUCCEEDED}
_STATE_NAMES = {state: state.value for state in CommandState}
_LAGGING = "but this node is not up to date"
_REDRIVEN_BEFORE_RESTORE = "it is a dead letter, but may have been redriven before the cluster was restored"
_UNCOMMITTED = "leadership was lost before it committed"


_Key = tuple[Connection, int, int]
"""A request's connection, id and :class:`Wait`."""
_WAIT = 2
_body = itemgetter(-1)
_DoneWaiter = tuple[Connection, int, bool]
"""A request's connection and id, and whether it repeated a known command."""


class ClientService(LoopObserver):
    """Turns client frames into proposals and applied entries into answers."""

    def __init__(
        self,
        *,
        loop: RaftLoop,
        machine: OutboxMachine,
        incarnation: int,
        leader_address: Callable[[str], str],
        require_level: Callable[[str, int], None],
        limits: Callable[[str], Limits | None],
        handlers: Iterable[object],
    ) -> None:
        """``leader_address(node_id)`` returns a node's client address, or "" if it is unknown."""
        self._loop = loop
        self._machine = machine
        self._incarnation = incarnation
        self._require_level = require_level
        self._leader_address = leader_address
        self.reads = LocalReads(loop, leader_address)
        self.router = CallRouter(self.reads, handlers, WorkQueue(loop))
        self.admission = Admission(machine, limits)
        self._frames = WorkQueue(loop)
        """The queue of incoming frames, each of which holds a batch of a client's submissions.

        A frame's commands are proposed together and in order. If a change of leader truncates the log, it can then drop
        only the frame's last commands. Losing a command from the middle would break the order of its lane.
        """
        self._repeats = WorkQueue(loop)
        """The queue of submissions whose id is in the archive.

        They add nothing to the log, so new commands may go first.
        """
        self._submissions = _SubmissionSink(self)
        self._proposals = _ClientSink(self)
        self._answers: defaultdict[Connection, list[Answer]] = defaultdict(list)
        self._done_waiters: dict[int, list[_DoneWaiter]] = {}
        loop.outcomes_awaited = lambda: bool(self._done_waiters)
        self._done_expire_at = 0
        self.draining = False
        self.replayed = 0
        """Repeated submissions of a known command."""
        self.reused = 0
        """Submissions refused because their id belongs to another command."""
        self._closed: set[Connection] = set()
        """Connections closed in this turn, whose waiters are still to be removed."""
        self._gone: WeakSet[Connection] = WeakSet()
        """All closed connections. Their submissions may still commit, and must then leave no waiter."""

    # -- RequestHandler ---------------------------------------------------------------------------

    def stop_admitting(self) -> None:
        """Refuse new commands because the node is about to stop. Queries and replays are still answered."""
        self.draining = True

    def submit(
        self, connection: Connection, requests: list[SubmitRequest], authorize: Callable[[Command], None] | None = None
    ) -> None:
        """``authorize`` sees each command before the state is consulted, and raises to refuse it."""
        if not self._frames.offer(partial(self._submit, connection, requests, authorize), map(_body, requests)):
            self._overloaded(connection, requests)

    def _submit(
        self,
        connection: Connection,
        requests: list[SubmitRequest],
        authorize: Callable[[Command], None] | None = None,
        *,
        may_read: bool = False,
        confirmed: bool = False,
    ) -> None:
        """Handle a frame of submissions.

        ``may_read`` allows reading the archive from disk. ``confirmed`` says that a linearizable read has shown the
        applied state to be at least as recent as the requests.
        """
        keys: list[_Key] = []
        data: list[bytes] = []
        commands: list[Command | None] = []
        resident, archive = self._machine.by_id.get, self._machine.archive
        entry_bytes_max = self._loop.raft.options.entry_bytes_max
        low_level, level_unknown = self._machine.level < METADATA_LEVEL, False
        for request_id, wait, body in requests:
            key = (connection, request_id, wait)
            record = None
            try:
                command = decode_submission(body)
                if authorize is not None:
                    authorize(command)
                record = resident(command.operation_id)
                if record is None and archive.may_hold(command.operation_id):
                    if not may_read:
                        self._repeat(connection, SubmitRequest(request_id, wait, body))
                        continue
                    record = archive.get(command.operation_id)
                if record is not None and not confirmed and may_be_revived(record):
                    self._repeat_when_current(connection, SubmitRequest(request_id, wait, body))
                    continue
                if record is not None and record.state is not _DEAD:
                    # Answer a known command without going through the log. This is correct on any node, because applied
                    # state is committed. Dead letters are excluded: "dead" promises "not applied", but a redrive that
                    # this node has not seen yet may have applied the command.
                    same = record.is_command(command)
                    self._answer_submission(key, SubmitResult(record, same, not same))
                    continue
                if (low_level or len(body) > entry_bytes_max) and command.metadata:
                    if low_level and not self._check_level(command):
                        level_unknown = True
                    body = encode(with_metadata(command, without_trace(command.metadata)))
                if len(body) > entry_bytes_max:  # Refuse only this command, or the core would refuse the whole batch.
                    self.refused([key], "TOO_LARGE", "")
                else:
                    keys.append(key)
                    data.append(body)
                    commands.append(command if record is None else None)
            # The archive cannot be read, so this node cannot tell whether the id is known. The node stops at the end of
            # the turn, so send the client to another node.
            except StorageError:
                self.answer_all([key], AnswerStatus.RETRY, "NOT_LEADER", "")
            except Exception as error:
                self._failed(key, error, committed=record is not None)
        if keys and (self.draining or level_unknown):  # The whole frame is retried, so that lanes keep their order.
            self.answer_all(keys, AnswerStatus.RETRY, "NOT_LEADER", "")
        elif keys:
            self._admit(keys, data, commands)
        self._turn_or_flush()

    def _admit(self, keys: list[_Key], data: list[bytes], commands: list[Command | None]) -> None:
        if self._loop.raft.role is _LEADER:  # Only the leader checks backlog limits. Other nodes refuse all proposals.
            refusals = self.admission.admit(keys, commands, self._loop.cluster_time_ns())
            for position, reason in refusals.items():
                self.answer_all([keys[position]], AnswerStatus.RETRY, "BUSY", reason)
            if refusals:
                keys = [key for position, key in enumerate(keys) if position not in refusals]
                data = [body for position, body in enumerate(data) if position not in refusals]
        if keys:
            self._loop.propose(EntryKind.OUTBOX, data, self._submissions, keys)

    def _check_level(self, command: Command) -> bool:
        """Check a command that has metadata while the cluster's feature level is too low for metadata.

        Returns True if the metadata is only a trace context, which can be dropped, and False if this node cannot tell
        the level yet. Raises :class:`LevelTooLow` for any other metadata.
        """
        if not without_trace(command.metadata):
            raft = self._loop.raft
            return raft.role is not _LEADER or self._loop.applier.last_applied >= raft.term_start_index
        with suppress(NotLeader):
            self._require_level("metadata", METADATA_LEVEL)
        return False

    def _repeat_when_current(self, connection: Connection, request: SubmitRequest) -> None:
        """Answer a replay of a failed command only after a linearizable read, since the command may have been
        redriven."""

        def read(_: None, error: BaseException | None) -> None:
            if error is None:
                self._repeat(connection, request, confirmed=True)
                return
            raft = self._loop.raft
            leader = "" if raft.role is _LEADER else raft.leader
            self.refused([(connection, request.request_id, request.wait)], "NOT_LEADER", leader)
            self._turn_or_flush()

        self.reads.read(lambda: None, read)

    def _repeat(self, connection: Connection, request: SubmitRequest, *, confirmed: bool = False) -> None:
        def look_up() -> None:
            if connection not in self._gone:
                self._submit(connection, [request], may_read=True, confirmed=confirmed)

        if not self._repeats.offer(look_up, (_body(request),)):
            self._overloaded(connection, [request])

    def _overloaded(self, connection: Connection, requests: Sequence[SubmitRequest | ProposeRequest]) -> None:
        keys = [(connection, each.request_id, _UNTIL_DONE) for each in requests]
        self.answer_all(keys, AnswerStatus.RETRY, "BUSY", "too many requests wait for this node")
        self._turn_or_flush()

    def propose(self, connection: Connection, requests: list[ProposeRequest], *, checked: bool = False) -> None:
        """``checked`` says that this node encoded the proposals itself, so its state machine can decode them."""
        if not self._frames.offer(partial(self._propose, connection, requests, checked), map(_body, requests)):
            self._overloaded(connection, requests)

    def _propose(self, connection: Connection, requests: list[ProposeRequest], checked: bool) -> None:
        check = None if checked else self._loop.applier.check_proposal
        keys: list[_Key] = []
        data: list[bytes] = []
        entry_bytes_max = self._loop.raft.options.entry_bytes_max
        for request_id, body in requests:
            if len(body) > PAYLOAD_BYTES_MAX:
                error = CommandInvalid(f"entry of {len(body)} bytes; the limit is {PAYLOAD_BYTES_MAX} bytes")
                self._refuse(connection, request_id, error)
            elif len(body) > entry_bytes_max:
                self.refused([(connection, request_id, _UNTIL_DONE)], "TOO_LARGE", "")
            else:
                try:
                    if check is not None:
                        check(body)
                except Exception as failure:
                    self._refuse(connection, request_id, request_failure("propose", failure))
                else:
                    keys.append((connection, request_id, _UNTIL_DONE))
                    data.append(body)
        if keys and self.draining:
            self.answer_all(keys, AnswerStatus.RETRY, "NOT_LEADER", "")
        elif keys:
            self._loop.propose(EntryKind.EMBEDDED, data, self._proposals, keys)
        self._turn_or_flush()

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None:
        self.router.call(connection, request_id, method, parameters)

    def closed(self, connection: Connection) -> None:
        self._answers.pop(connection, None)
        self._gone.add(connection)
        if self._done_waiters:
            self._closed.add(connection)
            self._turn_or_flush()

    def refusal(self, command: Command) -> FencepostError | None:
        """The error with which the applied state would refuse this command."""
        known = self._machine.commands.get(command.operation_id)
        if known is None:
            if self._machine.level < METADATA_LEVEL and command.metadata:
                try:
                    self._check_level(command)
                except LevelTooLow as error:
                    return error
            return _expired(command.operation_id) if is_expired(self._machine, command.operation_id) else None
        if known.is_command(command):
            return None
        return OperationIdReused(
            f"operation id {command.operation_id!r} belongs to another command, at index {known.index}"
        )

    def is_archived(self, operation_id: str) -> bool:
        """Whether :meth:`refusal` has to read the disk."""
        return self._machine.archive.may_hold(operation_id)

    def pending(self, resource: str) -> list[CommandRecord]:
        """A resource's unfinished commands, oldest first."""
        return list(self._machine.pending.get(resource, {}).values())

    def unfinished(self, resource: str, indexes: Sequence[int]) -> list[int]:
        """Filter the log indexes of a resource's commands, keeping those of commands that have no outcome yet."""
        pending = self._machine.pending.get(resource, ())
        return [index for index in indexes if index in pending]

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
        if self._machine.archive.failure is not None and not self._loop.stopped:
            raise self._machine.archive.failure
        if self._closed:
            self._forget_closed()
        if self._done_expire_at and now >= self._done_expire_at:
            self._end_done_waiters("leadership was lost; it is committed, its outcome is not known here")
        answers = self._answers
        if answers:
            self._answers = defaultdict(list)
            for connection, batch in answers.items():
                connection.answer(batch)

    def stopped(self) -> None:
        self._end_done_waiters("the node is stopping; it is committed, its outcome is not known here")
        self.before_turn_ends(0)

    def _turn_or_flush(self) -> None:
        """Make sure that queued answers are sent: schedule a turn, or send them now if the node has stopped."""
        if self._loop.stopped:
            self.stopped()
        else:
            self._loop.wake()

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

    def queue(self, connection: Connection, answer: Answer) -> None:
        self._answers[connection].append(answer)

    def answer_all(self, keys: Sequence[_Key], status: AnswerStatus, code: str, detail: str) -> None:
        term = self._loop.raft.current_term
        for connection, request_id, _ in keys:
            self.queue(connection, Answer(request_id, int(status), 0, term, False, "", b"", code, detail))
        self._loop.wake()

    def refused(self, keys: Sequence[_Key], code: str, leader: str) -> None:
        if code == "TOO_LARGE":
            limit = self._loop.raft.options.entry_bytes_max
            self.answer_all(keys, AnswerStatus.REFUSED, code, f"an entry holds at most {limit} bytes")
            return
        detail = self._leader_address(leader) if code == "NOT_LEADER" and leader else ""
        self.answer_all(keys, AnswerStatus.RETRY, code, detail)

    def _refuse(self, connection: Connection, request_id: int, error: FencepostError) -> None:
        status = int(AnswerStatus.REFUSED)
        self.queue(connection, Answer(request_id, status, 0, 0, False, "", b"", error.code, error.message))
        self._loop.wake()

    def _failed(self, key: _Key, error: Exception, *, committed: bool) -> None:
        connection, request_id, _ = key
        failure = request_failure("submit", error)
        if committed:
            self.answer_all([key], AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", failure.message)
        else:
            self._refuse(connection, request_id, failure)

    def _answer_submission(self, key: _Key, result: SubmitResult | Expired) -> None:
        connection, request_id, wait = key
        if isinstance(result, Expired):
            self._refuse(connection, request_id, _expired(result.operation_id))
            return
        command, replayed, reused = result
        self.replayed += replayed
        self.reused += reused
        if command.state is _DEAD and self._is_uncertain(command):
            # This dead letter may have been redriven in history that a restore lost. Clients take "dead" to mean "not
            # applied", so report the command as in doubt.
            command = replace(command, state=_IN_DOUBT, error=_REDRIVEN_BEFORE_RESTORE)
        if reused:
            status = int(AnswerStatus.REFUSED)
            detail = f"operation id {command.operation_id!r} belongs to another command, at index {command.index}"
            self.queue(connection, _error_answer(request_id, command, False, status, "OPERATION_ID_REUSED", detail))
        elif wait != _UNTIL_DONE or command.state in TERMINAL:
            self._answers[connection].append(_done_answer(request_id, command, replayed))
        elif command.state is _IN_DOUBT:
            self.queue(connection, _unknown_answer(request_id, command, replayed, _doubt(command)))
        elif self._loop.raft.role is not _LEADER:
            # A follower may be partitioned and never learn the outcome.
            self.queue(connection, _unknown_answer(request_id, command, replayed, "but this node is not the leader"))
        elif connection not in self._gone:
            self._done_waiters.setdefault(command.index, []).append((connection, request_id, replayed))

    def _is_uncertain(self, command: CommandRecord) -> bool:
        term, now_ns = self._loop.raft.current_term, self._loop.cluster_time_ns()
        return is_uncertain_dead_letter(self._machine, command, self._incarnation, term, now_ns)

    def _answer_waiters(self, settled: list[CommandRecord]) -> None:
        """Answer the clients that wait for these commands, which finished or went in doubt."""
        waiters_of, answers = self._done_waiters.pop, self._answers
        raft = self._loop.raft
        # A node that is catching up may apply an old failure of a command that was redriven since. So only a leader
        # that has caught up may report an outcome which a redrive can change.
        current = raft.role is _LEADER and self._machine.last_applied >= raft.term_start_index
        for command in settled:
            for connection, request_id, replayed in waiters_of(command.index, ()):
                if not current and (command.state is _DEAD or may_be_revived(command)):
                    answers[connection].append(_unknown_answer(request_id, command, replayed, _LAGGING))
                elif command.state in TERMINAL:
                    answers[connection].append(_done_answer(request_id, command, replayed))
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
                self.queue(connection, answer)


def _expired(operation_id: str) -> OperationIdExpired:
    return OperationIdExpired(
        f"operation id {operation_id!r} is older than the retention; it may already have been executed",
        next_step="check the resource; if it was not executed, submit it under a new id",
    )


def _doubt(command: CommandRecord) -> str:
    return f"and in doubt: {command.error or 'its leader was lost during the attempt'}"


def _error_answer(
    request_id: int, command: CommandRecord, replayed: bool, status: int, code: str, detail: str
) -> Answer:
    index, term, state = command.index, command.term, command.state.value
    return Answer(request_id, int(status), index, term, replayed, state, b"", code, detail)


def _unknown_answer(request_id: int, command: CommandRecord, replayed: bool, why: str) -> Answer:
    detail = f"committed at index {command.index}, {why}"
    return _error_answer(request_id, command, replayed, AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", detail)


def _done_answer(request_id: int, command: CommandRecord, replayed: bool) -> Answer:
    failed = command.state in _UNSUCCESSFUL
    fields = (
        request_id,
        _DONE,
        command.index,
        command.term,
        replayed,
        _STATE_NAMES[command.state],
        command.result,
        "COMMAND_FAILED" if failed else "",
        command.error if failed else "",
    )
    return new_tuple(Answer, fields)


class _ClientSink(ProposalSink):
    """Answers clients with the results of their entries."""

    def __init__(self, service: ClientService) -> None:
        self._service = service

    def refused(self, keys: Sequence[_Key], code: str, leader: str) -> None:
        self._service.refused(keys, code, leader)

    def applied(self, keys: Sequence[_Key], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        answers = self._service._answers
        for (connection, request_id, _), entry, result in zip(keys, entries, results, strict=True):
            body = result if type(result) is bytes else b""
            fields = (request_id, _DONE, entry.index, entry.term, False, "", body, "", "")
            answers[connection].append(new_tuple(Answer, fields))

    def lost(self, keys: Sequence[_Key]) -> None:
        keys = [key for key in keys if key[_WAIT] != _UNTIL_ACCEPTED]
        self._service.answer_all(keys, AnswerStatus.RETRY, "LEADERSHIP_LOST", "")

    def unknown(self, keys: Sequence[_Key]) -> None:
        keys = [key for key in keys if key[_WAIT] != _UNTIL_ACCEPTED]
        self._service.answer_all(keys, AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", _UNCOMMITTED)


class _SubmissionSink(_ClientSink):
    """Answers submissions of commands, at the stage that each client chose to wait for."""

    def refused(self, keys: Sequence[_Key], code: str, leader: str) -> None:
        self._service.admission.release(keys)
        super().refused(keys, code, leader)

    def lost(self, keys: Sequence[_Key]) -> None:
        self._service.admission.release(keys)
        super().lost(keys)

    def unknown(self, keys: Sequence[_Key]) -> None:
        self._service.admission.release(keys)
        super().unknown(keys)

    def accepted(self, keys: Sequence[_Key], first_index: int, term: int) -> None:
        for index, (connection, request_id, wait) in enumerate(keys, first_index):
            if wait == _UNTIL_ACCEPTED:
                answer = Answer(request_id, _DONE, index, term, False, "accepted", b"", "", "")
                self._service.queue(connection, answer)
                self._service._loop.wake()

    def applied(self, keys: Sequence[_Key], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self._service.admission.release(keys)
        for key, result in zip(keys, results, strict=True):
            # A client that waited only for acceptance was answered when its entry was appended.
            if key[_WAIT] != _UNTIL_ACCEPTED:
                try:
                    self._service._answer_submission(key, result)
                except Exception as error:
                    self._service._failed(key, error, committed=True)
