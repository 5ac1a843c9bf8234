"""What the client reports, and retains, when requests fail."""

import asyncio
import threading

import pytest

from fencepost.base.errors import CommandInvalid, NoEndpoint, OperationIdExpired, OutcomeUnknown
from fencepost.base.principal import PermissionDenied, Unauthenticated
from fencepost.client.api import Client
from fencepost.outbox.requests import AnswerStatus
from fencepost.transport.address import ThreadResolver

from ..transport.world import FakeNode, Proxy, answering, command, unused_address


@pytest.mark.parametrize("addressed", [True, False])
async def test_a_call_that_times_out_while_connecting_was_not_executed(addressed):
    async with Proxy(unused_address()) as proxy, Client([proxy.address], timeout_s=0.05) as client:
        proxy.hold = True
        with pytest.raises(NoEndpoint):
            await client.call("m", {}, endpoint=proxy.address if addressed else None, idempotent=False)


async def test_an_unanswered_cancel_has_an_unknown_outcome():
    async with FakeNode() as node, Client([node.address]) as client:
        node.role = "leader"
        node.silent_about.add("command.cancel")
        cancelling = asyncio.create_task(client.cancel("op-1"))
        await node.changes.until(lambda: "command.cancel" in dict(node.calls))
        await node.listener.close()
        with pytest.raises(OutcomeUnknown):
            await cancelling


@pytest.mark.parametrize("denial", [PermissionDenied, Unauthenticated, CommandInvalid, OperationIdExpired])
async def test_the_outcome_stays_unknown_if_the_retry_is_denied_access(denial):
    async with FakeNode() as node, Client([node.address]) as client:
        node.role = "leader"
        node.once.append(answering(AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN"))
        node.script = answering(AnswerStatus.REFUSED, denial.code)
        with pytest.raises(OutcomeUnknown):
            await client.submit(command("retried"))
        assert len(node.submissions) == 2
        with pytest.raises(denial):
            await client.submit(command("new"))


async def test_expired_requests_are_released_while_the_cluster_is_down():
    async with Client([unused_address()], timeout_s=0.01) as client:
        with pytest.raises(NoEndpoint):
            await client.submit(command())
        assert not client._engines.current().waiting


async def test_a_call_skips_a_member_that_was_forgotten_meanwhile():
    async with FakeNode() as node, FakeNode("n2") as former, Client([node.address]) as client:
        endpoints = client._engines.current().endpoints
        endpoints.learn_members({"n2": former.address}, "", complete=True)
        node.answer_calls = False
        calling = asyncio.create_task(client.call("m", {}))
        await node.changes.until(lambda: node.calls)
        endpoints.learn_members({}, "", complete=True)
        await node.listener.close()
        with pytest.raises(NoEndpoint):
            await calling
        assert endpoints.rotation() == list(endpoints)


async def test_the_size_of_a_proposal_is_measured_in_bytes():
    async with FakeNode() as node, Client([node.address]) as client:
        with pytest.raises(CommandInvalid, match="2097152 bytes"):
            await client.propose(memoryview(bytes(2 << 20)).cast("Q"))


async def test_a_name_resolves_again_after_a_thread_could_not_start(monkeypatch):
    def exhausted(thread):
        raise RuntimeError("can't start new thread")

    resolver = ThreadResolver(lambda host, port: [("127.0.0.1", port)])
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", exhausted)
        with pytest.raises(OSError, match="new thread"):
            await resolver.resolve("n1", 7101)
    assert await resolver.resolve("n1", 7101) == [("127.0.0.1", 7101)]


async def test_a_denied_retry_leaves_an_unanswered_cancel_unknown():
    class DeniesTheRetry(FakeNode):
        def call(self, connection, request_id, method, parameters):
            if method != "command.cancel":
                super().call(connection, request_id, method, parameters)
            elif self.silent_about:
                self.silent_about.clear()
                connection.abort("lost before the reply")
            else:
                connection.reply_error(request_id, PermissionDenied("the right was revoked"))

    async with DeniesTheRetry() as node, Client([node.address]) as client:
        node.role = "leader"
        node.silent_about.add("command.cancel")
        with pytest.raises(OutcomeUnknown, match="the right was revoked"):
            await client.cancel("op-1")
