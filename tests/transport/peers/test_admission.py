"""Which peers the transport admits, and what it tells those that it refuses."""

import re
from typing import Any

import pytest

from fencepost.base.errors import AcknowledgedLost, StorageError, StorageFull
from fencepost.raft.core.messages import PreVote
from fencepost.transport.wire import codec
from fencepost.transport.wire.handshake import hello_of_client, hello_to_peer

from ..listener_helpers import STRANGERS, bodies
from ..peer_world import LIMITS, Recorder, SocketCluster, transport_of, until
from ..samples import BEAT, local_node
from ..world import DEADLINE_S, Lines, RawClient, unused_address


@pytest.mark.scenario("S38")
@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"cluster_id": "cluster-b"}, "belongs to cluster 'cluster-b'"),
        ({"instance_id": "another-disk"}, "wiped or replaced"),
        ({"incarnation": 2}, "incarnation 2"),
        ({"bootstrap_voters": ("n2", "n3", "n4")}, "n1, n2, n3, and node n2 with others"),
    ],
)
async def test_foreign_node_is_refused_with_reason(changes: dict[str, Any], says: str) -> None:
    one, two = unused_address(), unused_address()
    handlers = Recorder(), Recorder()
    stranger = local_node("n2")._replace(**changes)
    own = local_node("n1", bootstrap_voters=("n1", "n2", "n3"))
    limits = LIMITS._replace(connect_timeout_s=DEADLINE_S)  # The first error must be the refusal, not a timeout.
    good = transport_of(own, one, {"n2": two}, handlers[0], known_instances={"n2": "instance-of-n2"}, limits=limits)
    bad = transport_of(stranger, two, {"n1": one}, handlers[1], limits=limits)
    await good.start()
    await bad.start()
    try:
        await until(lambda: good.links()["n2"].last_error and bad.links()["n1"].last_error, "both refused")
        for link in (good.links()["n2"], bad.links()["n1"]):
            assert not link.connected
        assert re.search(says, good.links()["n2"].last_error + bad.links()["n1"].last_error)
        good.send("n2", PreVote(1, 1, 1, 1))
        bad.send("n1", PreVote(99, 1, 1, 1))
        assert handlers[0].received == handlers[1].received == []
        assert handlers[0].unreachable_peers == []
    finally:
        await good.close()
        await bad.close()


@pytest.mark.scenario("S21")
async def test_a_peer_that_lost_acknowledged_entries_is_refused_once_and_stops_with_an_error() -> None:
    lost = AcknowledgedLost("entries up to 50 are gone", next_step="replace it")
    failures: list[BaseException] = []
    one, two = unused_address(), unused_address()
    handlers = Recorder(), Recorder()
    leader = transport_of(local_node("n1"), one, {"n2": two}, handlers[0])
    follower = transport_of(local_node("n2"), two, {"n1": one}, handlers[1], on_failure=failures.append)
    await leader.start()
    await follower.start()
    try:

        def connected() -> bool:
            return leader.links()["n2"].connected and follower.links()["n1"].connected

        await until(connected, "connected")
        leader.turn_away("n2", lost)
        await until(lambda: failures, "n2 hears why")
        (told,) = failures
        assert isinstance(told, AcknowledgedLost)
        assert (told.message, told.next_step, told.code) == (lost.message, lost.next_step, "ACKNOWLEDGED_LOST")
        # The peer is refused only once. When it reconnects, it is admitted again.
        await until(connected, "connected again")
        assert len(failures) == 1
    finally:
        await leader.close()
        await follower.close()


async def test_ordinary_handshake_refusals_do_not_stop_the_refused_node() -> None:
    failures: list[BaseException] = []
    one, two = unused_address(), unused_address()
    first = transport_of(local_node("n1"), one, {})
    other = transport_of(local_node("n2", cluster_id="cluster-b"), two, {"n1": one}, on_failure=failures.append)
    await first.start()
    await other.start()
    try:
        await until(lambda: "cluster-b" in other.links()["n1"].last_error, "refused")
        assert failures == []
    finally:
        await first.close()
        await other.close()


async def test_peers_instance_id_is_persisted_before_its_first_message() -> None:
    remembered: dict[str, str] = {}
    async with SocketCluster(2, remember_instance=remembered.__setitem__) as cluster:
        await cluster.connected()
        assert remembered == {"n1": "instance-of-n1", "n2": "instance-of-n2"}


@pytest.mark.parametrize(("kind", "final"), [(StorageFull, False), (StorageError, True)])
async def test_peer_is_refused_if_instance_cannot_be_persisted(kind: type[StorageError], final: bool) -> None:
    """A disk failure also stops the node, because a retry could succeed without the data being durable."""
    failures: list[BaseException] = []

    def fail(node_id: str, instance_id: str) -> None:
        raise kind("not written")

    async with SocketCluster(2, remember_instance=fail, on_failure=failures.append) as cluster:
        links = cluster.transport("n1").links
        await until(lambda: "not written" in links()["n2"].last_error, "refused")
        assert not links()["n2"].connected
        assert bool(failures) is final


@pytest.mark.parametrize("sent", STRANGERS.values(), ids=STRANGERS.keys())
async def test_garbage_on_peer_port_closes_connection(sent: bytes) -> None:
    handler, lines = Recorder(), Lines()
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": unused_address()}, handler, log=lines)
    await transport.start()
    try:
        raw = await RawClient.to(transport.address)
        raw.send(sent)
        await raw.until_closed()
        assert len(lines.names()) == 1
        assert handler.received == []
    finally:
        await transport.close()


async def test_idle_connections_are_closed_and_clients_redirected() -> None:
    lines = Lines()
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {}, log=lines)
    await transport.start()
    try:
        idle = [await RawClient.to(transport.address) for _ in range(100)]
        for raw in idle:
            await raw.until_closed()
        client = await RawClient.to(transport.address)
        client.send(codec.encode_hello(hello_of_client()))
        await client.until_closed()
        [refusal] = bodies(client.data)
        assert refusal.next == "clients connect to 127.0.0.1:7101"
        assert lines.names() == ["handshake_not_finished", "peer_refused"]
    finally:
        await transport.close()


async def test_only_peer_message_frames_are_accepted_after_the_handshake() -> None:
    handler = Recorder()
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": unused_address()}, handler)
    await transport.start()
    try:
        raw = await RawClient.to(transport.address)
        hello = codec.encode_hello(hello_to_peer(local_node("n2"), "n1"))
        raw.send(hello + codec.encode_message(BEAT) + codec.encode_call(1, "status", {}))
        await raw.until_closed()
        assert handler.received == [("n2", BEAT)]
    finally:
        await transport.close()


async def test_a_peer_that_dials_again_replaces_its_half_open_connection() -> None:
    handler = Recorder()
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {"n2": unused_address()}, handler)
    await transport.start()
    hello = codec.encode_hello(hello_to_peer(local_node("n2"), "n1"))
    try:
        old = await RawClient.to(transport.address)
        old.send(hello)
        await old.changes.until(lambda: old.data)
        new = await RawClient.to(transport.address)
        new.send(hello)
        await old.until_closed()
        new.send(codec.encode_message(BEAT))
        await handler.changes.until(lambda: handler.received)
        new.close()
    finally:
        await transport.close()


async def test_the_client_address_of_a_peer_is_learned() -> None:
    async with SocketCluster(2) as cluster:
        await cluster.connected()
        n1 = cluster.transport("n1")
        assert n1.client_address("n2") == n1.links()["n2"].client_address == local_node("n2").client_address
        assert n1.client_address("n9") == ""
