"""A program reaches its own node without the network."""

import asyncio
from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest
import uvloop

from fencepost import Busy, Client, Node, NoLeader
from fencepost.base.errors import NotLeader, TransferRefused
from fencepost.server.config.cluster_files import client_address, node_tables, tls_table
from fencepost.testing.cluster.local import free_peer_addresses

from ..server.elections import CALM_S, electing
from ..transport.certificates import Pki
from ..waiting import eventually_async
from .support import Mail, Post, mailing


@pytest.mark.slow
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_lane_runs_in_order_while_the_client_port_is_full(tmp_path, run):
    post, file = Post(), tmp_path / "n1.toml"
    outbox, send = mailing(post)

    async def status(client):
        with suppress(NoLeader):  # The timeout may come before the first refusal.
            return await client.status(timeout_s=1)

    async def main():
        async with AsyncExitStack() as stack:
            peer = free_peer_addresses(["n1"], reserved=stack)["n1"]
            address = client_address(peer)
            file.write_text(node_tables("c", "n1", peer, address, {}) + "[limits]\nclient_connections = 1\n")
            node = await stack.enter_async_context(Node(file, outbox=outbox))
            await node.wait_for_leader()
            first, second = [await stack.enter_async_context(Client([address])) for _ in range(2)]
            await first.status()
            with pytest.raises(Busy):
                await eventually_async(lambda: status(second))
            handles = [await outbox.submit(send, Mail("ada", 1), id=each, lane="ada") for each in "abc"]
            await handles[-1].result()

    run(main())
    assert list(post.sent) == ["a", "b", "c"]


async def start_with_tls(stack, pki, post, *names):
    """Returns the nodes, and a function that submits a mail in one lane through the first of them."""
    peers, nodes, outboxes = free_peer_addresses(names, reserved=stack), [], [mailing(post) for _ in names]
    for name, (outbox, _) in zip(names, outboxes, strict=True):
        pki.issue(name)
        file = pki.folder.parent / f"{name}.toml"
        own = node_tables("c", name, peers[name], client_address(peers[name]), peers)
        file.write_text(f'{own}{tls_table(name)}[raft]\nelection_timeout = "{CALM_S}s"\n')
        nodes.append(await stack.enter_async_context(Node(file, outbox=outbox)))
    await stack.enter_async_context(electing(lambda: [each._started.server for each in nodes]))
    await nodes[0].wait_for_leader()
    outbox, send = outboxes[0]
    return nodes, lambda name: outbox.submit(send, Mail("ada", 1), id=name, lane="ada")


@pytest.mark.slow
async def test_a_lane_runs_after_the_certificate_has_expired(tmp_path):
    post, pki = Post(), Pki(tmp_path / "tls")
    async with AsyncExitStack() as stack:
        (node,), submit = await start_with_tls(stack, pki, post, "n1")
        # A node refuses to load an expired certificate, so it is put in the place of the one that was loaded.
        tls, expired = node._started.server.tls, pki.issue("old", days=-1).context(server=False)
        expired.check_hostname = False
        tls._loaded = tls._loaded._replace(client=expired)
        for handle in [await submit(each) for each in "abc"]:
            await handle.result()
    assert list(post.sent) == ["a", "b", "c"]


@pytest.mark.slow
async def test_a_lane_keeps_its_order_while_leadership_leaves_the_node_and_returns(tmp_path):
    post, handles = Post(), []

    async def moves_to(target):
        for leader in [each for each in nodes if each.status.role == "leader" and each is not nodes[target]]:
            with suppress(TransferRefused, NotLeader):  # The target may not have answered this leader yet.
                await leader.transfer_leadership(f"n{target + 1}")
        return nodes[target].status.role == "leader"

    async with AsyncExitStack() as stack:
        nodes, submit = await start_with_tls(stack, Pki(tmp_path / "tls"), post, "n1", "n2", "n3")
        for target in (0, 1, 0, 2, 0):
            transfer = asyncio.create_task(eventually_async(partial(moves_to, target)))
            for _ in range(20):
                handles.append(await submit(f"m{len(handles)}"))
                await asyncio.sleep(0)
            await transfer
        for handle in handles:
            await handle.result()
    assert list(post.sent) == [each.operation_id for each in handles]
