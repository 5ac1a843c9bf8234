"""Learning members, leaving a deposed leader, and refusals that must reach the caller."""

import asyncio
import uuid

import pytest

from fencepost import Busy, Client, Command, CommandInvalid, OutcomeUnknown
from fencepost.base.errors import FrameInvalid
from fencepost.outbox.state.codec import decode_submission
from fencepost.transport.wire.codec import encode_refuse

from ..transport.world import DEADLINE_S, FakeNode, Proxy, SteadyClock, command, silent, unused_address


class Member(FakeNode):
    """A fake node that reports its peers, and whether it is in contact with a quorum."""

    def __init__(self, node_id, *, peers=None, role="follower", **options):
        super().__init__(node_id, **options)
        self.peers, self.role, self.confirmed = peers or {}, role, True

    def call(self, connection, request_id, method, parameters):
        self.calls.append((method, parameters))
        peers = {node: {"client_address": address} for node, address in self.peers.items()}
        status = {"node_id": self.node_id, "role": self.role, "term": self.term, "confirmed": self.confirmed}
        connection.reply(request_id, {**status, "peers": peers})
        self.changes.notify()


def client_of(*addresses):
    return Client(addresses, timeout_s=DEADLINE_S, sweep_s=0.03, clock=SteadyClock())


async def test_a_client_keeps_working_after_the_only_node_it_was_given_has_gone():
    async with Member("n2") as two, Member("n1", peers={"n2": two.address}) as one, client_of(one.address) as client:
        await client.submit(command("a"))
        await client.submit(command("b"))
        await one.listener.close()
        await client.submit(command("c"))
        assert two.ledger.effects == ["c"]


async def test_a_removed_member_is_forgotten():
    gone = unused_address()
    async with Member("n1", peers={"n2": gone}, role="leader") as one, Client([one.address]) as client:
        await client.call_all("status", {}, discover=True)
        assert client.endpoints == [one.address, gone]
        one.peers = {}
        await client.call_all("status", {}, discover=True)
        assert client.endpoints == [one.address]


async def test_discovery_adds_each_reachable_member_once():
    async with Member("n1") as one, Member("n2") as two, Proxy(one.address) as alias:
        one.peers = {"n1": one.address, "n2": two.address, "n3": unused_address()}
        async with Client([alias.address]) as client:
            assert list(await client.call_all("status", {}, discover=True)) == [alias.address, two.address]
            assert list(await client.call_all("status", {})) == [alias.address]


async def test_a_learned_address_of_another_cluster_is_not_used():
    async with Member("n2") as foreign, Member("n1", peers={"n2": foreign.address}) as one:
        foreign.listener.node = foreign.listener.node._replace(cluster_id="another")
        async with Client([one.address]) as client:
            assert list(await client.call_all("status", {}, discover=True)) == [one.address]
        assert foreign.calls == []


async def test_unanswered_submissions_move_to_a_new_leader_but_proposals_do_not():
    async with (
        Member("n1", role="leader", script=silent) as old,
        Member("n2") as new,
        client_of(old.address, new.address) as client,
    ):
        old.once = [lambda *_: None]
        proposal = asyncio.create_task(client.propose(b"no id"))
        await old.changes.until(lambda: old.proposals)
        submissions = asyncio.gather(*(client.submit(command(name)) for name in "abc"))
        await old.changes.until(lambda: len(old.calls) >= 2)
        assert (len(old.submissions), new.calls) == (3, [])  # A slow answer alone causes no call to other nodes.
        old.confirmed, new.role, new.term = False, "leader", old.term + 1
        await submissions
        assert (new.ledger.effects, new.proposals) == (["a", "b", "c"], [])
    with pytest.raises(OutcomeUnknown):
        await proposal


async def test_a_lane_leaves_a_silent_leader_in_order_and_only_for_a_confirmed_successor():
    async with (
        Member("n1", role="leader") as old,
        Member("n2") as new,
        Proxy(old.address) as proxy,
        Client([proxy.address, new.address], sweep_s=0.4, clock=SteadyClock()) as client,
    ):
        await client.submit(command("before"))
        proxy.frozen, new.role, new.term, new.confirmed = True, "leader", old.term + 1, False
        submissions = asyncio.gather(*(client.submit(Command(name, "r", "e", "lane", b"{}")) for name in "abc"))
        await new.changes.until(lambda: len(new.calls) >= 2)
        assert not new.submissions
        new.confirmed = True
        await submissions
        assert (new.ledger.effects, old.gone) == (["a", "b", "c"], [])


async def test_bad_proposal_is_refused_without_affecting_others():
    async with FakeNode() as node, client_of(node.address) as client:
        proposals = map(client.propose, (b"a", bytes(64 << 20), object(), b"b"))
        results = await asyncio.gather(*proposals, return_exceptions=True)
        assert [type(each).__name__ for each in results] == ["Proposed", "CommandInvalid", "CommandInvalid", "Proposed"]
        assert node.proposals == [b"a", b"b"]


async def test_uuid_id_and_dict_payload_are_accepted():
    name = uuid.UUID(int=7)
    async with FakeNode() as node, client_of(node.address) as client:
        node.role = "leader"
        await client.submit(Command(name, "r", "e", "", {"b": {2, 1}, "a": 2**70}))
        expected = Command(str(name), "r", "e", "", b'{"a":1180591620717411303424,"b":[1,2]}')
        assert decode_submission(node.submissions[0].data) == expected
        with pytest.raises(FrameInvalid):  # The fake node only echoes the request.
            await client.cancel(name)
        assert node.calls[-1][1]["id"] == str(name)
        for operation_id, payload in ((7, b"{}"), ("a", "{}"), ("a", [float("nan")])):
            with pytest.raises(CommandInvalid):
                await client.submit(Command(operation_id, "r", "e", "", payload))


async def test_a_nodes_reason_for_being_full_reaches_the_caller():
    class Full(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

        def data_received(self, data):
            self.transport.write(encode_refuse(Busy("too many connections")))
            self.transport.close()

    server = await asyncio.get_running_loop().create_server(Full, "127.0.0.1", 0)
    async with server, client_of(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") as client:
        for ask in (client.call("status", {}), client.cancel("a"), client.submit(command(), timeout_s=0.01)):
            with pytest.raises(Busy, match="too many connections"):
                await ask
