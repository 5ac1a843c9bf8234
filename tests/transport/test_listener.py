"""The client port: limits on unidentified connections and slow clients, and closing."""

import asyncio

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.client.api import Client
from fencepost.outbox.requests import Answer, AnswerStatus, SubmitRequest
from fencepost.transport import listener
from fencepost.transport.acceptor import Acceptor
from fencepost.transport.door import Door
from fencepost.transport.wire import codec
from fencepost.transport.wire.codec import Hello
from fencepost.transport.wire.handshake import hello_of_client, hello_to_peer

from .listener_helpers import HELLO, STRANGERS, LimitedNode, bodies, connections_of
from .peer_world import FakeResolver
from .samples import local_node
from .world import DEADLINE_S, FakeNode, RawClient, command, silent, unused_address


@pytest.mark.parametrize("sent", STRANGERS.values(), ids=STRANGERS.keys())
async def test_invalid_connection_is_closed_and_others_are_served(sent: bytes) -> None:
    async with LimitedNode() as node, Client([node.address]) as client:
        raw = await RawClient.to(node.address)
        raw.send(sent)
        await raw.until_closed()
        assert node.lines.names() == ["frame_invalid"]
        assert (await client.submit(command())).index == 1


@pytest.mark.parametrize("sent", [b"", HELLO[:1], HELLO[:16], HELLO[:-1]])
async def test_unfinished_handshake_times_out(sent: bytes) -> None:
    async with LimitedNode() as node:
        raw = await RawClient.to(node.address)
        raw.send(sent)
        await raw.until_closed()
        assert node.lines.names() == ["handshake_not_finished"]
        assert node.gone == []


@pytest.mark.scenario("S37")
async def test_slow_handshake_does_not_extend_deadline() -> None:
    async with LimitedNode() as node:
        raw = await RawClient.to(node.address)
        for at in range(len(HELLO) - 1):
            raw.send(HELLO[at : at + 1])
            done, _ = await asyncio.wait({raw.lost}, timeout=0.05)
            if done:
                break
        await raw.until_closed()
        assert node.lines.names() == ["handshake_not_finished"]


@pytest.mark.scenario("S37")
async def test_flood_of_garbage_logs_one_line() -> None:
    async with LimitedNode() as node:
        for _ in range(50):
            raw = await RawClient.to(node.address)
            raw.send(b"GET / HTTP/1.0\r\n\r\n")
            await raw.until_closed()
        assert node.lines.names() == ["frame_invalid"]


@pytest.mark.scenario("S37")
async def test_connections_idle_in_their_handshake_are_evicted_to_make_room_for_clients() -> None:
    async with LimitedNode(connections_max=8, sweep_s=60.0) as node:
        idle = [await RawClient.to(node.address) for _ in range(40)]
        async with Client([node.address]) as client:
            assert (await client.submit(command())).index == 1
            assert len(node.listener.connections) <= 8
            # The oldest idle connection was evicted.
            await idle[0].until_closed()
        for raw in idle:
            raw.close()


async def test_established_clients_are_not_evicted() -> None:
    async with LimitedNode(connections_max=1) as node, Client([node.address]) as client:
        await client.call("status", {})
        late = await RawClient.to(node.address)
        late.send(HELLO)
        await late.until_closed()
        [refusal] = bodies(late.data)
        assert (refusal.code, refusal.message) == ("BUSY", "too many connections: the client port allows 1")
        assert node.lines.names() == ["connection_limit_reached"]
        assert (await client.submit(command())).index == 1


async def test_silent_client_is_closed_and_reported_once() -> None:
    async with LimitedNode(silent_sweeps=3) as node:
        raw = await RawClient.to(node.address)
        raw.send(HELLO)
        await raw.until_closed()
        await node.changes.until(lambda: node.gone)
        assert len(node.gone) == 1


@pytest.mark.parametrize(
    ("hello", "code", "says"),
    [
        (hello_of_client("cluster-b"), "CLUSTER_MISMATCH", "asks for cluster 'cluster-b'"),
        (hello_to_peer(local_node("n2"), "n1"), "HANDSHAKE_REFUSED", "client port of node n1"),
        (Hello(version=8, role="client"), "HANDSHAKE_REFUSED", "protocol version 8"),
    ],
)
async def test_a_refusal_says_why_and_closes(hello: Hello, code: str, says: str) -> None:
    async with LimitedNode() as node:
        raw = await RawClient.to(node.address)
        raw.send(codec.encode_hello(hello))
        await raw.until_closed()
        [refusal] = bodies(raw.data)
        assert refusal.code == code
        assert says in refusal.message
        assert node.lines.names() == ["client_refused"]


