"""Starts away from the loop, snapshots on request, and their pacing."""

import asyncio
import os
import threading
import tracemalloc
from contextlib import suppress

import pytest

from fencepost import Node, SnapshotFailed, StorageError, TransportError
from fencepost.testing import Cluster, simulate

from ..embedded.support import Add, Counters, counting, hold_directory
from .disk.support import pass_time

pytestmark = pytest.mark.slow


class Held(Counters):
    """Its work on other threads waits for the test."""

    def __init__(self):
        super().__init__()
        self.entered, self.go_on = threading.Event(), threading.Event()

    def hold(self, value):
        self.entered.set()
        assert self.go_on.wait(20)
        return value

    async def reached(self):
        assert await asyncio.to_thread(self.entered.wait, 20)


class HeldPrepare(Held):
    def prepare(self, chunks):
        return self.hold(list(chunks))

    adopt = Counters.restore


class HeldSnapshot(Held):
    def snapshot(self):
        return map(self.hold, super().snapshot())


@pytest.fixture
async def settings(tmp_path):
    """A directory with a snapshot."""
    async with counting(tmp_path) as cluster:
        await cluster.nodes["n1"].propose(Add("a", 1))
        await cluster.nodes["n1"].snapshot()
    yield cluster.settings_of("n1")  # noqa: PT022 - the cluster keeps the ports reserved


async def entering(settings, machine):
    node = Node(settings, machine)
    task = asyncio.create_task(node.__aenter__())
    await machine.reached()
    return node, task


def open_files(folder):
    for descriptor in os.listdir("/dev/fd"):
        with suppress(OSError):
            if (path := os.readlink(f"/dev/fd/{descriptor}")).startswith(str(folder)):
                yield path


@pytest.mark.parametrize("kind", [HeldPrepare, HeldSnapshot])
async def test_the_loop_runs_during_a_start_and_a_close_waits_for_it(settings, kind):
    node, task = await entering(settings, machine := kind())
    closing = asyncio.create_task(node.close())
    await asyncio.sleep(0)
    machine.go_on.set()
    await asyncio.gather(task, closing)
    assert (node.status.role, machine.values) == ("stopped", {"a": 1})
    hold_directory(settings)()


@pytest.mark.parametrize("kind", [HeldPrepare, HeldSnapshot])
async def test_a_cancelled_start_leaves_nothing_open_and_the_machine_usable(settings, kind):
    _, task = await entering(settings, machine := kind())
    task.cancel()
    machine.go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not list(open_files(settings.data_dir))
    async with Node(settings, machine, start_wait_s=0) as node:
        assert (await node.propose(Add("a", 1))).result == 2


async def test_a_start_that_is_cancelled_twice_keeps_the_lock_until_its_thread_ends(settings):
    _, task = await entering(settings, machine := HeldPrepare())
    while task.cancel():  # noqa: ASYNC110 - one cancellation in each turn
        await asyncio.sleep(0)
    with pytest.raises(StorageError, match="is open in another process"):
        hold_directory(settings)()
    machine.go_on.set()
    async with Node(settings, Counters()) as node:
        assert (await node.propose(Add("a", 1))).result == 2


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_child_that_is_forked_during_a_start_does_not_keep_the_directory(settings):
    node, task = await entering(settings, machine := HeldPrepare())
    reading, writing = os.pipe()
    if not (child := os.fork()):
        os.read(reading, 1)
        os._exit(0)
    try:
        machine.go_on.set()
        await task
        await node.close()
        async with Node(settings, Counters()):
            pass
    finally:
        os.write(writing, b".")
        await asyncio.to_thread(os.waitpid, child, 0)
        os.close(reading)
        os.close(writing)


class Padded(Counters):
    megabytes = 16

    def snapshot(self):
        yield from super().snapshot()
        for _ in range(self.megabytes):
            yield b" " * self.megabytes * (1 << 16)


async def test_a_large_initial_state_is_not_held_in_memory_and_still_resets_its_machine(tmp_path):
    cluster, machine = counting(tmp_path), Padded()
    async with cluster:  # This loads the modules that a start needs.
        pass
    tracemalloc.start()
    try:
        async with Node(cluster.settings_of("n1"), machine) as node:
            assert tracemalloc.get_traced_memory()[1] < 8 << 20
            await node.propose(Add("a", 1))
    finally:
        tracemalloc.stop()
    async with Node(cluster.settings_of("n1"), machine) as node:
        assert (await node.propose(Add("a", 1))).result == 2


async def test_a_snapshot_of_nothing_has_index_zero(tmp_path):
    async with Node(counting(tmp_path, 3).settings_of("n1"), Counters()) as node:
        assert await node.snapshot() == 0


async def test_a_failed_snapshot_raises_and_can_be_tried_again_at_once(settings):
    async with Node(settings, machine := Counters()) as node:
        applied = await node.propose(Add("a", 1))
        machine.snapshot = lambda: 1 / 0
        for error in await asyncio.gather(node.snapshot(), node.snapshot(), return_exceptions=True):
            assert isinstance(error, SnapshotFailed)
        del machine.snapshot
        assert await node.snapshot() >= applied.index
        assert not node.status.snapshot_error


async def test_closing_ends_the_wait_for_a_snapshot(settings):
    async with Node(settings, machine := Held()) as node:
        await node.propose(Add("a", 1))
        machine.snapshot = lambda: map(machine.hold, [b"{}"])
        taking = asyncio.create_task(node.snapshot())
        await machine.reached()
        closing = asyncio.create_task(node.close())
        with pytest.raises(TransportError, match="closed"):
            await taking
        machine.go_on.set()
        await closing
    with pytest.raises(TransportError, match="closed"):
        await node.snapshot()


@pytest.mark.parametrize("restart", [False, True])
def test_a_large_state_is_written_again_only_after_the_log_has_grown_by_half_of_it(restart):
    async def main():
        async with Cluster(1, machine=Padded, snapshot_entries=5) as cluster:

            async def newest_after(commands, size):
                for _ in range(commands):
                    await cluster.nodes["n1"].propose(Add("a" * size, 1))
                await pass_time(2)
                return cluster.nodes["n1"]._started.server.raft.snapshot.last_index

            first = await newest_after(5, 1)
            if restart:
                await cluster.restart()
            assert await newest_after(30, 1 << 18) == first
            assert await newest_after(3, 1 << 18) > first
            second = await newest_after(1, 1)
            assert await cluster.nodes["n1"].snapshot() > second

    simulate(main())
