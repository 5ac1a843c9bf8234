"""Starting beside the process that is being replaced, and closing from more than one place."""

import asyncio
import socket
import threading

import pytest
from structlog.testing import capture_logs

from fencepost import ConfigurationError, Node, Outbox, StorageError
from tests.waiting import eventually_async

from .support import Add, Counters, counting, hold_directory

pytestmark = pytest.mark.slow


def hold_port(settings):
    host, _, port = settings.client.rpartition(":")
    return socket.create_server((host, int(port))).close


async def delayed(node):
    """Begin to enter the node, and return that task once the node has logged that it waits."""
    with capture_logs() as logs:
        entering = asyncio.create_task(node.__aenter__())
        await eventually_async(
            lambda: entering.done() or any(line["event"] == "start_delayed" for line in logs),
            within_s=20,
            what="the node waits",
        )
    assert not entering.done(), entering.exception()
    return entering


@pytest.mark.parametrize("hold", [hold_directory, hold_port])
async def test_a_node_waits_for_what_its_predecessor_still_holds(tmp_path, hold):
    settings = counting(tmp_path).settings_of("n1")
    async with Node(settings, Counters()) as first:
        await first.propose(Add("a", 1))
    release, node = hold(settings), Node(settings, Counters())
    entering = await delayed(node)
    release()
    await entering
    assert (await node.propose(Add("a", 1))).result == 2
    await node.close()


@pytest.mark.parametrize(
    ("hold", "kind", "exit_code"), [(hold_directory, StorageError, 2), (hold_port, ConfigurationError, 1)]
)
async def test_the_wait_is_limited_and_closing_ends_it(tmp_path, hold, kind, exit_code):
    settings = counting(tmp_path).settings_of("n1")
    release = hold(settings)
    with pytest.raises(kind) as caught:
        await Node(settings, start_wait_s=0.01).__aenter__()
    assert caught.value.exit_code == exit_code

    node = Node(settings, start_wait_s=3600)
    entering = await delayed(node)
    async with asyncio.timeout(20):
        await node.close()
        with pytest.raises(kind):
            await entering
    release()


async def test_a_taken_port_is_an_error_of_configuration_unless_a_wait_was_asked_for(tmp_path, monkeypatch):
    monkeypatch.setattr("fencepost.server.process.starting.START_WAIT_S", 0.01)
    settings = counting(tmp_path).settings_of("n1")
    release = hold_port(settings)
    with pytest.raises(ConfigurationError) as caught:
        await Node(settings).__aenter__()
    release()
    assert caught.value.exit_code == 2


async def test_a_directory_of_a_running_node_of_this_process_is_refused_without_waiting(tmp_path):
    settings = counting(tmp_path).settings_of("n1")
    async with Node(settings), asyncio.timeout(20):
        with pytest.raises(StorageError, match="is open in another process"):
            await Node(settings, start_wait_s=3600).__aenter__()


async def test_leaving_the_block_waits_for_a_close_that_began_elsewhere(tmp_path):
    settings = counting(tmp_path).settings_of("n1")
    async with Node(settings, Counters()) as node:
        closing = asyncio.create_task(node.close())
        await node.stopped()
    hold_directory(settings)()
    await closing


async def test_a_cancelled_close_still_releases_the_directory(tmp_path):
    settings = counting(tmp_path).settings_of("n1")
    node = await Node(settings, Counters()).__aenter__()
    closing = asyncio.create_task(node.close())
    await node.stopped()
    closing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await closing
    hold_directory(settings)()


@pytest.mark.parametrize("turns", [1, 3, 6])
async def test_a_program_that_cancels_all_its_tasks_during_the_close_releases_the_directory(tmp_path, turns):
    settings, earlier = counting(tmp_path).settings_of("n1"), asyncio.all_tasks()
    node = await Node(settings, Counters()).__aenter__()
    closing = asyncio.create_task(node.close())
    for _ in range(turns):
        await asyncio.sleep(0)
    for task in asyncio.all_tasks() - earlier:
        task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await closing
    hold_directory(settings)()


async def test_a_log_that_is_still_being_written_keeps_the_directory_locked(tmp_path, monkeypatch):
    monkeypatch.setattr("fencepost.server.closing.CLOSE_TIMEOUT_S", 0.1)
    settings, stalled, disk_answers = counting(tmp_path).settings_of("n1"), threading.Event(), threading.Event()

    def stall(descriptor):
        stalled.set()
        disk_answers.wait(30)

    try:
        async with Node(settings, Counters()) as node:
            await node.propose(Add("a", 1))
            monkeypatch.setattr("fencepost.storage.disk.fdatasync", stall)
            proposing = asyncio.gather(node.propose(Add("a", 1)), return_exceptions=True)
            await eventually_async(stalled.is_set, within_s=20, what="a sync")
            await node.close(hand_over=False)
        await proposing
        with pytest.raises(StorageError, match="is open in another process"):
            hold_directory(settings)()
    finally:
        disk_answers.set()
    monkeypatch.undo()
    async with Node(settings, Counters()) as node:
        assert (await node.propose(Add("b", 1))).result == 1


async def test_a_snapshot_that_outlives_its_node_leaves_the_next_nodes_snapshot_alone(tmp_path):
    class Slow(Counters):
        def __init__(self):
            super().__init__()
            self.thread, self.go_on = None, threading.Event()

        def snapshot(self):
            return map(self.wait, super().snapshot()) if self.values else super().snapshot()

        def wait(self, chunk):
            self.thread = threading.current_thread()
            self.go_on.wait(30)
            return chunk

    settings, old, new = counting(tmp_path, snapshot_entries=2).settings_of("n1"), Slow(), Slow()
    async with Node(settings, old) as node:
        node._started.server.snapshots._runner._close_timeout_s = 0
        await node.propose(Add("a", 1))
        await eventually_async(lambda: old.thread, within_s=20, what="the old node's snapshot")
    async with Node(settings, new) as node:
        await eventually_async(lambda: new.thread, within_s=20, what="the new node's snapshot")
        old.go_on.set()
        await asyncio.to_thread(old.thread.join)
        new.go_on.set()
        await eventually_async(
            lambda: node.status.role == "stopped" or list(settings.data_dir.glob("snapshots/*.snapshot")),
            within_s=20,
            what="the end of the snapshot",
        )
        assert (await node.propose(Add("a", 1))).result == 2


async def test_a_handler_can_close_its_own_node(tmp_path):
    settings, outbox = counting(tmp_path).settings_of("n1"), Outbox()
    outbox.handlers("jobs", guarantee="keyed")

    @outbox.effect("stop", resource="jobs", payload=int)
    async def stop(context, payload):
        await node.close(hand_over=False)

    async with Node(settings, outbox=outbox) as node:
        await outbox.submit(stop, 1)
        await node.stopped()
    hold_directory(settings)()
