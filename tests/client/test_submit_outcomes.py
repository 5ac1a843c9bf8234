"""What the client reports when a node is busy, loses its leadership or does not reply (docs/lifecycle.md)."""

import asyncio
import shlex

import pytest

from fencepost.base.errors import Busy, LeadershipLost, Outcome, OutcomeUnknown
from fencepost.outbox.requests import Answer, AnswerStatus, Connection, SubmitRequest
from fencepost.outbox.state.codec import encode
from fencepost.outbox.state.command_state import CommandState

from ..transport.world import (
    DEADLINE_S,
    FakeNode,
    Proxy,
    answering,
    command,
    done,
    follow,
    silent,
)
from .submit_helpers import BUSY, UNKNOWN, client_of

pytestmark = pytest.mark.slow

LOST = answering(AnswerStatus.RETRY, "LEADERSHIP_LOST")


# -- busy, lost, unknown --------------------------------------------------------------------------


@pytest.mark.parametrize("script", [BUSY, LOST, UNKNOWN])
async def test_retry_uses_same_id(script: object) -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        node.once = [script, script]
        answer = await client.submit(command())
        assert answer.status == AnswerStatus.DONE
        assert {request.data for request in node.submissions} == {encode(command())}
        assert len(node.submissions) == 3


@pytest.mark.parametrize(
    ("script", "error", "outcome"),
    [
        (BUSY, Busy, Outcome.RETRY),
        (LOST, LeadershipLost, Outcome.RETRY),
        (UNKNOWN, OutcomeUnknown, Outcome.UNKNOWN),
        (silent, OutcomeUnknown, Outcome.UNKNOWN),
    ],
)
async def test_timeout_error_reports_known_outcome(script: object, error: type[Exception], outcome: Outcome) -> None:
    async with FakeNode(script=script) as node, client_of(node.address, timeout_s=0.4) as client:
        with pytest.raises(error) as caught:
            await client.submit(command())
        assert caught.value.outcome is outcome
        assert caught.value.tried


async def test_the_outcome_stays_unknown_if_a_later_try_is_refused() -> None:
    async with FakeNode(script=follow) as node, client_of(node.address, timeout_s=0.6) as client:
        node.once = [UNKNOWN]
        with pytest.raises(OutcomeUnknown) as caught:
            await client.submit(command("op-7"))
        assert len(node.submissions) > 1
        assert caught.value.next_step == "fencepost command show op-7"
        assert caught.value.exit_code == 5


async def test_command_in_doubt_fails_at_once() -> None:
    """No node knows the outcome of a command in doubt, so the client neither retries nor waits for its own timeout."""

    def in_doubt(node: FakeNode, connection: Connection, request: SubmitRequest) -> Answer:
        state = CommandState.IN_DOUBT.value
        return Answer(
            request.request_id, int(AnswerStatus.UNKNOWN), 7, 9, False, state, b"", "OUTCOME_UNKNOWN", "doubt"
        )

    async with FakeNode(script=in_doubt) as node, client_of(node.address) as client:
        with pytest.raises(OutcomeUnknown, match="doubt"):
            await client.submit(command("op-7"))
        assert len(node.submissions) == 1


async def test_the_client_switches_nodes_if_one_answers_that_the_outcome_is_unknown() -> None:
    """A partitioned node still has the running command but never learns its outcome.

    The client must move on to the new leader, which knows the outcome.
    """
    async with FakeNode("n1", script=UNKNOWN) as cut_off, FakeNode("n2", ledger=cut_off.ledger) as leader:
        async with client_of(cut_off.address, leader.address, timeout_s=5.0) as client:
            assert (await client.submit(command())).status == AnswerStatus.DONE
        assert len(cut_off.submissions) == 1


