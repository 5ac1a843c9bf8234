"""Two local clusters that are created at the same time never get the same port."""

import asyncio
import contextlib
import socket

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.server.config.cluster_files import CLIENT_PORT_OFFSET, HTTP_PORT_OFFSET
from fencepost.testing.cluster import local as local_cluster
from fencepost.testing.cluster.local import free_peer_addresses


def unused_below_ephemeral() -> int:
    """Find a free port such that the next port, and the ports derived from both, are free too."""
    for port in range(31_000, 32_000, 2):
        with contextlib.ExitStack() as held:
            try:
                for offset in (0, CLIENT_PORT_OFFSET, HTTP_PORT_OFFSET):
                    for each in (port, port + 1):
                        held.enter_context(socket.socket()).bind(("127.0.0.1", each + offset))
            except OSError:
                continue
            return port
    raise AssertionError("no free ports")


@pytest.mark.parametrize("offset", [0, CLIENT_PORT_OFFSET, HTTP_PORT_OFFSET])
def test_an_address_is_not_handed_out_if_any_port_of_its_node_is_taken(monkeypatch, offset):
    first = unused_below_ephemeral()
    monkeypatch.setattr(local_cluster, "_PORTS", [first])
    with socket.create_server(("127.0.0.1", first + offset)), pytest.raises(ConfigurationError, match="no free ports"):
        free_peer_addresses(["n1"])


async def test_a_reserved_port_is_exclusive_and_a_node_can_listen_on_it(monkeypatch: pytest.MonkeyPatch) -> None:
    first = unused_below_ephemeral()
    monkeypatch.setattr(local_cluster, "_PORTS", range(first, first + 2))
    with contextlib.ExitStack() as one, contextlib.ExitStack() as other:
        mine = free_peer_addresses(["n1"], reserved=one)
        yours = free_peer_addresses(["n1"], reserved=other)
        assert {*mine.values(), *yours.values()} == {f"127.0.0.1:{first}", f"127.0.0.1:{first + 1}"}
        with pytest.raises(ConfigurationError, match="no free ports"):
            free_peer_addresses(["n1"])
        host, _, port = mine["n1"].rpartition(":")
        server = await asyncio.get_running_loop().create_server(asyncio.Protocol, host, int(port))
        server.close()
        await server.wait_closed()
        other.close()
        assert free_peer_addresses(["n1"]) == yours
    assert free_peer_addresses(["n1"]) == mine, "the other port is still reserved, although nobody holds it"
    with pytest.raises(ConfigurationError, match="no free ports"):
        free_peer_addresses(["n1"])
