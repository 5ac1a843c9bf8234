"""One client on several loops and threads, and the blocking client."""

import asyncio
import threading

import pytest

from fencepost import Client, CommandInvalid, OutcomeUnknown, SyncClient, TransportError

from ..transport.world import FakeNode, command, silent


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
