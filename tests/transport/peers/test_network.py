"""The transport between nodes on real sockets: silent peers, name resolution and closing."""

import asyncio
import contextlib
import gc
import socket
import threading
from typing import Any

import pytest

from fencepost.raft.core.entry import Entry
from fencepost.raft.core.messages import AppendEntries
from fencepost.transport.address import ThreadResolver
from fencepost.transport.peers import network as peers
from fencepost.transport.peers.link import PeerLink
from fencepost.transport.peers.port import PeerConnection
from fencepost.transport.wire import codec
from fencepost.transport.wire.handshake import hello_to_peer

from ..connection_helpers import FakeTransport
from ..peer_world import LIMITS, FakeResolver, Recorder, SocketCluster, transport_of, until
from ..samples import BEAT, local_node
from ..world import DEADLINE_S, Proxy, RawClient, unused_address


def pings(link: PeerLink) -> int:
    """How many pings have gone out on the connection of a link."""
    assert link.connection is not None
    return link.connection.queues.pings


# -- silent peers ---------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.scenario("S35")
async def test_silent_peer_is_disconnected_without_affecting_others() -> None:
    limits = LIMITS._replace(queue_bytes_max=256 * 1024, write_buffer_bytes=64 * 1024, missed_pings_max=20)
    async with SocketCluster(limits=limits) as cluster:
        await cluster.connected()
        n1 = cluster.transport("n1")
        for pair in (("n1", "n3"), ("n3", "n1")):
            cluster.proxies[pair].frozen = True
            cluster.proxies[pair].stop_reading()
        entries = [Entry(1, 1, 2, 1, b"x" * 100_000)]
        sent = highest = 0
        healthy = cluster.handlers["n2"]
        while "n3" not in cluster.handlers["n1"].unreachable_peers or n1.links()["n3"].connected:
            sent += 1
            message = AppendEntries(1, sent, 1, 0, sent, entries)
            for peer in ("n2", "n3"):
                n1.send(peer, message)
            highest = max(highest, n1.links()["n3"].queued_bytes)
            # The healthy peer keeps pace, message by message.
            await healthy.changes.until(lambda: len(healthy.received) == sent)  # noqa: B023
        status = n1.links()["n3"]
        assert not status.connected
        assert status.dropped > 0
        assert highest <= 256 * 1024 + 64 * 1024 + 2 * 1024 * 1024
        assert n1.links()["n2"].connected
        assert n1.links()["n2"].dropped == 0
        assert cluster.handlers["n1"].unreachable_peers.count("n2") == 0
        # Once the link is healed, the peers reconnect by themselves.
        for pair in (("n1", "n3"), ("n3", "n1")):
            cluster.proxies[pair].frozen = False
        await until(lambda: cluster.is_connected("n1", "n3"), "n3 met again")


@pytest.mark.scenario("S35")
async def test_idle_links_that_go_silent_are_closed_at_both_ends() -> None:
    async with SocketCluster(2) as cluster:
        await cluster.connected()
        cluster.proxies["n1", "n2"].frozen = True
        await cluster.handlers["n1"].changes.until(lambda: cluster.handlers["n1"].unreachable_peers)
        assert "without an answer" in cluster.transport("n1").links()["n2"].last_error
        # The receiving end notices the silence too, and closes its side.
        table = cluster.transport("n2")._arrived
        await until(lambda: "n1" not in table, "the receiving end closed")


@pytest.mark.slow
async def test_idle_links_stay_open() -> None:
    async with SocketCluster(2) as cluster:
        await cluster.connected()
        link = cluster.transport("n1")._links["n2"]
        before = pings(link)
        await until(lambda: pings(link) >= before + 20, "twenty pings")
        assert cluster.is_connected("n1", "n2")
        assert cluster.handlers["n1"].unreachable_peers == []


async def test_long_frame_on_slow_link_does_not_time_out() -> None:
    async with SocketCluster(2) as cluster:
        await cluster.connected()
        proxy = cluster.proxies["n1", "n2"]
        proxy.trickle = 2_000
        cluster.transport("n1").send("n2", AppendEntries(1, 0, 0, 0, 0, [Entry(1, 1, 2, 1, b"x" * 100_000)]))
        link = cluster.transport("n1")._links["n2"]
        before = pings(link)
        # Keep the frame incomplete for three times as long as a silent peer is tolerated.
        while pings(link) < before + 3 * LIMITS.missed_pings_max:
            proxy.drip()
            ping = pings(link)
            await until(lambda: pings(link) > ping, "an interval")  # noqa: B023
        assert cluster.is_connected("n1", "n2")
        proxy.trickle = 0
        proxy.thaw()
        await cluster.handlers["n2"].changes.until(lambda: cluster.handlers["n2"].received)
        assert cluster.handlers["n1"].unreachable_peers == []


