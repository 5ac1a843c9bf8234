"""Proposals that must not be applied, and what subscribers see of them."""

from contextlib import aclosing

import pytest

from fencepost import CommandInvalid, FencepostError, Node, OperationIdReused, ProposalRetention
from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.api.proposals.envelope import Envelope, encode_envelope
from tests.waiting import eventually_async

from .support import Add, Counters, counting

pytestmark = pytest.mark.slow

ONE = MsgpackCodec().encode(Add("a", 1))


async def commands_until_end(node, start=1):
    seen = []
    async with aclosing(node.entries(start)) as entries:
        async for entry in entries:
            if entry.command.name == "end":
                return seen
            seen.append(entry.command)


async def test_bad_proposals_never_reach_the_log(tmp_path):
    envelopes = [
        Envelope("", None, b"\x01"),
        Envelope("x" * 300, ProposalRetention(), ONE),
        Envelope("x", ProposalRetention(0), ONE),
    ]
    async with counting(tmp_path) as cluster, cluster.client() as client:
        node = cluster.nodes["n1"]
        first = await node.propose(Add("a", 1))
        for data in (b"fpe!", b"text", *map(encode_envelope, envelopes)):
            with pytest.raises(CommandInvalid):
                await client._propose(data, "", None)
        log = (await client.call("log.entries", {"after_index": first.index}))["entries"]
        assert [kind for _, _, kind, *_ in log if kind == 3] == []
        assert (await node.propose(Add("a", 1))).result == 2


class Numbers(Counters):
    """Another version of the program, whose commands :class:`Counters` cannot decode."""

    def apply(self, index: int, term: int, command: int) -> int:
        return command


async def test_node_starts_on_a_log_that_holds_bad_entries(tmp_path):
    cluster = counting(tmp_path)
    settings = cluster.settings_of("n1")
    async with Node(settings), cluster.client() as client:  # A node without a state machine accepts other bytes.
        await client.propose(b"fpe!")
    async with Node(settings, Numbers()) as node:
        undecodable = await node.propose(1)
    # The entry may be a command of another version of the program, so it is skipped only on request.
    with pytest.raises(FencepostError) as stopped:
        async with Node(settings, Counters()) as node:
            await node.stopped()
    assert f"skip_entries=[{undecodable.index}]" in stopped.value.next_step
    async with Node(settings, Counters(), skip_entries=[undecodable.index]) as node:
        assert (await node.propose(Add("a", 1))).result == 1
        await node.propose(Add("end", 0))
        assert await commands_until_end(node) == [Add("a", 1)]


async def test_the_entries_iterator_omits_repeated_and_refused_proposals_also_after_a_restart(tmp_path):
    async with counting(tmp_path, snapshot_entries=5) as cluster:
        node = cluster.nodes["n1"]
        for number in range(6):
            await node.propose(Add("a", number), id=f"id-{number}")
            await node.propose(Add("a", number), id=f"id-{number}")
            with pytest.raises(OperationIdReused):
                await node.propose(Add("reused", 1), id=f"id-{number}")
        await node.propose(Add("end", 0))
        applied = [Add("a", number) for number in range(6)]
        assert await commands_until_end(node) == applied

        async def snapshot_has_a_command():
            snapshot = node._started.server.raft.snapshot
            return snapshot is not None and snapshot.last_index >= cluster.machines["n1"].applied[0]

        await eventually_async(snapshot_has_a_command, within_s=30, what="a snapshot")
        await cluster.restart()
        assert await commands_until_end(cluster.nodes["n1"]) == applied
        assert len(cluster.machines["n1"].applied) < 7, "the rest came from a snapshot"


async def test_the_entries_iterator_can_continue_from_the_index_of_a_state_that_was_read(tmp_path):
    async with counting(tmp_path) as cluster:
        node, machine = cluster.nodes["n1"], cluster.machines["n1"]
        await node.propose(Add("a", 1))
        state, index = await node.read_with_index(lambda: dict(machine.values))
        await node.propose(Add("a", 2))
        await node.propose(Add("end", 0))
        assert (state, await commands_until_end(node, index + 1)) == ({"a": 1}, [Add("a", 2)])