async def test_client_with_too_many_unanswered_requests_is_told_busy() -> None:
    async with LimitedNode(unanswered_max=10) as node:
        node.script = silent
        raw = await RawClient.to(node.address)
        requests = [SubmitRequest(n, 2, b"") for n in range(6)]
        node.script = lambda *_: None
        raw.send(HELLO + codec.encode_submit(requests) + codec.encode_submit(requests))
        await raw.changes.until(lambda: len(bodies(raw.data)) == 2)
        welcome, answers = bodies(raw.data)
        assert welcome.node_id == "n1"
        assert [a.request_id for a in answers] == list(range(6))
        assert {(a.status, a.code) for a in answers} == {(AnswerStatus.RETRY, "BUSY")}
        assert len(node.frames) == 1
        raw.close()


async def test_answers_make_room_for_more_requests() -> None:
    async with LimitedNode(unanswered_max=10) as node, Client([node.address]) as client:
        for number in range(100):
            assert (await client.submit(command(f"op-{number}"))).index == number + 1
        assert len(node.submissions) == 100  # No submission was refused and retried.


async def test_a_client_that_does_not_read_is_closed_and_others_are_served() -> None:
    async with LimitedNode(unread_bytes_max=64 * 1024, handshake_sweeps=1000) as node, Client([node.address]) as client:
        raw = await RawClient.to(node.address)
        raw.send(HELLO + codec.encode_submit([SubmitRequest(1, 2, b"")]))
        node.once = [lambda *_: None]
        [connection] = await connections_of(node)
        assert raw.transport is not None
        raw.transport.pause_reading()
        big = Answer(1, AnswerStatus.DONE, 1, 1, False, "", b"x" * 1_000_000, "", "")
        for _ in range(100):
            connection.answer([big])
        await node.changes.until(lambda: node.gone)
        connection.answer([big])  # The connection is closed, so the answer is dropped.
        connection.reply(1, {})
        assert node.lines.names() == ["client_does_not_read"]
        assert (await client.submit(command())).index == 1
        raw.close()


async def test_a_reply_that_is_too_large_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "BODY_BYTES_MAX", 1000)
    async with FakeNode() as node, Client([node.address]) as client:
        with pytest.raises(Exception, match="the limit is 1000") as caught:
            await client.call("m", {"text": "x" * 2000})
        assert caught.value.next_step


@pytest.mark.scenario("S45")
async def test_closing_does_not_wait_for_anyone() -> None:
    node = FakeNode()
    await node.listener.start()
    idle = [await RawClient.to(node.address) for _ in range(3)]
    idle[0].send(HELLO)
    await idle[0].changes.until(lambda: idle[0].data)
    idle[1].send(HELLO[:5])
    async with asyncio.timeout(DEADLINE_S):
        await node.listener.close()
        assert len(node.listener.connections) == 0
        assert len(node.gone) == 1
        await node.listener.close()
        for raw in idle:
            await raw.until_closed()


async def test_close_before_start_is_harmless() -> None:
    await FakeNode().listener.close()


async def test_an_address_in_use_is_a_configuration_error() -> None:
    async with FakeNode() as node:
        second = node.make_listener(node.address)
        with pytest.raises(ConfigurationError, match="cannot listen") as caught:
            await second.start()
        assert caught.value.exit_code == 2
        assert caught.value.next_step
        await second.close()


async def test_port_can_be_rebound_at_once() -> None:
    address = unused_address()
    for _ in range(3):
        node = FakeNode()
        node.listener = node.make_listener(address)
        async with node, Client([address]) as client:
            assert (await client.submit(command())).index == 1


async def test_unavailable_address_has_restartable_exit_code() -> None:
    for address in ("late.test:7001", "elsewhere.test:7001"):
        resolver = FakeResolver()
        resolver.table["elsewhere.test"] = [("192.0.2.1", 7001)]  # Reserved for documentation, so no machine has it.
        acceptor = Acceptor(
            address, "peer", asyncio.Protocol, lambda error: b"", None, resolver, door=Door(insecure=True)
        )
        with pytest.raises(ConfigurationError, match="cannot listen") as caught:
            await acceptor.start()
        assert (caught.value.code, caught.value.exit_code) == ("ADDRESS_UNAVAILABLE", 1)