@pytest.mark.scenario("S35")
async def test_a_full_link_keeps_only_the_newest_heartbeat() -> None:
    limits = LIMITS._replace(write_buffer_bytes=1024, ping_s=30.0)
    async with SocketCluster(2, limits=limits) as cluster:
        await cluster.connected()
        proxy = cluster.proxies["n1", "n2"]
        proxy.frozen = True
        proxy.stop_reading()
        n1 = cluster.transport("n1")
        link = n1._links["n2"]
        connection = link.connection
        assert connection is not None
        big = AppendEntries(1, 0, 0, 0, 0, [Entry(1, 1, 2, 1, b"x" * 1_000_000)])
        while not connection.full:
            n1.send("n2", big)
            await asyncio.sleep(0)
        for number in range(1000):
            n1.send("n2", BEAT._replace(sent_at=number))
        assert len(connection.queues.urgent) == 1
        # Messages still queued when the connection ends are counted as dropped.
        before = n1.links()["n2"].dropped
        proxy.reset()
        await cluster.handlers["n1"].changes.until(lambda: cluster.handlers["n1"].unreachable_peers)
        assert n1.links()["n2"].dropped == before + 1


async def test_queued_messages_arrive_in_order() -> None:
    limits = LIMITS._replace(write_buffer_bytes=1024, ping_s=30.0)
    async with SocketCluster(2, limits=limits) as cluster:
        await cluster.connected()
        proxy = cluster.proxies["n1", "n2"]
        proxy.stop_reading()
        n1 = cluster.transport("n1")
        connection = n1._links["n2"].connection
        assert connection is not None
        sent = 0
        entries = [Entry(1, 1, 2, 1, b"x" * 1_000_000)]
        while len(connection.queues.urgent) < 3:
            sent += 1
            n1.send("n2", AppendEntries(1, sent, 0, 0, 0, entries))
            await asyncio.sleep(0)
        proxy.read_again()
        handler = cluster.handlers["n2"]
        await handler.changes.until(lambda: len(handler.received) == sent)
        assert [message.prev_log_index for _, message in handler.received] == list(range(1, sent + 1))
        assert n1.links()["n2"].dropped == 0


async def test_queue_overflow_is_reported_and_keeps_connection() -> None:
    limits = LIMITS._replace(write_buffer_bytes=1024, queue_count_max=3, ping_s=30.0)
    async with SocketCluster(2, limits=limits) as cluster:
        await cluster.connected()
        proxy = cluster.proxies["n1", "n2"]
        proxy.frozen = True
        proxy.stop_reading()
        n1, handler = cluster.transport("n1"), cluster.handlers["n1"]
        connection = n1._links["n2"].connection
        big = AppendEntries(1, 0, 0, 0, 0, [Entry(1, 1, 2, 1, b"x" * 1_000_000)])
        while not n1.links()["n2"].dropped:
            n1.send("n2", big)
            await asyncio.sleep(0)
        # The handler is notified after ``send`` has returned.
        await handler.changes.until(lambda: handler.unreachable_peers)
        assert n1.links()["n2"].dropped == 4
        assert n1._links["n2"].connection is connection


# -- name resolution and first connections --------------------------------------------------------


@pytest.mark.scenario("S39")
async def test_names_are_resolved_at_every_dial() -> None:
    resolver = FakeResolver()
    address = unused_address()
    port = int(address.rpartition(":")[2])
    handler = Recorder()
    one = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": "two.example:1"}, resolver=resolver)
    await one.start()
    two = transport_of(local_node("n2"), address, {"n1": one.address}, handler)
    try:
        # The name does not resolve, so the peer counts as down and this node keeps running.
        await until(lambda: resolver.asked.count("two.example") >= 3, "three dials")
        assert "does not resolve" in one.links()["n2"].last_error
        await two.start()
        resolver.table["two.example"] = [("127.0.0.1", port)]
        await until(lambda: one.links()["n2"].connected, "connected when the name appeared")
        # The peer moves to another port under the same name, and the first of the name's two addresses is dead.
        await two.close()
        await until(lambda: not one.links()["n2"].connected, "disconnected")
        dead, moved = unused_address(), unused_address()
        two = transport_of(local_node("n2"), moved, {"n1": one.address}, handler)
        await two.start()
        resolver.table["two.example"] = [("127.0.0.1", int(a.rpartition(":")[2])) for a in (dead, moved)]
        await until(lambda: one.links()["n2"].connected, "connected after the move")
        one.send("n2", BEAT)
        await handler.changes.until(lambda: handler.received)
    finally:
        await one.close()
        await two.close()


