"""The error of a proposal whose first try may have been executed, and whose second try was refused."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.api.proposals.envelope import Envelope, ProposalRetention, encode_envelope
from fencepost.base.errors import (
    ClusterMismatch,
    CommandInvalid,
    FencepostError,
    OperationIdExpired,
    OperationIdReused,
    OutcomeUnknown,
)
from fencepost.base.principal import PermissionDenied
from fencepost.outbox.requests import Answer, AnswerStatus
from fencepost.raft.core.events import Role
from fencepost.server.calls.submitting import Submissions


class LeaderThatIsReplaced:
    """A local connection whose node accepts a proposal, loses leadership, and reports an unknown outcome."""

    def __init__(self, raft: Any) -> None:
        self._raft = raft

    def propose(self, data: bytes) -> asyncio.Future[Answer]:
        self._raft.role = Role.FOLLOWER
        future: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        future.set_result(Answer(1, int(AnswerStatus.UNKNOWN), 0, 0, False, "", b"", "LEADERSHIP_LOST", ""))
        return future

    def close(self, error: FencepostError) -> None: ...


class OthersThatRefuse:
    """A client whose attempts to reach the leader are refused."""

    def __init__(self, error: FencepostError) -> None:
        self._error = error

    async def _propose(self, data: bytes, operation_id: str, timeout_s: float) -> Answer:
        raise self._error

    async def close(self) -> None: ...


async def proposed(second: FencepostError) -> object:
    raft = SimpleNamespace(role=Role.LEADER, commit_index=1)
    composed: Any = SimpleNamespace(
        clock=None,
        directory=SimpleNamespace(entropy=None),
        loop=SimpleNamespace(raft=raft),
        client=lambda: OthersThatRefuse(second),
    )
    connection: Any = LeaderThatIsReplaced(raft)
    submissions = Submissions(composed, connection, asyncio.get_running_loop(), None, timeout_s=5.0)
    try:
        return await submissions.propose(
            encode_envelope(Envelope("op-1", ProposalRetention(), b"x")), "op-1", MsgpackCodec(), None
        )
    finally:
        await submissions.end(second)


@pytest.mark.scenario("S44")
@pytest.mark.parametrize("refusal", [ClusterMismatch, PermissionDenied, CommandInvalid, OperationIdExpired])
def test_outcome_stays_unknown_if_the_retrys_connection_is_refused(refusal) -> None:
    with pytest.raises(OutcomeUnknown, match="op-1 may have been executed"):
        asyncio.run(proposed(refusal("no")))


def test_reused_id_error_is_raised_even_after_a_try_of_unknown_outcome() -> None:
    with pytest.raises(OperationIdReused):
        asyncio.run(proposed(OperationIdReused("belongs to another command")))
