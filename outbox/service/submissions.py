"""Handles client requests (``ports.RequestHandler``): submissions, plain proposals and admin calls.

A frame of requests becomes one batch of proposals.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from ...base.errors import Busy, CommandInvalid, FencepostError, NotLeader, StorageError
from ...base.levels import METADATA_LEVEL, REPLACEMENT_LEVEL
from ...base.metadata import without_trace
from ...raft.core.entry import EntryKind
from ...raft.core.events import Role
from ...raft.core.level import LevelTooLow
from ...raft.node.budget import WorkQueue
from ...raft.node.calls import request_failure
from ...raft.node.loop import RaftLoop
from ...raft.node.reads import LocalReads
from ...raft.node.waiters.proposals import ProposalSink
from ..requests import AnswerStatus, Connection, ProposeRequest, SubmitRequest, Wait
from ..state.backlog_limits import Limits
from ..state.codec import (
    PAYLOAD_BYTES_MAX,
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
from ..status import Cause
from .admission import Admission, Demand
from .answers import ClientAnswers, Key, expired_error, reused_error

LANE_READS_MAX = 256
"""For this many commands with a lane, a frame reads the archive at once instead of leaving that to a later turn.

The archive's check in memory takes a new id for a known one now and then. Put off, that command would lose its place.
"""
AWAITED_NS = 100_000_000
"""Outcomes are not held back for this long after a forwarded proposal, because its node may wait for its commands."""

_UNTIL_DONE = int(Wait.DONE)
_DEAD, _LEADER = CommandState.DEAD, Role.LEADER
_body = itemgetter(-1)


class WritePolicy(Protocol):
    """What decides, beside the backlog's limits, whether a write may go into the log."""

    def admits(self, proposal: bytes, /) -> bool:
        """Returns False for a proposal that is for the next leader, and raises an error to refuse one."""

    def demands_of(self, proposals: list[bytes]) -> Sequence[Demand]:
        """What each of these proposals is expected to enqueue; empty if the machine has never enqueued anything."""

    def demand_of_endings(self, effect: str) -> Demand:
        """What the machine is expected to enqueue for one such ending."""

    def halt(self) -> Cause | None:
        """Why this log may be given up for another one, which would lose the writes that it acknowledges now."""

    def may_halt(self) -> bool:
        """Whether that is not known yet. Clients then try again, as they do during an election."""