@pytest.mark.scenario("S39")
async def test_peer_that_starts_late_is_connected() -> None:
    one_address, two_address = unused_address(), unused_address()
    one = transport_of(local_node("n1"), one_address, {"n2": two_address})
    await one.start()
    two = transport_of(local_node("n2"), two_address, {"n1": one_address})
    try:
        await until(lambda: one.links()["n2"].last_error == "connection refused", "a failed dial")
        await two.start()
        await until(lambda: one.links()["n2"].connected and two.links()["n1"].connected, "both connected")
        assert one.links()["n2"].last_error == ""
    finally:
        await one.close()
        await two.close()


async def test_an_incoming_connection_triggers_a_redial_without_waiting_for_the_backoff() -> None:
    # The backoff lasts hours, so only the peer's own connection can trigger a redial during the test.
    hours = LIMITS._replace(connect_timeout_s=DEADLINE_S, backoff_first_s=7200.0, backoff_most_s=7200.0)
    one_address, two_address = unused_address(), unused_address()
    one = transport_of(local_node("n1"), one_address, {"n2": two_address}, limits=hours)
    await one.start()
    two = transport_of(local_node("n2"), two_address, {"n1": one_address})
    try:
        await until(lambda: one.links()["n2"].last_error, "a failed dial")
        await two.start()
        await until(lambda: one.links()["n2"].connected, "connected at once")
    finally:
        await one.close()
        await two.close()


@pytest.mark.scenario("S43")
async def test_a_full_default_executor_delays_no_dial() -> None:
    release = threading.Event()
    loop = asyncio.get_running_loop()
    sleepers = [loop.run_in_executor(None, release.wait) for _ in range(64)]
    resolver = ThreadResolver(lambda host, port: [("127.0.0.1", port)])
    try:
        one_address, two_address = unused_address(), unused_address()
        ports = [address.rpartition(":")[2] for address in (one_address, two_address)]
        one = transport_of(local_node("n1"), one_address, {"n2": f"two.example:{ports[1]}"}, resolver=resolver)
        two = transport_of(local_node("n2"), two_address, {"n1": f"one.example:{ports[0]}"}, resolver=resolver)
        await one.start()
        await two.start()
        await until(lambda: one.links()["n2"].connected and two.links()["n1"].connected, "both connected")
        assert not any(sleeper.done() for sleeper in sleepers)
        await one.close()
        await two.close()
    finally:
        release.set()
        await asyncio.gather(*sleepers)


async def test_lookups_of_one_name_share_thread_and_block_no_others() -> None:
    release = threading.Event()
    calls: list[str] = []

    def lookup(host: str, port: int) -> list[tuple[str, int]]:
        calls.append(host)
        if host == "slow.example":
            release.wait()
            raise OSError("gone")
        return [("127.0.0.1", port)]

    resolver = ThreadResolver(lookup)
    slow = [asyncio.ensure_future(resolver.resolve("slow.example", 1)) for _ in range(20)]
    await asyncio.sleep(0)
    assert await resolver.resolve("fast.example", 2) == [("127.0.0.1", 2)]
    assert await resolver.resolve("::1", 3) == [("::1", 3)]
    slow[0].cancel()
    release.set()
    results = await asyncio.gather(*slow, return_exceptions=True)
    assert isinstance(results[0], asyncio.CancelledError)
    assert all(isinstance(result, OSError) for result in results[1:])
    assert calls.count("slow.example") == 1


# -- the hot path -----------------------------------------------------------------------------------


