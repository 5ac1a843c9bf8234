"""The timeouts of peer links follow the election timeout. These tests run on virtual time."""

import asyncio

import pytest

from fencepost.base.units import SECOND
from fencepost.testing import Cluster, simulate
from fencepost.testing.embedded import simulator
from fencepost.transport.peers.link import PeerLimits

from ..peer_world import Recorder, transport_of
from ..samples import local_node


def test_nodes_reach_each_other_if_a_handshake_takes_most_of_the_election_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(simulator, "_LATENCY_NS", (SECOND, SECOND))  # Through the relay, dialling takes five of these.

    async def main() -> list[bool]:
        cluster = Cluster(2, election_timeout_s=7, heartbeat_s=1)
        try:
            await cluster.start()
            await asyncio.sleep(14)
            transports = [node._started.server.transport for node in cluster.nodes.values()]
            return [link.connected for each in transports for link in each.links().values()]
        finally:
            await cluster.close()

    assert simulate(main()) == [True, True]


@pytest.mark.parametrize(
    ("timeouts_s", "silence_s", "breaks"),
    [
        ((1, 1), 1.5, False),
        ((1, 1), 3, True),
        ((0.05, 0.05), 1.5, False),
        ((7, 7), 13, False),
        ((7, 7), 15, True),
        ((1, 7), 0, False),
        ((1, 300), 0, False),
    ],
)
def test_link_breaks_after_a_silence_of_two_election_timeouts_and_at_least_two_seconds(
    timeouts_s: tuple[float, float], silence_s: float, breaks: bool
) -> None:
    async def main() -> bool:
        loop, handler = simulator.running_simulator(), Recorder()
        assert loop is not None
        peers = {"n1": "127.0.0.1:1", "n2": "127.0.0.1:2"}
        transports = [
            transport_of(local_node(name), peers[name], peers, handler, limits=PeerLimits().stretched(timeout_s))
            for name, timeout_s in zip(peers, timeouts_s, strict=True)
        ]
        for each in transports:
            await each.start()
        await asyncio.sleep(2.1)
        [link] = transports[0]._links.values()
        for end in (socket := link.connection._transport, socket.other):
            end.hold_until(loop.agenda.now_ns + int(silence_s * SECOND))
        await asyncio.sleep(30)
        broke = bool(handler.unreachable_peers)
        for each in transports:
            await each.close()
        return broke

    assert simulate(main()) == breaks


def test_unfinished_incoming_handshake_is_closed_after_three_election_timeouts() -> None:
    async def main() -> list[bool]:
        transport = transport_of(local_node("n1"), "127.0.0.1:1", {}, limits=PeerLimits().stretched(7))
        await transport.start()
        socket, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, "127.0.0.1", 1)
        closed = []
        for _ in range(2):
            await asyncio.sleep(12)
            closed.append(socket.is_closing())
        await transport.close()
        return closed

    assert simulate(main()) == [False, True]
