"""A transport finds a peer that has moved, without being restarted."""

from contextlib import AsyncExitStack

import pytest

from fencepost.transport.peers.network import Sighting

from ..peer_world import LIMITS, FakeResolver, transport_of, until
from ..samples import local_node
from ..world import Proxy, unused_address

PATIENT = LIMITS._replace(connect_timeout_s=30, missed_pings_max=1000, handshake_sweeps=1000)


@pytest.fixture
async def start():
    async with AsyncExitStack() as stack:

        async def start(name, listen, peers, advertise="", **arguments):
            node = local_node(name)._replace(peer_address=advertise or listen)
            transport = transport_of(node, listen, peers, limits=PATIENT, **arguments)
            stack.push_async_callback(transport.close)
            await transport.start()
            return transport

        yield start


async def connected(transport, peer):
    await until(lambda: transport.links()[peer].connected, f"a connection to {peer}")


async def test_a_peer_is_found_at_the_address_it_advertises(start):
    one, old, new = [unused_address() for _ in range(3)]
    n1 = await start("n1", one, {"n2": old})
    before = await start("n2", old, {"n1": one})
    await connected(n1, "n2")
    assert n1.sightings() == before.sightings() == {}
    await before.close()
    n2 = await start("n2", new, {"n1": one})
    await until(lambda: n1.sightings() and n2.sightings(), "the move")
    assert n1.sightings() == n2.sightings() == {"n2": Sighting(new, advertised=True)}
    assert n2.dialled_addresses() == {new}

    n1.set_peers({"n2": old}, recorded={"n2": new})
    assert n1.links()["n2"].connected
    assert n1.sightings() == {}


async def test_address_from_the_log_is_tried_if_the_configured_one_fails(start):
    one, old, new = [unused_address() for _ in range(3)]
    await start("n2", new, {})
    n1 = await start("n1", one, {"n2": old})
    n1.set_peers({"n2": old}, recorded={"n2": new})
    await connected(n1, "n2")


async def test_a_proxy_is_not_bypassed_when_it_fails(start):
    one, two = unused_address(), unused_address()
    resolver = FakeResolver()
    async with Proxy(two) as proxy:
        n2 = await start("n2", two, {"n1": one})
        n1 = await start("n1", one, {"n2": proxy.address}, resolver=resolver)
        await connected(n1, "n2")
        await connected(n2, "n1")
        n1.set_peers({"n2": proxy.address}, recorded={"n2": "gone:1"})
        assert n1.sightings() == {"n2": Sighting(proxy.address, advertised=False)}
    await until(lambda: resolver.asked.count("gone") >= 3, "three rounds of attempts")
    assert not n1.links()["n2"].connected
    assert "gone:1: gone does not resolve" in n1.links()["n2"].last_error


async def test_an_advertised_name_takes_over_when_the_old_one_is_retired(start):
    one, two = unused_address(), unused_address()
    resolver = FakeResolver()
    resolver.table["new"] = [("127.0.0.1", int(two.rpartition(":")[2]))]
    async with Proxy(two) as old:
        await start("n2", two, {"n1": one}, advertise="new:1")
        n1 = await start("n1", one, {"n2": old.address}, resolver=resolver)
        await connected(n1, "n2")
    await until(lambda: n1.sightings() == {"n2": Sighting("new:1", advertised=True)}, "the new name")
