"""Embedded nodes with TLS."""

from contextlib import AsyncExitStack

import pytest

from fencepost import Client, Node, NodeSettings, TlsFailed, TlsSettings
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses

from ..transport.certificates import Pki
from .support import Add, Counters


@pytest.mark.slow
async def test_a_follower_forwards_proposals_with_its_own_certificate(tmp_path):
    pki, nodes = Pki(tmp_path), []
    async with AsyncExitStack() as stack:
        addresses = free_peer_addresses(["n1", "n2"], reserved=stack)
        for name, peer in addresses.items():
            settings = NodeSettings(
                cluster_id="shop",
                node_id=name,
                data_dir=tmp_path / name,
                peer=peer,
                client=client_address(peer),
                peers={other: address for other, address in addresses.items() if other != name},
                election_timeout_s=0.3,
                tls=TlsSettings(**pki.issue(name, host="elsewhere.invalid")._asdict()),
            )
            nodes.append(await stack.enter_async_context(Node(settings, Counters())))
        assert [(await node.propose(Add("a", 1), id=node.status.node_id)).result for node in nodes] == [1, 2]
        async with Client([settings.client]) as plain:
            with pytest.raises(TlsFailed):
                await plain.call("status", {})
