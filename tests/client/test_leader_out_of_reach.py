"""What a client says if it reaches only a follower."""

import pytest

from fencepost import Client, NoLeader

from ..transport.world import FakeNode, SteadyClock, command, follow, unused_address


@pytest.mark.parametrize("send", [lambda client: client.submit(command()), lambda client: client.members()])
@pytest.mark.parametrize("why", ["cannot be reached from here (connection refused)", "leads to another node"])
async def test_the_error_names_the_leaders_address_and_what_is_wrong_with_it(send, why):
    async with (
        FakeNode("n2", script=follow) as node,
        Client([node.address], timeout_s=0.2, clock=SteadyClock()) as client,
    ):
        node.leader, node.hint = "n1", unused_address() if "refused" in why else node.address
        await client.call_all("status", {}, discover=True, timeout_s=30)
        with pytest.raises(NoLeader) as raised:
            await send(client)
    assert f"the leader's address {node.hint} {why}" in raised.value.message
    assert "connect from there" in raised.value.next_step