class ClientService(ClientAnswers):
    """Turns client frames into proposals. Its base class turns applied entries into answers."""

    def __init__(
        self,
        *,
        loop: RaftLoop,
        machine: OutboxMachine,
        incarnation: int,
        leader_address: Callable[[str], str],
        require_level: Callable[[str, int], None],
        limits: Callable[[str], Limits | None],
        policy: WritePolicy,
        append_proposals: Callable[[list[bytes], ProposalSink, list[Key]], None],
        reads: LocalReads,
        call: Callable[[Connection, int, str, dict[str, Any]], None],
    ) -> None:
        super().__init__(
            loop, machine, incarnation, leader_address, Admission(machine, limits, policy.demand_of_endings)
        )
        self._require_level = require_level
        self.reads = reads
        self._call = call
        self._frames = WorkQueue(loop)
        """The queue of incoming frames, each of which holds a batch of a client's submissions.

        A frame's commands are proposed together and in order. If a change of leader truncates the log, it can then drop
        only the frame's last commands. Losing a command from the middle would break the order of its lane.
        """
        self._repeats = WorkQueue(loop)
        """The queue of submissions whose id is in the archive.

        They add nothing to the log, so new commands may go first.
        """
        self.policy = policy
        self.receipts: WeakKeyDictionary[Connection, Mapping[str, bytes]] = WeakKeyDictionary()
        """For a relay's connection, the receipts of its commands by operation id. No client can send a receipt."""
        self.draining = False
        self._append_proposals = append_proposals
        """Appends proposals. With ``apply_on="leader"``, the leader runs them first, so a node can replace this."""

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
        keys: list[Key] = []
        data: list[bytes] = []
        commands: list[Command | None] = []
        shards, archive = self._machine.by_id.parts, self._machine.archive
        entry_bytes_max = self._loop.raft.options.entry_bytes_max
        low_level, level_unknown = self._machine.level < METADATA_LEVEL, False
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
                    level_unknown |= not self._knows_level("replacing a command", REPLACEMENT_LEVEL)
                    body = encode(replace._replace(incarnation=self._incarnation))
                elif (low_level or len(body) > entry_bytes_max) and command.metadata:
                    if low_level and not self._check_level(command):
                        level_unknown = True
                    body = encode(with_metadata(command, without_trace(command.metadata)))
                if len(body) > entry_bytes_max:  # Refuse only this command, or the core would refuse the whole batch.
                    self.refused([key], "TOO_LARGE", "")
                else:
                    keys.append(key)
                    data.append(with_receipt(body, receipts[operation_id], entry_bytes_max) if receipts else body)
                    commands.append(command if record is None else None)
            # The archive cannot be read, so this node cannot tell whether the id is known. The node stops at the end of
            # the turn, so send the client to another node.
            except StorageError:
                self.answer_all([key], AnswerStatus.RETRY, "NOT_LEADER", "")
            except Exception as error:
                self._failed(key, error, committed=record is not None)
        if keys and (self.draining or level_unknown or self.policy.may_halt()):
            # The whole frame is retried, so that lanes keep their order.
            self.answer_all(keys, AnswerStatus.RETRY, "NOT_LEADER", "")
        elif keys:
            self._admit(keys, data, commands, rows=receipts is not None)
        if self._answers or len(keys) < len(requests):  # A repeat may now wait for an outcome that is held back.
            self._turn_or_flush()

    def _admit(self, keys: list[Key], data: list[bytes], commands: list[Command | None], *, rows: bool) -> None:
        if self._loop.raft.role is _LEADER:  # Only the leader checks backlog limits. Other nodes refuse all proposals.
            if halt := self.policy.halt():
                refusals = dict.fromkeys(range(len(keys)), f"the cluster has halted: {halt.message}")
            else:
                refusals = self.admission.admit(keys, commands, self._loop.cluster_time_ns(), rows=rows)
            keys, data = self._without(refusals, keys, data)
        if keys:
            self._loop.propose(EntryKind.OUTBOX, data, self._submissions, keys)

    def _without(self, refusals: dict[int, str], keys: list[Key], data: list[bytes]) -> tuple[list[Key], list[bytes]]:
        """Answer the refused requests, and return the others."""
        for position, reason in refusals.items():
            self.answer_all([keys[position]], AnswerStatus.RETRY, "BUSY", reason)
        if refusals:
            keys = [key for position, key in enumerate(keys) if position not in refusals]
            data = [body for position, body in enumerate(data) if position not in refusals]
        return keys, data

    def _check_level(self, command: Command) -> bool:
        """Check a command that has metadata while the cluster's feature level is too low for metadata.

        Returns True if the metadata is only a trace context, which can be dropped, and False if this node cannot tell
        the level yet. Raises :class:`LevelTooLow` for any other metadata.
        """
        if not without_trace(command.metadata):
            raft = self._loop.raft
            return raft.role is not _LEADER or self._loop.applier.last_applied >= raft.term_start_index
        return self._knows_level("metadata", METADATA_LEVEL)

    def _knows_level(self, feature: str, level: int) -> bool:
        """Raises :class:`LevelTooLow`. Returns False if this node cannot tell, as on a follower."""
        try:
            self._require_level(feature, level)
        except NotLeader:
            return False
        return True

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
        keys: list[Key] = []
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
                        body = check(body)
                    admitted = self.policy.admits(body)
                except Busy as busy:
                    self.answer_all([(connection, request_id, _UNTIL_DONE)], AnswerStatus.RETRY, "BUSY", busy.message)
                    continue
                except Exception as failure:
                    self._refuse(connection, request_id, request_failure("propose", failure))
                    continue
                if admitted:
                    keys.append((connection, request_id, _UNTIL_DONE))
                    data.append(body)
                else:
                    self.refused([(connection, request_id, _UNTIL_DONE)], "NOT_LEADER", "")
        if keys and (self.draining or self.policy.may_halt()):
            self.answer_all(keys, AnswerStatus.RETRY, "NOT_LEADER", "")
        elif keys and self._loop.raft.role is _LEADER and (halt := self.policy.halt()):
            self.answer_all(keys, AnswerStatus.RETRY, "BUSY", f"the cluster has halted: {halt.message}")
        else:
            if self._loop.raft.role is _LEADER and any(demands := self.policy.demands_of(data)):
                refusals = self.admission.admit_proposals(keys, demands, self._loop.cluster_time_ns())
                keys, data = self._without(refusals, keys, data)
                if not checked:
                    self._awaited_until = self._loop.now() + AWAITED_NS
            if keys:
                self._append_proposals(data, self._proposals, keys)
        if self._answers:
            self._turn_or_flush()

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None:
        self._call(connection, request_id, method, parameters)

    def refusal(self, command: Command) -> FencepostError | None:
        """The error with which the applied state would refuse this command."""
        known = self._machine.commands.get(command.operation_id)
        if known is None:
            if self._machine.level < METADATA_LEVEL and command.metadata:
                try:
                    self._check_level(command)
                except LevelTooLow as error:
                    return error
            return expired_error(command.operation_id) if is_expired(self._machine, command.operation_id) else None
        return None if known.is_command(command) else reused_error(known)

    def is_archived(self, operation_id: str) -> bool:
        """Whether :meth:`refusal` has to read the disk."""
        return self._machine.archive.may_hold(operation_id)

    def knows(self, operation_id: str) -> bool:
        return operation_id in self._machine.commands