async def test_a_message_for_several_peers_is_encoded_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async with SocketCluster() as cluster:
        await cluster.connected()
        encoded: list[Any] = []

        def encode(message: Any) -> bytes:
            encoded.append(message)
            return codec.encode_message(message)

        monkeypatch.setattr(peers, "encode_message", encode)
        n1 = cluster.transport("n1")
        first, equal = BEAT._replace(sent_at=5), BEAT._replace(sent_at=5)
        for message in (first, equal):
            for peer in ("n2", "n3"):
                n1.send(peer, message)
        assert encoded == [first, equal]


async def test_nothing_is_encoded_for_disconnected_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": unused_address()})
    await transport.start()
    monkeypatch.setattr(peers, "encode_message", None)
    for _ in range(10):
        transport.send("n2", BEAT)
    assert transport.links()["n2"].dropped == 10
    await transport.close()


# -- closing and failures -------------------------------------------------------------------------


@pytest.mark.scenario("S45")
async def test_close_does_not_wait_for_peers() -> None:
    async with SocketCluster() as cluster:
        await cluster.connected()
        for proxy in cluster.proxies.values():
            proxy.frozen = True
        n1 = cluster.transport("n1")
        stranger = await RawClient.to(n1.address)
        async with asyncio.timeout(DEADLINE_S):
            await n1.close()
            await n1.close()
            await stranger.until_closed()
        assert not n1._tasks
        # Closing the transport does not report its links as broken.
        assert cluster.handlers["n1"].unreachable_peers == []


@pytest.mark.parametrize("turns", range(5))
async def test_closing_port_while_accepting_leaks_no_socket(turns: int) -> None:
    """Close the port at each stage of accepting a connection. A leaked socket warns, which fails the test."""
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {})
    await transport.start()
    host, _, port = transport.address.rpartition(":")
    with socket.create_connection((host, int(port))) as stranger:
        for _ in range(turns):
            await asyncio.sleep(0)
        await transport.close()
        gc.collect()
        stranger.settimeout(DEADLINE_S)
        with contextlib.suppress(ConnectionResetError):
            assert stranger.recv(1) == b""


async def test_connection_accepted_after_close_is_closed() -> None:
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {})
    await transport.start()
    late = PeerConnection(transport._port, transport, LIMITS)
    await transport.close()
    wire = FakeTransport()
    late.connection_made(wire)
    assert wire.aborted
    assert transport._port.connections == set()


async def test_closing_does_not_wait_for_a_dial_in_progress() -> None:
    async with Proxy("127.0.0.1:1") as proxy:
        proxy.frozen = True
        transport = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": proxy.address})
        await transport.start()
        await proxy.changes.until(lambda: proxy.connections)
        async with asyncio.timeout(DEADLINE_S):
            await transport.close()


async def test_abandoned_handshake_closes_socket() -> None:
    once = LIMITS._replace(connect_timeout_s=0.05, backoff_first_s=7200.0, backoff_most_s=7200.0)
    async with Proxy("127.0.0.1:1") as proxy:
        proxy.hold = True
        transport = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": proxy.address}, limits=once)
        await transport.start()
        await until(lambda: transport.links()["n2"].last_error == "no answer in time", "given up")
        await until(lambda: proxy.connections and not proxy.sides, "the socket is closed")
        await transport.close()


@pytest.mark.scenario("S41")
async def test_link_task_crash_is_reported() -> None:
    class Broken:
        async def resolve(self, host: str, port: int) -> list[tuple[str, int]]:
            if host != "127.0.0.1":
                raise ZeroDivisionError("a bug")
            return [(host, port)]

    failed: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
    transport = transport_of(
        local_node("n1"), "127.0.0.1:0", {"n2": "two.example:1"}, resolver=Broken(), on_failure=failed.set_result
    )
    await transport.start()
    async with asyncio.timeout(DEADLINE_S):
        assert isinstance(await failed, ZeroDivisionError)
    await transport.close()


async def test_handler_exception_is_reported(asyncio_complaints: list[str]) -> None:
    class Broken(Recorder):
        def receive(self, source: str, message: Any) -> None:
            raise ZeroDivisionError("a bug in the node")

    transport = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": unused_address()}, Broken())
    await transport.start()
    raw = await RawClient.to(transport.address)
    hello = hello_to_peer(local_node("n2"), "n1")
    raw.send(codec.encode_hello(hello) + codec.encode_message(BEAT))
    await raw.until_closed()
    await transport.close()
    assert any("a bug in the node" in line for line in asyncio_complaints)
    asyncio_complaints.clear()
