"""One client on several loops and threads, and the blocking client."""

import asyncio
import threading

import pytest

from fencepost import Client, CommandInvalid, OutcomeUnknown, SyncClient, TransportError
from fencepost.base.tracing import continuing
from fencepost.outbox.requests import AnswerStatus

from ..transport.world import FakeNode, answering, command, done, silent


async def test_each_loop_gets_a_connection_that_ends_with_it():
    async with FakeNode() as node:
        client = Client([node.address])
        for index in (1, 2, 3):
            assert (await asyncio.to_thread(asyncio.run, client.submit(command(f"op-{index}")))).index == index
        await node.changes.until(lambda: len(node.gone) == 3)


async def test_closing_ends_the_requests_of_other_loops():
    async with FakeNode(script=silent) as node, Client([node.address]) as client:
        waiting = asyncio.create_task(asyncio.to_thread(asyncio.run, client.submit(command())))
        await node.changes.until(lambda: node.frames)
        await client.close()
        with pytest.raises(OutcomeUnknown, match="closed"):
            await waiting


async def test_threads_share_one_connection_and_get_their_own_answers():
    names = [f"op-{n}" for n in range(100)]
    async with FakeNode() as node:
        client = SyncClient([node.address])
        answers = await asyncio.gather(*(asyncio.to_thread(client.submit, command(name)) for name in names))
        assert [node.ledger.effects[answer.index - 1] for answer in answers] == names
        assert len(node.listener.connections) == 1
        del client
        await node.changes.until(lambda: node.gone, "a dropped client disconnects")


async def test_closing_wakes_blocked_callers():
    async with FakeNode(script=silent) as node:
        with SyncClient([node.address]) as client:
            waiting = asyncio.create_task(asyncio.to_thread(client.submit, command()))
            await node.changes.until(lambda: node.frames)
        with pytest.raises(OutcomeUnknown, match="closed"):
            await waiting
        with pytest.raises(TransportError, match="closed"):
            client.submit(command())


async def test_submit_many_reads_its_commands_on_the_calling_thread_and_limits_those_in_flight():
    results = {}

    def source(caller):
        for taken, name in enumerate(["a", "", "b", "c"]):
            assert threading.current_thread() is caller
            assert taken - len(results) < 2
            yield command(name)
        raise ZeroDivisionError

    def consume():
        with SyncClient([node.address]) as client, pytest.raises(ZeroDivisionError):
            results.update(client.submit_many(source(threading.current_thread()), window=2))

    async with FakeNode() as node:
        await asyncio.to_thread(consume)
    assert isinstance(results.pop(command("")), CommandInvalid)
    assert {each.operation_id: answer.index for each, answer in results.items()} == {"a": 1, "b": 2, "c": 3}


async def test_submit_many_sends_each_command_with_its_trace_while_the_source_still_waits():
    parents, has_arrived = [f"00-{number:032x}-{number:016x}-01" for number in (1, 2)], threading.Event()

    def source():
        for parent in parents:
            with continuing({"traceparent": parent}):
                yield command(parent)
        assert has_arrived.wait(30)

    async with FakeNode() as node:
        with SyncClient([node.address]) as client:
            results = asyncio.create_task(asyncio.to_thread(list, client.submit_many(source())))
            await node.changes.until(lambda: len(node.submissions) == 2)
            has_arrived.set()
            assert len(await results) == 2
    assert [each.data.count(parent.encode()) for each, parent in zip(node.submissions, parents, strict=True)] == [2, 2]


async def test_closing_gives_each_command_of_submit_many_its_error():
    commands = [command("a"), command("b")]
    async with FakeNode(script=silent) as node:
        with SyncClient([node.address]) as client:
            results = asyncio.create_task(asyncio.to_thread(dict, client.submit_many(commands)))
            await node.changes.until(lambda: len(node.submissions) == 2)
        assert {each: type(error) for each, error in (await results).items()} == dict.fromkeys(commands, OutcomeUnknown)
        with pytest.raises(TransportError, match="closed"):
            next(client.submit_many(commands))


async def test_leaving_submit_many_ends_the_retries_of_its_commands():
    def leave():
        results = client.submit_many([command("left")._replace(lane="one"), command("")], window=2)
        assert isinstance(next(results)[1], CommandInvalid)
        results.close()
        client.call("anything", {})  # Its answer shows that the node has had every earlier try.
        node.script = done
        client.submit(command("later")._replace(lane="one"))

    async with FakeNode(script=answering(AnswerStatus.RETRY, "BUSY")) as node:
        with SyncClient([node.address]) as client:
            await asyncio.to_thread(leave)
    assert node.ledger.effects == ["later"]


async def test_submit_many_raises_for_what_is_no_command():
    async with FakeNode() as node:
        with SyncClient([node.address]) as client, pytest.raises(AttributeError):
            await asyncio.to_thread(list, client.submit_many([None]))
