"""Appends the proposals of programs and clients to the log, and answers them with their results."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from ..api.frames import Frames
from ..base.errors import Busy, CommandInvalid
from ..outbox.requests import Answer, AnswerStatus, Connection, Key, ProposeRequest, Wait, WritePolicy
from ..outbox.service.admission import Admission
from ..outbox.state.codec import PAYLOAD_BYTES_MAX
from ..raft.core.entry import Entry, new_tuple
from ..raft.core.events import Role
from ..raft.node.calls import request_failure
from ..raft.node.loop import RaftLoop
from ..raft.node.waiters.proposals import ProposalSink
from .applying.applier import ProposalApplier

AWAITED_NS = 100_000_000
"""For this long after a forwarded proposal, outcomes are not held back, since its node may be waiting for them."""

_DONE, _UNTIL_DONE = int(AnswerStatus.DONE), int(Wait.DONE)


@dataclass(kw_only=True, eq=False)
class ProposalService(ProposalSink):
    """Turns each frame of proposals into one batch of entries."""

    loop: RaftLoop
    frames: Frames
    policy: WritePolicy
    applier: ProposalApplier[Any, Any] | None
    admits: Callable[[bytes], bool]
    """Returns False for a proposal that is for the next leader, and raises an error to refuse one."""
    append: Callable[[list[bytes], ProposalSink, list[Key]], None]
    """With ``apply_on="leader"``, this runs the proposals before it appends them."""
    admission: Admission
    """The outbox's limits, which are checked only for proposals that are expected to enqueue commands."""
    _has_reserved: bool = False
    _awaited_until: int = 0

    def is_outcome_awaited(self) -> bool:
        return self.loop.now() < self._awaited_until

    def propose(self, connection: Connection, requests: list[ProposeRequest], checked: bool) -> None:
        keys, data = self._acceptable(connection, requests, checked)
        if not keys:
            return
        frames, leads = self.frames, self.loop.raft.role is Role.LEADER
        if frames.draining or self.policy.may_halt():
            frames.answer_all(keys, AnswerStatus.RETRY, "NOT_LEADER", "")
        elif leads and (halt := self.policy.halt()):
            frames.answer_all(keys, AnswerStatus.RETRY, "BUSY", f"the cluster has halted: {halt.message}")
        else:
            if leads and self.applier and any(demands := self.applier.demands_of(data)):
                self._has_reserved = True
                refusals = self.admission.admit_proposals(keys, demands, self.loop.cluster_time_ns())
                keys, data = frames.without(refusals, keys, data)
                if not checked:
                    self._awaited_until = self.loop.now() + AWAITED_NS
            if keys:
                self.append(data, self, keys)

    def _acceptable(
        self, connection: Connection, requests: list[ProposeRequest], checked: bool
    ) -> tuple[list[Key], list[bytes]]:
        """Answer the proposals that must not enter the log, and return the others."""
        check = None if checked else self.loop.applier.check_proposal
        keys: list[Key] = []
        data: list[bytes] = []
        frames, entry_bytes_max = self.frames, self.loop.raft.options.entry_bytes_max
        for request_id, body in requests:
            key = (connection, request_id, _UNTIL_DONE)
            if len(body) > PAYLOAD_BYTES_MAX:
                error = CommandInvalid(f"entry of {len(body)} bytes; the limit is {PAYLOAD_BYTES_MAX} bytes")
                frames.refuse(connection, request_id, error)
                continue
            if len(body) > entry_bytes_max:
                frames.refused([key], "TOO_LARGE", "")
                continue
            try:
                if check is not None:
                    body = check(body)
                admitted = self.admits(body)
            except Busy as busy:
                frames.answer_all([key], AnswerStatus.RETRY, "BUSY", busy.message)
            except Exception as failure:
                frames.refuse(connection, request_id, request_failure("propose", failure))
            else:
                if admitted:
                    keys.append(key)
                    data.append(body)
                else:
                    frames.refused([key], "NOT_LEADER", "")
        return keys, data

    def _release(self, keys: Sequence[Key]) -> None:
        if self._has_reserved:
            self.admission.release(keys)

    # -- ProposalSink -----------------------------------------------------------------------------

    def applied(self, keys: Sequence[Key], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self._release(keys)
        answers = self.frames.answers
        for (connection, request_id, _), entry, result in zip(keys, entries, results, strict=True):
            body = result if type(result) is bytes else b""
            fields = (request_id, _DONE, entry.index, entry.term, False, "", body, "", "")
            answers[connection].append(new_tuple(Answer, fields))

    def refused(self, keys: Sequence[Key], code: str, leader: str) -> None:
        self._release(keys)
        self.frames.refused(keys, code, leader)

    def lost(self, keys: Sequence[Key]) -> None:
        self._release(keys)
        self.frames.lost(keys)

    def unknown(self, keys: Sequence[Key]) -> None:
        self._release(keys)
        self.frames.unknown(keys)
