"""A client outside the cluster proposes to its state machine."""

import asyncio
import json
from contextlib import nullcontext
from dataclasses import dataclass, make_dataclass
from uuid import uuid4

import pytest
from pydantic import BaseModel, create_model

from fencepost import (
    Answer,
    AnswerStatus,
    CommandInvalid,
    FieldUnknown,
    NoEndpoint,
    NoLeader,
    OperationIdReused,
    OutcomeUnknown,
    ProposalAbandoned,
    ProposalRejected,
    ProposalRetention,
    ResultLost,
    SqliteMachine,
    SyncClient,
    TransportError,
)
from fencepost.api.proposals.envelope import Envelope, encode_envelope
from fencepost.client.proposals import RULES_FRESH_S
from fencepost.outbox.state.codec import PAYLOAD_BYTES_MAX
from fencepost.testing import Cluster

from ..floor import at_level
from ..machines.disk.support import pass_time, simulated
from .support import Add, Counters, Mail, Post, mailing

pytestmark = pytest.mark.slow

FEW = ProposalRetention(ids=3)


class Echo(Counters):
    def apply(self, context, command):
        return command


def echo_of(kind):
    class Typed(Echo):
        def apply(self, context, command):
            return command

    Typed.apply.__annotations__ = {"command": kind}
    return Typed


@simulated
async def test_one_id_from_a_client_and_a_node_is_one_proposal():
    async with Cluster(3, machine=Counters) as cluster, cluster.client() as client:
        node, name = cluster.nodes[await cluster.follower()], uuid4()
        first = await client.propose(Add("a", 2), id=name)
        again = await node.propose(Add("a", 2), id=name)
        assert (first.result, first.value, first.replayed) == (2, 2, False)
        assert (again.result, again.index, again.term, again.replayed) == (2, first.index, first.term, True)
        first = await node.propose(Add("a", 1), id="other")
        again = await client.propose(Add("a", 1), id="other")
        assert (again.result, again.index, again.replayed) == (3, first.index, True)
        with pytest.raises(OperationIdReused):
            await client.propose(Add("a", 5), id="other")


@simulated
async def test_bytes_reach_the_machine_as_they_are_and_in_order():
    records = [b"a", b"", encode_envelope(Envelope("x", FEW, b"\x01")), bytearray(b"b"), memoryview(b"c")]
    async with Cluster(1, machine=Echo) as cluster:
        for record in records:
            async with cluster.client() as client:
                assert (await client.propose(record)).result == record
        async with cluster.client() as client:
            for _ in range(2):
                indexes = [each.index for each in await asyncio.gather(*[client.propose(b"x") for _ in range(300)])]
                assert indexes == sorted(indexes)
                await pass_time(RULES_FRESH_S)


@simulated
async def test_a_cluster_without_a_machine_takes_only_bytes():
    async with Cluster(1) as cluster, cluster.client() as client:
        for data, options in [("text", {}), (b"x", {"id": "a"}), (b"x", {"result_type": int})]:
            with pytest.raises(CommandInvalid, match="has no state machine"):
                await client.propose(data, **options)
        answer = await client.propose(b"x")
        assert isinstance(answer, Answer)
        assert answer[1:] == (AnswerStatus.DONE, answer.index, 1, False, "", b"", "", "")
        assert answer.value is None
        cluster._machine = Echo
        await cluster.restart("n1")
        await pass_time(1)
        assert (await client.propose(b"y")).result == b"y"


@simulated
async def test_bytes_are_not_lost_on_a_leader_that_lacks_the_machine_of_the_majority():
    for options in ({}, {"id": "a"}):
        async with Cluster(3) as cluster, cluster.client() as client:
            await cluster.transfer_leadership("n3")
            cluster._machine = Echo
            for name in ("n1", "n2"):
                await cluster.restart(name)
                await pass_time(1)
            assert await cluster.leader() == "n3"
            await client.identity()  # Now the client sends to the leader first.
            assert (await client.propose(b"x", **options)).result == b"x"
            await cluster.stop("n3")


@simulated
async def test_the_result_has_the_type_that_the_caller_names():
    async with Cluster(1, machine=echo_of(Add)) as cluster, cluster.client() as client:
        assert (await client.propose(Add("a", 1))).result == {"name": "a", "by": 1}
        assert (await client.propose({"name": "a", "by": 1}, result_type=Add | None)).result == Add("a", 1)
        with pytest.raises(ResultLost, match="cannot be decoded"):
            await client.propose(Add("a", 1), result_type=int)


