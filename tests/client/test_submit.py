"""The client's guarantees (docs/lifecycle.md), on real sockets."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from fencepost.base.errors import (
    Busy,
    CommandInvalid,
    ConfigurationError,
    FencepostError,
    HandshakeRefused,
    NoEndpoint,
    NoLeader,
    OperationIdReused,
    Outcome,
    OutcomeUnknown,
    TransportError,
)
from fencepost.client.api import Client
from fencepost.client.engine import FLUSH_REQUESTS, Engine
from fencepost.client.requests import last_leader_of
from fencepost.outbox.requests import Answer, AnswerStatus, Connection, SubmitRequest, Wait
from fencepost.outbox.state.codec import encode

from ..transport.world import (
    DEADLINE_S,
    FakeNode,
    Ledger,
    Proxy,
    SteadyClock,
    answering,
    command,
    done,
    follow,
    silent,
    unused_address,
)
from .submit_helpers import BUSY, UNKNOWN, client_of

# -- done and refused -----------------------------------------------------------------------------


async def test_a_timeout_may_be_infinite():
    async with FakeNode() as node, client_of(node.address, timeout_s=float("inf")) as client:
        assert (await client.submit(command("a"))).index == 1


async def test_a_parameter_beyond_64_bits_is_refused():
    async with FakeNode() as node, client_of(node.address) as client:
        with pytest.raises(CommandInvalid, match="does not fit into 64 bits"):
            await client.call("command.list", {"after_index": 1 << 64})


async def test_a_submission_is_answered() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        answer = await client.submit(command("a"), wait=Wait.COMMITTED)
        assert (answer.status, answer.index, answer.term, answer.replayed) == (AnswerStatus.DONE, 1, 9, False)
        assert (await client.submit(command("a"))).replayed
        [first, second] = node.submissions
        assert first.data == second.data == encode(command("a"))
        assert [first.wait, second.wait] == [Wait.COMMITTED, Wait.DONE]


async def test_requests_of_one_loop_iteration_share_a_frame() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        await client.call("status", {})
        answers = await asyncio.gather(*(client.submit(command(f"op-{n}")) for n in range(100)))
        assert [answer.index for answer in answers] == list(range(1, 101))
        assert [len(frame) for frame in node.frames] == [100]


async def test_a_burst_is_sent_in_order_as_each_frame_fills() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        await client.call("status", {})
        count = 2 * FLUSH_REQUESTS + 1
        answers = await asyncio.gather(*(client.submit(command(f"op-{n}")) for n in range(count)))
        assert [answer.index for answer in answers] == list(range(1, count + 1))
        assert [len(frame) for frame in node.frames] == [FLUSH_REQUESTS, FLUSH_REQUESTS, 1]


async def test_large_payloads_are_split_across_frames() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        payload = b"x" * (1 << 20)
        await asyncio.gather(*(client.submit(command(f"op-{n}", payload)) for n in range(10)))
        assert sorted(node.ledger.effects) == [f"op-{n}" for n in range(10)]
        assert 1 < len(node.frames) <= 6


async def test_failed_command_returns_answer_without_raising() -> None:
    script = answering(AnswerStatus.DONE, "COMMAND_FAILED", "no such account")
    async with FakeNode(script=script) as node, client_of(node.address) as client:
        answer = await client.submit(command())
        assert (answer.code, answer.detail) == ("COMMAND_FAILED", "no such account")


async def test_refusal_raises_error_class_of_its_code() -> None:
    script = answering(AnswerStatus.REFUSED, "OPERATION_ID_REUSED", "op-1 was used with another payload")
    async with FakeNode(script=script) as node, client_of(node.address) as client:
        with pytest.raises(OperationIdReused, match="another payload") as caught:
            await client.submit(command())
        assert caught.value.outcome is Outcome.REFUSED
        assert node.address in caught.value.tried[0]
        assert caught.value.next_step == "fencepost command show op-1"


async def test_refusal_with_unknown_code_keeps_its_outcome() -> None:
    script = answering(AnswerStatus.REFUSED, "FROM_THE_FUTURE")
    async with FakeNode(script=script) as node, client_of(node.address) as client:
        with pytest.raises(FencepostError, match="FROM_THE_FUTURE") as caught:
            await client.submit(command())
        assert caught.value.outcome is Outcome.REFUSED


async def test_a_malformed_command_is_refused_without_a_connection() -> None:
    async with client_of(unused_address()) as client:
        with pytest.raises(CommandInvalid):
            await client.submit(command(""))


# -- finding the leader ---------------------------------------------------------------------------


async def test_leader_hint_is_followed_and_remembered() -> None:
    async with FakeNode("n1", script=follow) as follower, FakeNode("n2", ledger=follower.ledger) as leader:
        follower.hint = leader.address
        async with client_of(follower.address) as client:  # The leader's address is learned, not given.
            for number in range(3):
                await client.submit(command(f"op-{number}"))
            assert leader.address in client.endpoints
        assert len(follower.submissions) == 1
        assert [r.data for r in leader.submissions] == [encode(command(f"op-{n}")) for n in range(3)]


async def test_without_a_leader_hint_the_other_nodes_are_tried() -> None:
    async with AsyncExitStack() as stack:
        ledger = Ledger()
        nodes = [
            await stack.enter_async_context(FakeNode(f"n{n}", ledger=ledger, script=script))
            for n, script in enumerate([follow, follow, done], start=1)
        ]
        client = await stack.enter_async_context(client_of(*(node.address for node in nodes)))
        await client.submit(command())
        assert ledger.effects == ["op-1"]


async def test_an_election_is_waited_out() -> None:
    async with FakeNode(script=follow) as node, client_of(node.address) as client:
        asked = asyncio.ensure_future(client.submit(command()))
        await node.changes.until(lambda: len(node.frames) >= 3)
        node.script = done
        assert (await asked).status == AnswerStatus.DONE


@pytest.mark.slow
async def test_circular_hints_are_retried_with_backoff() -> None:
    async with FakeNode("n1", script=follow) as one, FakeNode("n2", script=follow) as two:
        one.hint, two.hint = two.address, one.address
        async with client_of(one.address, two.address, timeout_s=1.0) as client:
            with pytest.raises(NoLeader):
                await client.submit(command())
        # After the first few tries, the client pauses at least 50 ms between them.
        assert 3 <= len(one.frames) + len(two.frames) <= 30


@pytest.mark.slow
@pytest.mark.scenario("S32")
async def test_no_leader_says_what_each_endpoint_answered() -> None:
    dead = unused_address()
    async with FakeNode("n1", script=follow) as one, FakeNode("n2", script=follow) as two:
        two.leader = "n3"
        async with client_of(one.address, two.address, dead, timeout_s=2.0) as client:
            with pytest.raises(NoLeader, match="nothing was committed") as caught:
                await client.submit(command())
        assert caught.value.outcome is Outcome.RETRY
        assert len(caught.value.tried) == 3
        assert f"{one.address}  up, follower in term 9, no leader known" in caught.value.tried
        assert f"{two.address}  up, follower in term 9, leader n3" in caught.value.tried
        assert f"{dead}  connection refused" in caught.value.tried


@pytest.mark.slow
async def test_no_retry_starts_just_before_deadline() -> None:
    class Impatient:
        def between(self, low: int, high: int) -> int:
            return low

    # The client retries every 10 ms, so it would certainly try just before the deadline if that were allowed.
    clock = SteadyClock()
    async with FakeNode(script=BUSY) as node, Client([node.address], randomness=Impatient(), clock=clock) as client:
        # The node answers BUSY until shortly before the deadline, and then accepts requests without answering.
        started_ns = clock.monotonic_ns()

        def later(node: FakeNode, connection: Connection, request: SubmitRequest) -> Answer | None:
            late = clock.monotonic_ns() - started_ns > 0.9e9
            return (silent if late else BUSY)(node, connection, request)

        node.script = later
        with pytest.raises(Busy):
            await client.submit(command(), timeout_s=1.0)


async def test_unreachable_cluster_raises_no_endpoint() -> None:
    addresses = [unused_address() for _ in range(3)]
    async with client_of(*addresses, timeout_s=0.5) as client:
        with pytest.raises(NoEndpoint, match="nothing was committed") as caught:
            await client.submit(command())
        assert list(caught.value.tried) == [f"{address}  connection refused" for address in addresses]
        assert caught.value.exit_code == 3


async def test_unreachable_after_setting_makes_a_submission_fail_before_its_timeout() -> None:
    async with Client([unused_address()], sweep_s=0.02, unreachable_after_s=0.1) as client:
        # The client's default timeout is 30 s, longer than this test waits.
        async with asyncio.timeout(DEADLINE_S):
            with pytest.raises(NoEndpoint, match=r"for 0\.1 s"):
                await client.submit(command())


async def test_unresolvable_name_counts_as_down() -> None:
    async with FakeNode() as node, client_of("no-such-host.invalid:7101", node.address) as client:
        assert (await client.submit(command())).index == 1


async def test_a_node_that_comes_back_is_used_again() -> None:
    async with FakeNode() as node, client_of(node.address) as client:
        await client.submit(command("a"))
        address = node.address
        await node.listener.close()
        asked = asyncio.ensure_future(client.submit(command("b")))
        node.listener = node.make_listener(address)
        await node.listener.start()
        assert (await asked).index == 2


# -- a stopped leader -----------------------------------------------------------------------------


@pytest.mark.slow
async def test_client_leaves_frozen_leader() -> None:
    ledger = Ledger()
    async with (
        FakeNode("n1", ledger=ledger) as old,
        FakeNode("n2", ledger=ledger, script=follow) as new,
        Proxy(old.address) as proxy,
        client_of(proxy.address, new.address) as client,
    ):
        await client.submit(command("before"))
        proxy.frozen = True
        new.hint = proxy.address  # This node has not noticed yet, and still names the stopped leader.
        asked = [asyncio.ensure_future(client.submit(command(f"op-{n}"))) for n in range(10)]
        await new.changes.until(lambda: len(new.frames) >= 2, "the other node is asked")
        new.script = done
        await asyncio.gather(*asked)
        assert len(new.submissions) >= 20
        assert sorted(ledger.effects) == sorted(["before", *(f"op-{n}" for n in range(10))])


async def test_slow_answer_does_not_drop_connection() -> None:
    async with FakeNode(script=silent) as node, client_of(node.address, sweep_s=0.02) as client:
        asked = asyncio.ensure_future(client.submit(command(), timeout_s=0.5))
        with pytest.raises(OutcomeUnknown, match="has not answered within"):
            await asked
        # The node answered pings throughout, so the request was sent only once.
        assert len(node.frames) == 1
        assert node.gone == []


async def test_silent_endpoint_does_not_delay_others() -> None:
    async with FakeNode() as node, Proxy(node.address) as proxy:
        proxy.frozen = True
        # Connecting would take an hour to time out, so the other endpoint must be tried in parallel.
        async with Client([proxy.address, node.address], connect_timeout_s=3600.0) as client:
            assert (await client.submit(command())).index == 1


# -- cancellation and closing ---------------------------------------------------------------------


async def test_cancelling_one_submission_does_not_affect_the_others() -> None:
    async with FakeNode(script=silent) as node, client_of(node.address) as client:
        first = asyncio.ensure_future(client.submit(command("a")))
        await node.changes.until(lambda: node.frames)
        first.cancel()
        node.script = done
        assert (await client.submit(command("b"))).index == 2
        await asyncio.wait({first})
        assert first.cancelled()


async def test_client_keeps_no_state_for_finished_requests() -> None:
    async with FakeNode() as node, client_of(node.address, sweep_s=0.01) as client:
        node.once = [silent, BUSY, UNKNOWN]
        cancelled = asyncio.ensure_future(client.submit(command("x")))
        await node.changes.until(lambda: node.frames)
        cancelled.cancel()
        await asyncio.gather(*(client.submit(command(f"op-{n}")) for n in range(50)))
        engine = client._engines.current()
        assert set(engine._table) <= {1}
        assert not engine._waiting
        assert not engine._delayed


async def test_all_requests_share_one_timeout_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    sweeps = 0
    sweep = Engine._sweep

    def counted(engine: Engine) -> None:
        nonlocal sweeps
        sweeps += 1
        sweep(engine)

    monkeypatch.setattr(Engine, "_sweep", counted)
    clock = SteadyClock()
    async with FakeNode(script=follow) as node, Client([node.address], sweep_s=0.02, clock=clock) as client:
        with pytest.raises(NoLeader):
            await client.submit(command(), timeout_s=0.5)
        assert node.calls
    # The client checks for timeouts every 20 ms, and once more at the deadline. Only a stall makes a timer early.
    assert 3 <= sweeps <= 0.5 / 0.02 + 2 + clock.stalls


async def test_closing_ends_every_request() -> None:
    async with FakeNode(script=silent) as node:
        client = client_of(node.address)
        sent = asyncio.ensure_future(client.submit(command("sent")))
        await node.changes.until(lambda: node.frames)
        unsent = asyncio.ensure_future(client.submit(command("unsent")))
        await asyncio.sleep(0)
        async with asyncio.timeout(DEADLINE_S):
            await client.close()
            await client.close()
        with pytest.raises(OutcomeUnknown, match="closed before the answer"):
            await sent
        with pytest.raises((TransportError, OutcomeUnknown)):
            await unsent
        with pytest.raises(TransportError, match="closed"):
            await client.submit(command())
        await node.changes.until(lambda: node.gone)


async def test_closing_while_connecting_does_not_hang() -> None:
    async with FakeNode() as node, Proxy(node.address) as proxy:
        proxy.frozen = True
        client = client_of(proxy.address)
        asked = asyncio.ensure_future(client.submit(command()))
        await proxy.changes.until(lambda: proxy.connections)
        async with asyncio.timeout(DEADLINE_S):
            await client.close()
        with pytest.raises(TransportError) as caught:
            await asked
        assert caught.value.outcome is Outcome.RETRY


# -- refused handshakes ---------------------------------------------------------------------------


async def test_another_cluster_is_refused_at_once() -> None:
    async with FakeNode() as node, Client([node.address], cluster_id="cluster-b") as client:
        with pytest.raises(HandshakeRefused, match="cluster-b"):
            await client.submit(command())
        with pytest.raises(HandshakeRefused, match="cluster-b"):
            await client.call("status", {})
        assert node.frames == []


@pytest.mark.parametrize("addresses", [[], ["nonsense"], ["host:port"], ["::1:7101"], ["host:99999"]])
def test_invalid_addresses_are_refused(addresses: list[str]) -> None:
    with pytest.raises(ConfigurationError):
        Client(addresses)


@pytest.mark.parametrize(
    ("last", "said"),
    [
        ({"node": "n2", "heard_s_ago": 8.2}, "last leader n2 8 s ago"),
        (None, "no leader known"),
        ("n2", "no leader known"),
        ({"node": "n2"}, "no leader known"),
        ({"node": "n2", "heard_s_ago": "long"}, "no leader known"),
    ],
)
def test_error_names_last_known_leader(last: object, said: str) -> None:
    assert last_leader_of({"last_leader": last}) == said
