"""A lane reaches the log in the order of submission, whatever the client has to retry."""

import asyncio
import random

import pytest

from fencepost import Busy, Client, Command, CommandInvalid, OutcomeUnknown
from fencepost.client.api import use_strict_lanes
from fencepost.outbox.requests import COMMIT_NOTICE, Answer, AnswerStatus
from fencepost.outbox.service.submissions import LANE_READS_MAX
from fencepost.outbox.state.codec import decode_submission

from ..transport.world import FakeNode, answer, answering, done, silent
from .submit_helpers import BUSY, client_of


def step(name, lane="alice"):
    return Command(str(name), "ledger", "credit", lane)


def committed(node, connection, request):
    index, replayed = node.ledger.execute(decode_submission(request.data))
    return Answer(request.request_id, AnswerStatus.DONE, index, 9, replayed, "committed", b"", "", "")


class Moody(FakeNode):
    """Takes a part of each frame, and turns away or loses the rest."""

    def __init__(self, seed):
        super().__init__()
        self.random = random.Random(seed)

    def submit(self, connection, requests):
        status, code = self.random.choice(
            [(AnswerStatus.RETRY, "BUSY"), (AnswerStatus.RETRY, "LEADERSHIP_LOST"), (AnswerStatus.UNKNOWN, "UNKNOWN")]
        )
        taken = self.random.randint(len(requests) // 3, len(requests))
        connection.answer([answer(each, status, code) for each in requests[taken:]])
        super().submit(connection, requests[:taken])


@pytest.mark.parametrize("seed", range(3))
async def test_lanes_keep_their_order_through_retries(seed):
    commands = [step(number, "abc"[number % 3]) for number in range(90)]
    async with Moody(seed) as node, client_of(node.address) as client:
        results = [result async for _, result in client.submit_many(commands, window=40)]
    assert all(isinstance(result, Answer) for result in results)
    for lane in range(3):
        assert [int(each) for each in node.ledger.effects if int(each) % 3 == lane] == list(range(lane, 90, 3))


async def test_a_lane_travels_in_one_frame_and_does_not_hold_up_others():
    async with FakeNode() as node, client_of(node.address) as client:
        node.once = [silent, silent]
        first = asyncio.gather(client.submit(step("a")), client.submit(step("b")), return_exceptions=True)
        await node.changes.until(lambda: node.frames)
        held = asyncio.ensure_future(client.submit(step("c")))
        await asyncio.create_task(client.submit(step("other", "bob")))
        assert ([len(frame) for frame in node.frames], node.ledger.effects) == ([2, 1], ["a", "b", "other"])
        first.cancel()
        await held
        await asyncio.gather(first, return_exceptions=True)


class SetClock:
    now_ns = 1

    def monotonic_ns(self):
        return self.now_ns


@pytest.mark.parametrize(("script", "error"), [(BUSY, Busy), (silent, OutcomeUnknown)])
async def test_command_that_times_out_ends_only_those_behind_it_whose_time_is_almost_up(script, error):
    clock = SetClock()
    async with FakeNode(script=script) as node, Client([node.address], sweep_s=0.02, clock=clock) as client:
        await client.call("status", {})
        first = asyncio.ensure_future(client.submit(step("a"), timeout_s=1))
        await node.changes.until(lambda: node.frames)
        together = asyncio.ensure_future(client.submit(step("b"), timeout_s=1.01))
        patient = asyncio.ensure_future(client.submit(step("c"), timeout_s=60))
        await client.call("status", {})
        node.script = done
        clock.now_ns += 10**9
        results = await asyncio.gather(first, together, patient, return_exceptions=True)
    assert [type(each) for each in results] == [error, Busy, Answer]
    assert "a is before it in its lane" in str(results[1])
    assert "b" not in node.ledger.effects


async def test_a_refused_command_lets_its_lane_go_on():
    async with FakeNode() as node, client_of(node.address) as client:
        node.once = [answering(AnswerStatus.REFUSED, "COMMAND_INVALID"), BUSY]
        results = await asyncio.gather(client.submit(step("a")), client.submit(step("b")), return_exceptions=True)
    assert (type(results[0]), node.ledger.effects) == (CommandInvalid, ["b"])


async def test_a_frame_has_no_more_commands_with_a_lane_than_a_node_keeps_in_order():
    async with FakeNode() as node, client_of(node.address) as client:
        await asyncio.gather(*(client.submit(step(number, "abc"[number % 3])) for number in range(900)))
    assert max(map(len, node.frames)) == LANE_READS_MAX


async def test_a_lane_is_not_cut_to_fill_a_frame():
    async with FakeNode() as node, client_of(node.address) as client:
        await asyncio.gather(*(client.submit(step(number, "abc"[number % 3])) for number in range(300)))
    assert list(map(len, node.frames)) == [200, 100]


@pytest.mark.parametrize(("script", "error"), [(BUSY, Busy), (silent, OutcomeUnknown)])
async def test_a_strict_lane_ends_at_a_timeout(script, error):
    clock = SetClock()
    async with FakeNode(script=script) as node, Client([node.address], sweep_s=0.02, clock=clock) as client:
        use_strict_lanes(client)
        first = asyncio.ensure_future(client.submit(step("a"), timeout_s=1))
        await node.changes.until(lambda: node.frames)
        patient = asyncio.ensure_future(client.submit(step("b"), timeout_s=60))
        await client.call("status", {})
        node.script = done
        clock.now_ns += 10**9
        assert [type(each) for each in await asyncio.gather(first, patient, return_exceptions=True)] == [error, Busy]
        with pytest.raises(Busy, match="a is before it in its lane"):
            await client.submit(step("c"))
        await client.submit(step("other", "bob"))
    assert set(node.ledger.effects) - {"a"} == {"other"}


async def test_the_timeouts_of_a_strict_lane_start_again_with_each_commit():
    clock, received = SetClock(), []

    def hold(node, connection, request):
        received.append((connection, request))

    async with FakeNode(script=hold) as node, Client([node.address], sweep_s=0.02, clock=clock) as client:
        use_strict_lanes(client)
        results = asyncio.gather(*(client.submit(step(name), timeout_s=3) for name in "abc"))
        await node.changes.until(lambda: len(received) == 3)
        finished = []
        for connection, request in received[:]:
            probe = asyncio.ensure_future(client.submit(step("probe", ""), timeout_s=1))
            await client.call("status", {})
            clock.now_ns += 2 * 10**9
            with pytest.raises(OutcomeUnknown):  # This shows that the client has checked its deadlines.
                await probe
            connection.answer([*finished, committed(node, connection, request)._replace(status=COMMIT_NOTICE)])
            await client.call("status", {})
            finished = [done(node, connection, request)]
        connection.answer(finished)
        assert [(each.state, each.replayed) for each in await results] == [("succeeded", False)] * 3


async def test_a_strict_lane_waits_out_only_one_timeout_of_a_silent_node():
    clock = SetClock()
    async with FakeNode(script=silent) as node, Client([node.address], sweep_s=0.02, clock=clock) as client:
        use_strict_lanes(client)
        results = [asyncio.ensure_future(client.submit(step(name), timeout_s=1)) for name in "abc"]
        await node.changes.until(lambda: node.frames)
        clock.now_ns += 10**9
        await asyncio.wait(results[:1])
        assert [type(each.exception()) for each in results] == [OutcomeUnknown] * 3
