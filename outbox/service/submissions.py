"""Handles the submissions of commands. A frame of them becomes one batch of entries."""

from collections.abc import Callable, Mapping
from weakref import WeakKeyDictionary

from ...base.errors import FencepostError, StorageError
from ...base.metadata import without_trace
from ...raft.core.entry import EntryKind
from ...raft.core.events import Role
from ...raft.node.budget import WorkQueue
from ...raft.node.loop import RaftLoop
from ...raft.node.reads import LocalReads
from ..requests import AnswerStatus, Connection, Key, SubmitRequest, WritePolicy
from ..state.codec import (
    REPLACE_HEAD,
    Command,
    decode_submission,
    encode,
    with_metadata,
    with_receipt,
)
from ..state.command_state import CommandState
from ..state.machine import OutboxMachine, SubmitResult
from ..state.replacement import decode_replace
from ..state.retention import is_expired
from ..state.revival import may_be_revived
from ..state.tables import ID_PARTS
from .admission import Admission
from .answers import ClientAnswers, Replies, expired_error, reused_error

LANE_READS_MAX = 256
"""For this many commands with a lane, a frame reads the archive at once instead of leaving that to a later turn.

The archive's check in memory takes a new id for a known one now and then. Put off, that command would lose its place.
"""

_DEAD, _LEADER = CommandState.DEAD, Role.LEADER


class ClientService(ClientAnswers):
    """Turns client frames into proposals. Its base class turns applied entries into answers."""

    def __init__(
        self,
        *,
        loop: RaftLoop,
        machine: OutboxMachine,
        incarnation: int,
        frames: Replies,
        admission: Admission,
        policy: WritePolicy,
        reads: LocalReads,
    ) -> None:
        super().__init__(loop, machine, incarnation, frames, admission)
        self._reads = reads
        self._repeats = WorkQueue(loop)
        """The queue of submissions whose id is in the archive.

        They add nothing to the log, so new commands may go first.
        """
        self.policy = policy
        self.receipts: WeakKeyDictionary[Connection, Mapping[str, bytes]] = WeakKeyDictionary()
        """For a relay's connection, the receipts of its commands by operation id. No client can send a receipt."""

    def submit(
        self,
        connection: Connection,
        requests: list[SubmitRequest],
        authorize: Callable[[Command], None] | None = None,
        *,
        may_read: bool = False,
        confirmed: bool = False,
    ) -> None:
        """Handle a frame of submissions.

        Its commands are proposed together and in order. If a change of leader truncates the log, it can then drop only
        the frame's last commands. Losing a command from the middle would break the order of its lane.

        ``may_read`` allows reading the archive from disk. ``confirmed`` says that a linearizable read has shown the
        applied state to be at least as recent as the requests.
        """
        keys: list[Key] = []
        data: list[bytes] = []
        commands: list[Command | None] = []
        shards, archive = self._machine.by_id.parts, self._machine.archive
        entry_bytes_max = self._loop.raft.options.entry_bytes_max
        lane_reads, receipts = 0, self.receipts.get(connection)
        for request_id, wait, body in requests:
            key = (connection, request_id, wait)
            record = None
            try:
                replace, command = decode_replace(body) if body[:2] == REPLACE_HEAD else (None, decode_submission(body))
                if authorize is not None:
                    authorize(command)
                operation_id = command.operation_id
                record = shards[hash(operation_id) & (ID_PARTS - 1)].get(operation_id)  # This inlines ``by_id.get``.
                if record is None and archive.may_hold(operation_id):
                    if command.lane and lane_reads < LANE_READS_MAX:
                        lane_reads += 1
                    elif not may_read:
                        self._repeat(connection, SubmitRequest(request_id, wait, body))
                        continue
                    record = archive.get(operation_id)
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
                if replace is not None:
                    body = encode(replace._replace(incarnation=self._incarnation))
                elif len(body) > entry_bytes_max and command.metadata:
                    body = encode(with_metadata(command, without_trace(command.metadata)))
                if len(body) > entry_bytes_max:  # Refuse only this command, or the core would refuse the whole batch.
                    self._frames.refused([key], "TOO_LARGE", "")
                else:
                    keys.append(key)
                    data.append(with_receipt(body, receipts[operation_id], entry_bytes_max) if receipts else body)
                    commands.append(command if record is None else None)
            # The archive cannot be read, so this node cannot tell whether the id is known. The node stops at the end of
            # the turn, so send the client to another node.
            except StorageError:
                self._frames.answer_all([key], AnswerStatus.RETRY, "NOT_LEADER", "")
            except Exception as error:
                self._failed(key, error, committed=record is not None)
        if keys and (self._frames.draining or self.policy.may_halt()):
            # The whole frame is retried, so that lanes keep their order.
            self._frames.answer_all(keys, AnswerStatus.RETRY, "NOT_LEADER", "")
        elif keys:
            self._admit(keys, data, commands, rows=receipts is not None)
        if self._frames.answers or len(keys) < len(requests):  # A repeat may now wait for an outcome that is held back.
            self._turn_or_flush()

    def _admit(self, keys: list[Key], data: list[bytes], commands: list[Command | None], *, rows: bool) -> None:
        if self._loop.raft.role is _LEADER:  # Only the leader checks backlog limits. Other nodes refuse all proposals.
            if halt := self.policy.halt():
                refusals = dict.fromkeys(range(len(keys)), f"the cluster has halted: {halt.message}")
            else:
                refusals = self.admission.admit(keys, commands, self._loop.cluster_time_ns(), rows=rows)
            keys, data = self._frames.without(refusals, keys, data)
        if keys:
            self._loop.propose(EntryKind.OUTBOX, data, self._submissions, keys)

    def _repeat_when_current(self, connection: Connection, request: SubmitRequest) -> None:
        """Answer a replay of a failed command only after a linearizable read, since the command may have been
        redriven."""

        def read(_: None, error: BaseException | None) -> None:
            if error is None:
                self._repeat(connection, request, confirmed=True)
                return
            raft = self._loop.raft
            leader = "" if raft.role is _LEADER else raft.leader
            self._frames.refused([(connection, request.request_id, request.wait)], "NOT_LEADER", leader)

        self._reads.read(lambda: None, read)

    def _repeat(self, connection: Connection, request: SubmitRequest, *, confirmed: bool = False) -> None:
        def look_up() -> None:
            if connection not in self._gone:
                self.submit(connection, [request], may_read=True, confirmed=confirmed)

        if not self._repeats.offer(look_up, (request.data,)):
            self._frames.overloaded(connection, [request])

    def refusal(self, command: Command) -> FencepostError | None:
        """The error with which the applied state would refuse this command."""
        known = self._machine.commands.get(command.operation_id)
        if known is None:
            return expired_error(command.operation_id) if is_expired(self._machine, command.operation_id) else None
        return None if known.is_command(command) else reused_error(known)

    def is_archived(self, operation_id: str) -> bool:
        """Whether :meth:`refusal` has to read the disk."""
        return self._machine.archive.may_hold(operation_id)

    def knows(self, operation_id: str) -> bool:
        return operation_id in self._machine.commands
