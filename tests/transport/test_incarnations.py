"""A client stops using nodes of an old cluster incarnation once a newer one has shown a leader."""

from typing import Any

import pytest

from fencepost.base.errors import FencepostError, IncarnationMismatch
from fencepost.client.api import Client
from fencepost.outbox.state.codec import Command
from fencepost.transport.listener import ClientListener

from .samples import local_node
from .world import FakeNode, SteadyClock, follow


class NodeOf(FakeNode):
    """A node of a given incarnation that accepts every command."""

    def __init__(self, incarnation: int, node_id: str = "n1") -> None:
        self.incarnation = incarnation
        super().__init__(node_id)
        self.role = "leader"

    def make_listener(self, listen: str, **limits: Any) -> ClientListener:
        return ClientListener(listen, self, local_node(self.node_id)._replace(incarnation=self.incarnation), **limits)


def command(name: str) -> Command:
    return Command(name, "ledger", "credit", "", b"{}")


async def test_client_leaves_old_incarnation_after_seeing_new_one() -> None:
    clock = SteadyClock()  # After a stall, the client would also dial the second node.
    async with NodeOf(1) as old, NodeOf(2, "n2") as new, Client([old.address, new.address], clock=clock) as client:
        await client.submit(command("before"))
        assert [len(node.submissions) for node in (old, new)] == [1, 0]
        await client.call("status", {}, endpoint=new.address)
        await client.submit(command("after"))
        assert [len(node.submissions) for node in (old, new)] == [1, 1]
        with pytest.raises(IncarnationMismatch, match="n1 has incarnation 1 of cluster"):
            await client.call("status", {}, endpoint=old.address)


async def test_client_never_returns_to_old_incarnation() -> None:
    async with NodeOf(1) as old, NodeOf(2, "n2") as new, Client([new.address, old.address], timeout_s=10) as client:
        await client.call("status", {}, endpoint=new.address)
        answers = await client.call_all("status", {})
        theirs, ours = answers[old.address], answers[new.address]
        assert isinstance(theirs, IncarnationMismatch)
        assert "INCARNATION_MISMATCH" in theirs.next_step
        assert not isinstance(ours, FencepostError)
        assert ours["node_id"] == "n2"
        await client.submit(command("one"))
        assert (old.submissions, len(new.submissions)) == ([], 1)


async def test_new_client_accepts_later_incarnation() -> None:
    async with NodeOf(7) as node, Client([node.address], timeout_s=10) as client:
        assert (await client.submit(command("one"))).state == "succeeded"


@pytest.mark.parametrize("names_a_leader", [False, True])
async def test_follower_of_a_newer_incarnation_counts_only_if_it_names_a_leader(names_a_leader) -> None:
    async with NodeOf(1) as old, NodeOf(2, "n2") as other, NodeOf(2, "n3") as new:
        other.role, other.script = "follower", follow
        other.hint = new.address if names_a_leader else ""
        async with Client([other.address, old.address], clock=SteadyClock()) as client:
            await client.call("status", {}, endpoint=other.address)
            await client.submit(command("one"))
            assert [len(node.submissions) for node in (old, new)] == ([0, 1] if names_a_leader else [1, 0])
            assert (await client.identity())[1] == (2 if names_a_leader else 1)