@simulated
async def test_invalid_proposals_are_refused():
    async with Cluster(1, machine=Counters) as cluster, cluster.client() as client:
        for data in (object(), "text", b"bytes", Add("a", "one"), Add("a" * PAYLOAD_BYTES_MAX, 1)):
            with pytest.raises(CommandInvalid):
                await client.propose(data)
        for options in ({"id": ""}, {"id": 7}, {"result_type": int, "results": Json()}):
            with pytest.raises(CommandInvalid):
                await client.propose(Add("a", 1), **options)
        assert cluster.machines["n1"].applied == []


class Json:
    def encode(self, value):
        return json.dumps(value).encode()

    def decode(self, data):
        return json.loads(data)


@simulated
async def test_custom_codecs_are_used_and_cannot_be_forgotten():
    async with Cluster(1, machine=Echo, commands=Json(), results=Json()) as cluster, cluster.client() as client:
        # In msgpack, 49 is the byte that JSON reads as 1.
        for options in ({}, {"commands": Json()}, {"results": Json()}):
            with pytest.raises(CommandInvalid, match="a codec of its own"):
                await client.propose(49, **options)
        assert (await client.propose([49], id="a", commands=Json(), results=Json())).result == [49]
        assert (await cluster.nodes["n1"].propose([49], id="a")).replayed


@dataclass
class Order:
    item: str


class OrderModel(BaseModel):
    item: str


@pytest.mark.parametrize(
    ("known", "newer"),
    [
        (Order, make_dataclass("Order", [("item", str), ("fee", int, 0)])),
        (OrderModel, create_model("OrderModel", item=(str, ...), fee=(int, 0))),
    ],
)
@simulated
async def test_a_field_that_the_machine_would_drop_is_refused_unless_it_has_its_default(known, newer):
    async with Cluster(1, machine=echo_of(known)) as cluster, cluster.client() as client:
        for order in (newer(item="tea", fee=5), {"item": "tea", "fee": 0}):
            with pytest.raises(FieldUnknown, match="fee"):
                await client.propose(order)
        assert (await client.propose(newer(item="tea"), result_type=known)).result == known(item="tea")


@pytest.mark.parametrize("ids", [3, 200_000])
@simulated
async def test_the_retention_is_that_of_the_leader(ids):
    async with (
        Cluster(1, machine=Counters, retention=ProposalRetention(ids=ids)) as cluster,
        cluster.client() as client,
    ):
        for name in "abcde":
            await client.propose(Add("a", 1), id=name)
        with nullcontext() if ids > 3 else pytest.raises(ResultLost):
            assert (await client.propose(Add("a", 1), id="a")).replayed
        cluster._options["retention"] = ProposalRetention(ids=1)
        await cluster.restart("n1")
        await pass_time(RULES_FRESH_S)
        await client.propose(Add("a", 1), id="f")
        with pytest.raises(ResultLost):
            await client.propose(Add("a", 1), id="e")


async def lose_an_answer(cluster, client, others, **options):
    """Drop the client's connection as the proposal is applied, and let its retry through after ``others``."""
    node = cluster.nodes["n1"]
    await client.propose(Add("other", 1), id="first")
    for number in range(5):
        await node.propose(Add("other", 1), id=f"before-{number}")
    await pass_time(RULES_FRESH_S)
    engine, machine = client._engines.current(), cluster.machines["n1"]
    find_link = engine.search.link

    class Cutting(dict):
        def __setitem__(self, name, value):
            if name == "once" and name not in self:
                find_link().abort("cut")
                engine.search.link = lambda: None
            super().__setitem__(name, value)

    machine.values = Cutting(machine.values)
    call = asyncio.create_task(client.propose(Add("once", 1), **options))
    await pass_time(1)
    for number in range(others):
        await node.propose(Add("other", 1), id=f"after-{number}")
    engine.search.link = find_link
    engine.may_send()
    await asyncio.wait([call])
    assert machine.values["once"] == 1
    return call


@simulated
async def test_a_lost_answer_is_retried_only_under_an_id():
    async with Cluster(1, machine=Counters, retention=FEW) as cluster, cluster.client() as client:
        assert (await lose_an_answer(cluster, client, FEW.ids - 1, id="once")).result().replayed
    async with Cluster(1, machine=Counters) as cluster, cluster.client() as client:
        assert isinstance((await lose_an_answer(cluster, client, 0)).exception(), OutcomeUnknown)