@pytest.mark.parametrize("operation_id", ["order 7; reboot", "it's", "$(id)"])
async def test_suggested_command_is_shell_quoted(operation_id: str) -> None:
    async with FakeNode(script=UNKNOWN) as node, client_of(node.address, timeout_s=0.3) as client:
        with pytest.raises(OutcomeUnknown) as caught:
            await client.submit(command(operation_id))
        assert shlex.split(caught.value.next_step) == ["fencepost", "command", "show", operation_id]


async def test_each_request_has_its_own_timeout() -> None:
    # The client's periodic check for timeouts is an hour away, so the request's own deadline must trigger a check.
    async with FakeNode(script=silent) as node, client_of(node.address, sweep_s=3600.0) as client:
        long = asyncio.ensure_future(client.submit(command("long"), timeout_s=3600.0))
        await node.changes.until(lambda: node.frames)
        async with asyncio.timeout(DEADLINE_S):
            with pytest.raises(OutcomeUnknown):
                await client.submit(command("short"), timeout_s=0.05)
        assert not long.done()
        long.cancel()


# -- lost replies ---------------------------------------------------------------------------------


@pytest.mark.scenario("S32")
async def test_lost_reply_is_retried_and_executed_once() -> None:
    async with FakeNode() as node, Proxy(node.address) as proxy, client_of(proxy.address) as client:
        await client.submit(command("before"))
        proxy.reset_on_reply = True
        answer = await client.submit(command("op-1"))
        assert answer.replayed
        assert node.ledger.effects == ["before", "op-1"]
        assert [request.data for request in node.submissions[1:]] == [encode(command("op-1"))] * 2


async def test_lost_reply_stays_unknown_after_later_refusal() -> None:
    """The client must never report "not committed, safe to retry" for a command that was executed."""
    async with FakeNode() as node, Proxy(node.address) as proxy, client_of(proxy.address, timeout_s=0.6) as client:
        await client.call("status", {}, timeout_s=DEADLINE_S)
        node.once, node.script = [done], follow
        proxy.reset_on_reply = True
        with pytest.raises(OutcomeUnknown):
            await client.submit(command())
        assert node.ledger.effects == ["op-1"]
        assert len(node.submissions) > 1


@pytest.mark.scenario("S32")
async def test_a_proposal_whose_reply_is_lost_is_unknown_and_not_repeated() -> None:
    async with FakeNode() as node, Proxy(node.address) as proxy, client_of(proxy.address) as client:
        assert (await client.propose(b"first")).status == AnswerStatus.DONE
        proxy.reset_on_reply = True
        with pytest.raises(OutcomeUnknown, match="may have been committed"):
            await client.propose(b"second")
        assert (await client.propose(b"third")).status == AnswerStatus.DONE
        assert node.proposals == [b"first", b"second", b"third"]


@pytest.mark.parametrize(("script", "tries"), [(BUSY, 2), (LOST, 2)])
async def test_a_proposal_that_was_certainly_not_appended_is_tried_again(script: object, tries: int) -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        node.once = [script]
        assert (await client.propose(b"p")).status == AnswerStatus.DONE
        assert node.proposals == [b"p"] * tries


async def test_a_proposal_of_unknown_outcome_ends_at_once() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        node.once = [UNKNOWN]
        with pytest.raises(OutcomeUnknown):
            await client.propose(b"p")
        assert node.proposals == [b"p"]


@pytest.mark.scenario("S32")
async def test_when_every_reply_is_lost_the_outcome_is_unknown() -> None:
    async with FakeNode() as node, Proxy(node.address) as proxy, client_of(proxy.address, timeout_s=0.5) as client:
        await client.call("status", {}, timeout_s=DEADLINE_S)
        proxy.reset_on_reply = True
        asked = asyncio.ensure_future(client.submit(command()))
        await node.changes.until(lambda: node.frames)
        proxy.frozen = True
        with pytest.raises(OutcomeUnknown, match="operation op-1 may have been executed"):
            await asked
        assert node.ledger.effects == ["op-1"]
