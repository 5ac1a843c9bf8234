"""Admin calls to nodes, and ``submit_many``."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from fencepost.api.commands import CancelCommand
from fencepost.base.errors import (
    CommandInvalid,
    ConfigurationError,
    FencepostError,
    NoEndpoint,
    NoLeader,
    OutcomeUnknown,
)
from fencepost.client.api import Client
from fencepost.outbox.requests import Answer, AnswerStatus
from fencepost.outbox.state.codec import Command

from ..transport.peer_world import until
from ..transport.world import DEADLINE_S, Changes, FakeNode, Proxy, answering, command, done, silent, unused_address


def client_of(*addresses: str, timeout_s: float = DEADLINE_S) -> Client:
    return Client(addresses, timeout_s=timeout_s, sweep_s=0.05)


# -- calls ----------------------------------------------------------------------------------------


async def test_call_returns_reply_body() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        body = await client.call("command.get", {"id": "a", "limit": 3})
        assert body == {"method": "command.get", "parameters": {"id": "a", "limit": 3}, "node_id": "n1"}


async def test_call_raises_node_error() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        with pytest.raises(FencepostError, match="failed on purpose") as caught:
            await client.call("fail", {})
        assert caught.value.next_step == "nothing"


async def test_concurrent_calls_get_their_own_replies() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        bodies = await asyncio.gather(*(client.call("m", {"n": n}) for n in range(50)))
        assert [body["parameters"]["n"] for body in bodies] == list(range(50))


async def test_call_goes_to_the_first_node_that_answers() -> None:
    dead = unused_address()
    async with FakeNode() as node, client_of(dead, node.address) as client:
        assert (await client.call("m", {}))["node_id"] == "n1"


async def test_call_to_one_endpoint_does_not_fail_over() -> None:
    dead = unused_address()
    async with FakeNode("n1") as one, FakeNode("n2") as two, client_of(one.address, two.address, dead) as client:
        assert (await client.call("m", {}, endpoint=two.address))["node_id"] == "n2"
        with pytest.raises(NoEndpoint, match="connection refused"):
            await client.call("m", {}, endpoint=dead)
        assert one.calls == []
        with pytest.raises(ConfigurationError):
            await client.call("m", {}, endpoint="nonsense")


async def test_unreachable_cluster_fails_call_at_once() -> None:
    addresses = [unused_address() for _ in range(2)]
    async with client_of(*addresses) as client:
        with pytest.raises(NoEndpoint) as caught:
            await client.call("status", {})
        assert list(caught.value.tried) == [f"{address}  connection refused" for address in addresses]


async def test_lost_call_is_retried_on_another_node() -> None:
    async with (
        FakeNode("n1") as one,
        FakeNode("n2") as two,
        Proxy(one.address) as proxy,
        client_of(proxy.address, two.address) as client,
    ):
        await client.call("m", {})
        proxy.reset_on_reply = True
        assert (await client.call("m", {"again": True}))["node_id"] == "n2"
        assert ("m", {"again": True}) in one.calls


async def test_lost_write_call_has_unknown_outcome() -> None:
    async with (
        FakeNode("n1") as one,
        FakeNode("n2") as two,
        Proxy(one.address) as proxy,
        client_of(proxy.address, two.address) as client,
    ):
        await client.call("m", {})
        proxy.reset_on_reply = True
        with pytest.raises(OutcomeUnknown, match="may have been executed"):
            await client.call("transfer", {}, idempotent=False)
        assert two.calls == []


@pytest.mark.parametrize("addressed", [True, False])
async def test_lost_reply_to_repeatable_write_has_unknown_outcome(addressed: bool) -> None:
    async with FakeNode() as node, Proxy(node.address) as proxy, client_of(proxy.address) as client:
        await client.call("m", {})
        proxy.reset_on_reply = True
        with pytest.raises(OutcomeUnknown, match="may have been executed"):
            await client.ask(CancelCommand("a"), endpoint=proxy.address if addressed else None, leader=False)
        assert node.calls[-1][0] == "command.cancel"


@pytest.mark.parametrize(("idempotent", "error"), [(True, NoEndpoint), (False, OutcomeUnknown)])
async def test_unanswered_call_times_out(idempotent: bool, error: type[Exception]) -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        await client.call("status", {})  # Connect first, so that the call is sent before it can time out.
        node.answer_calls = False
        with pytest.raises(error, match=r"within 0\.2 s"):
            await client.call("m", {}, timeout_s=0.2, idempotent=idempotent)


async def test_call_to_silent_node_fails() -> None:
    async with FakeNode() as node, Proxy(node.address) as proxy, client_of(proxy.address) as client:
        await client.call("m", {})
        proxy.frozen = True
        with pytest.raises(NoEndpoint):
            await client.call("m", {}, endpoint=proxy.address)


async def test_abandoned_handshake_closes_socket() -> None:
    async with Proxy("127.0.0.1:1") as proxy:
        proxy.hold = True
        async with Client([proxy.address], connect_timeout_s=0.05) as client:
            with pytest.raises(NoEndpoint, match="no answer in time"):
                await client.call("m", {}, endpoint=proxy.address)
            await until(lambda: proxy.connections and not proxy.sides, "the socket is closed")


async def test_leader_is_found_from_node_status() -> None:
    async with FakeNode("n1") as follower, FakeNode("n2") as leader:
        follower.hint = leader.address
        leader.role = "leader"
        async with client_of(follower.address) as client:
            assert (await client.call("m", {}, leader=True))["node_id"] == "n2"


async def test_call_without_leader_raises_no_leader() -> None:
    async with FakeNode("n1") as one, FakeNode("n2") as two:
        one.hint = two.address  # The hint names a node that no longer leads.
        async with client_of(one.address, two.address, timeout_s=0.4) as client:
            with pytest.raises(NoLeader):
                await client.call("m", {}, leader=True)
    async with client_of(unused_address()) as client:
        with pytest.raises(NoEndpoint):
            await client.call("m", {}, leader=True)


async def test_call_waits_for_a_new_leader_while_followers_still_name_the_dead_one() -> None:
    """Followers name the dead leader until they time out. They are reachable, so NO_ENDPOINT would be wrong."""
    dead = unused_address()
    async with FakeNode("n1") as one, FakeNode("n2") as two:
        one.hint = two.hint = dead
        async with client_of(one.address, two.address) as client:
            asked = asyncio.create_task(client.call("m", {}, leader=True))
            await one.changes.until(lambda: len(one.calls) > 2, "asked again and again")
            two.role = "leader"
            assert (await asked)["node_id"] == "n2"


async def test_unsent_call_is_reported_as_not_executed() -> None:
    async with FakeNode("n1") as node, client_of(node.address) as client:
        await client.call("status", {})  # Connecting must not use up the short timeout.
        with pytest.raises(NoLeader, match="no leader answered"):
            await client.call("m", {}, leader=True, idempotent=False, timeout_s=0.3)
        assert {method for method, _ in node.calls} == {"status"}
        node.role = "leader"
        node.silent_about.add("m")
        with pytest.raises(OutcomeUnknown, match="may have been executed"):
            await client.call("m", {}, leader=True, idempotent=False, timeout_s=0.3)


async def test_call_all_returns_each_reply_or_error() -> None:
    dead = unused_address()
    async with FakeNode("n1") as one, FakeNode("n2") as two, client_of(one.address, dead, two.address) as client:
        answers: dict[str, Any] = await client.call_all("m", {})
        assert list(answers) == [one.address, dead, two.address]
        assert [answers[node.address]["node_id"] for node in (one, two)] == ["n1", "n2"]
        assert isinstance(answers[dead], NoEndpoint)


# -- submit_many ----------------------------------------------------------------------------------


async def test_submit_many_limits_the_commands_in_flight() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        most = 0

        def source() -> Iterator[Command]:
            nonlocal most
            for number in range(500):
                most = max(most, number - len(node.ledger.effects))
                yield command(f"op-{number}")

        seen = [(c.operation_id, a) async for c, a in client.submit_many(source(), window=32)]
        assert sorted(name for name, _ in seen) == sorted(f"op-{n}" for n in range(500))
        assert all(isinstance(a, Answer) and a.status == AnswerStatus.DONE for _, a in seen)
        assert 1 < most <= 32


async def test_submit_many_yields_answers_while_it_still_reads_an_async_iterable() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        answered = Changes()
        taken: list[str] = []

        async def source() -> AsyncIterator[Command]:
            for number in range(5):
                yield command(f"op-{number}")
                # Produce the next command only after this one's answer has been yielded.
                await answered.until(lambda number=number: len(taken) > number)

        async for c, _ in client.submit_many(source()):
            taken.append(c.operation_id)
            answered.notify()
        assert taken == [f"op-{n}" for n in range(5)]


async def test_a_bad_command_among_many_is_yielded_with_its_error() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        node.once = [done, answering(AnswerStatus.REFUSED, "OPERATION_ID_REUSED")]
        results = {
            c.operation_id: a
            async for c, a in client.submit_many([command("a"), command("b"), command(""), command("c")])
        }
        assert isinstance(results[""], CommandInvalid)
        assert [type(results[name]).__name__ for name in "abc"] == ["Answer", "OperationIdReused", "Answer"]


async def test_an_error_in_the_iterable_of_commands_is_raised_after_earlier_results() -> None:
    async with FakeNode() as node, client_of(node.address) as client:

        def source() -> Iterator[Command]:
            yield command("a")
            raise ZeroDivisionError("line 2 of the file")

        async def asynchronous() -> AsyncIterator[Command]:
            for found in source():
                yield found

        for commands in (source(), asynchronous()):
            stream = client.submit_many(commands)
            found, _ = await anext(stream)
            assert found.operation_id == "a"
            with pytest.raises(ZeroDivisionError, match="line 2"):
                await anext(stream)


async def test_leaving_early_cancels_pending_commands() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        node.once = [done]
        node.script = silent

        async def endless() -> AsyncIterator[Command]:
            number = 0
            while True:
                yield command(f"op-{number}")
                number += 1

        stream = client.submit_many(endless(), window=8)
        async for found, _ in stream:
            assert found.operation_id == "op-0"
            break
        await stream.aclose()
        assert not [request for request in client._engines.current()._table.values() if not request.future.done()]


async def test_submit_many_yields_nothing_for_an_empty_iterable() -> None:
    async with client_of(unused_address()) as client:
        assert [x async for x in client.submit_many([])] == []


async def test_identity_that_times_out_before_any_endpoint_has_answered_blames_no_leader():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with Client([f"127.0.0.1:{silent.getsockname()[1]}"]) as client:
            with pytest.raises(NoEndpoint):
                await client.identity(timeout_s=0.01)