@at_level(8)
@simulated
async def test_a_retry_leaves_the_outcome_unknown_if_the_id_is_forgotten():
    async with Cluster(1, machine=Counters, retention=FEW) as cluster, cluster.client() as client:
        error = (await lose_an_answer(cluster, client, FEW.ids, id="once")).exception()
        assert isinstance(error, OutcomeUnknown)
        assert "its id may have been forgotten" in error.next_step


@simulated
async def test_a_retry_learns_that_it_was_applied_if_only_its_result_is_dropped():
    async with Cluster(1, machine=Counters, retention=FEW) as cluster, cluster.client() as client:
        assert isinstance((await lose_an_answer(cluster, client, FEW.ids, id="once")).exception(), ResultLost)


@at_level(8)
@simulated
async def test_a_retry_reaches_the_next_leader_although_older_ids_are_forgotten():
    async with Cluster(3, machine=Counters, retention=FEW) as cluster, cluster.client() as client:
        old = await cluster.leader()
        await client.propose(Add("other", 1), id="first")
        for number in range(9):
            await cluster.nodes[old].propose(Add("other", 1), id=str(number))
        await pass_time(RULES_FRESH_S)
        cluster.partition(old)
        answer = await client.propose(Add("once", 1), id="once")
        assert (answer.result, answer.replayed) == (1, False)


@simulated
async def test_each_proposal_is_applied_once_while_leaders_crash():
    async with Cluster(3, machine=Counters) as cluster, cluster.client() as client:

        async def count(name):
            return [(await client.propose(Add(name, 1), id=f"{name}{n}")).result for n in range(40)]

        calls = asyncio.gather(*map(count, "abcd"))
        for done in (20, 60, 100):
            leader = await cluster.leader()
            while sum(cluster.machines[leader].values.values()) < done:
                await pass_time(0.001)
            assert not calls.done()
            await cluster.restart(leader, hand_over=False)
        assert await calls == [list(range(1, 41))] * 4


@simulated
async def test_a_proposal_waits_for_a_cluster_that_is_down_and_says_why_it_gave_up():
    async with Cluster(3, machine=Counters) as cluster, cluster.client() as client:
        await cluster.stop("n1", "n2", hand_over=False)
        await pass_time(2)
        with pytest.raises(NoLeader):
            await client.propose(Add("a", 1), timeout_s=2)
        await cluster.stop("n3")
        with pytest.raises(NoEndpoint, match="within 2 s"):
            await client.propose(Add("a", 1), timeout_s=2)
        async with cluster.client(unreachable_after_s=1) as impatient:
            with pytest.raises(NoEndpoint, match="for 1 s"):
                await impatient.propose(Add("a", 1))
            closed = asyncio.create_task(impatient.propose(Add("a", 1)))
            await pass_time(0.5)
        with pytest.raises(TransportError, match="closed"):
            await closed
        brief = asyncio.create_task(client.propose(Add("a", 1), timeout_s=1))
        patient = asyncio.create_task(client.propose(Add("a", 1)))
        await pass_time(3)
        await cluster.start()
        assert isinstance(brief.exception(), NoEndpoint)
        assert (await patient).result == 1


@simulated
async def test_the_answer_names_the_commands_that_apply_has_enqueued():
    outbox, send = mailing(Post())

    class Mailing(Counters):
        def apply(self, context, to: str) -> None:
            send.enqueue(context, Mail(to, 1), id="mail-1")

    async with Cluster(1, machine=Mailing, outbox=outbox) as cluster, cluster.client() as client:
        assert (await client.propose("ann")).command_ids == ("mail-1",)


def book(db, context, seat: int) -> int:
    if seat == 13:
        raise ProposalRejected("no such seat")
    return db.execute("INSERT INTO seats VALUES (?)", [100 // seat]).lastrowid


async def test_the_blocking_client_gets_results_and_errors_over_real_ports():
    def seats(path):
        return SqliteMachine(path, schema="CREATE TABLE seats (n)", apply=book)

    def use(endpoints):
        with SyncClient(endpoints) as client:
            assert [client.propose(1, id="a", result_type=int).result for _ in range(2)] == [1, 1]
            with pytest.raises(ProposalRejected, match="no such seat"):
                client.propose(13)
            with pytest.raises(ProposalAbandoned, match="ZeroDivisionError"):
                client.propose(0)

    async with Cluster(1, machine=seats) as cluster:
        await asyncio.to_thread(use, cluster.endpoints)
