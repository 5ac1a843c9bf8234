"""A copy is read from the sender's live state, and neither it nor a backup may fill a disk."""

import asyncio
from contextlib import contextmanager
from itertools import count

import pytest

from fencepost import SnapshotFailed
from fencepost.raft.node.copies import IDLE_NS
from fencepost.testing import Cluster

from ...waiting import eventually_async
from .support import Account, Files, deposit, pass_time, simulated

CHUNK_BYTES, CHUNKS = 1000, 40
SIZE = CHUNK_BYTES * CHUNKS


class Padded(Account):
    @contextmanager
    def snapshot(self):
        with super().snapshot():
            blank = self.files.hooks.get("blank", lambda: b" ")()
            yield [blank * CHUNK_BYTES] * CHUNKS + [b"%d" % self.balance]


class Bank(Cluster):
    """Each chunk of a copy takes ``chunk_s`` to arrive."""

    def __init__(self, nodes=1, chunk_s=0.1):
        self.files, self.chunk_s = {f"n{number}": Files() for number in range(1, 6)}, chunk_s
        options = {"retained_entries": 1, "snapshot_entries": 10}
        super().__init__(nodes, machine=lambda path: Padded(self.files[path.stem]), **options)

    async def __aenter__(self):
        await super().__aenter__()
        self.sender = await self.leader()
        await deposit(self.nodes[self.sender], 5)
        await self.nodes[self.sender].snapshot()
        server, loop = self.server(self.sender), asyncio.get_running_loop()
        object.__setattr__(server.raft.options, "chunk_bytes", CHUNK_BYTES)
        send = server.snapshots._send
        server.snapshots._send = lambda *message: loop.call_later(self.chunk_s, send, *message)
        return self

    def server(self, name):
        return self.nodes[name]._started.server

    async def add(self, name, free_bytes=None):
        address = await self.start_new(name)
        if free_bytes is not None:
            self.set_free(name, lambda: free_bytes)
        await self.nodes[self.sender].add_member(name, address, learner=True)

    def set_free(self, name, free_bytes):
        self.server(name).directory.disk.free_bytes = lambda path: free_bytes()

    async def in_transfer(self, name):
        await eventually_async(lambda: (each := self.server(name).raft.incoming) and each.offset > 5 * CHUNK_BYTES)

    def calls(self, method):
        return self.files[self.sender].calls.count(method)

    def open_snapshots(self):
        return self.calls("snapshot") - self.calls("release")

    def largest_stored(self):
        return max(label.size_bytes for label in self.server(self.sender).snapshot_store._files)

    def hold_space(self, free_bytes, batch_bytes):
        """Like a WAL, each batch takes room while a snapshot is open."""

        def commit():
            self.held = self.held + batch_bytes if self.open_snapshots() else 0
            self.most_held = max(self.most_held, self.held)

        self.held = self.most_held = 0
        self.files[self.sender].hooks["commit"] = commit
        self.set_free(self.sender, lambda: free_bytes - self.held)

    @contextmanager
    def writing(self):
        writer = asyncio.create_task(deposit(self.nodes[self.sender], 10**9))
        try:
            yield
            assert not writer.done()
        finally:
            writer.cancel()


async def trickle(node, times):
    for _ in range(times):
        await node.propose(1)
        await pass_time(0.05)


@pytest.mark.slow
@simulated
async def test_two_members_get_a_copy_at_once_while_the_sender_stores_none_and_goes_on_with_its_snapshots():
    async with Bank() as bank:
        await bank.add("n2")
        await bank.in_transfer("n2")
        await bank.add("n3")
        await bank.in_transfer("n3")
        await trickle(bank.nodes["n1"], 35)
        assert bank.open_snapshots() == 2
        assert bank.largest_stored() < CHUNK_BYTES
        assert bank.server("n1").raft.snapshot.last_index > 35
        assert [await bank.nodes[name].read(int) for name in ("n2", "n3")] == [40, 40]
        await pass_time(1)
        assert (bank.calls("snapshot"), bank.open_snapshots()) == (4, 0)


@simulated
async def test_a_receiver_that_restarts_gets_a_new_copy():
    async with Bank() as bank:
        await bank.add("n2")
        await bank.in_transfer("n2")
        await bank.restart("n2")
        assert await bank.nodes["n2"].read(int, timeout_s=30) == 5
        await pass_time(1)
        assert (bank.calls("snapshot"), bank.open_snapshots()) == (4, 0)


@pytest.mark.parametrize("event", ["receiver dies", "receiver is removed", "sender is deposed", "sender gives way"])
@pytest.mark.slow
@simulated
async def test_the_snapshot_is_released_if_the_transfer_cannot_go_on(event):
    async with Bank(2) as bank:
        await bank.add("n3")
        await bank.in_transfer("n3")
        assert bank.open_snapshots() == 1
        if event == "sender is deposed":
            bank.partition(bank.sender)
        elif event == "sender gives way":
            bank.server(bank.sender).staging.give_way("it differs", 1, wants_copy=False)
        elif event == "receiver is removed":
            await bank.stop("n3")
            await bank.nodes[bank.sender].remove_member("n3")
        else:
            await bank.stop("n3")
            await pass_time(IDLE_NS / 1e9)
        await pass_time(10 if event == "receiver is removed" else 1)
        assert (bank.calls("snapshot"), bank.open_snapshots()) == (2, 0)


@pytest.mark.slow
@simulated
async def test_a_machine_whose_snapshots_differ_has_its_copy_stored_but_only_with_room_to_spare():
    async with Bank(chunk_s=0) as bank:
        turns, free = count(), [SIZE + 5000]
        bank.files["n1"].hooks["blank"] = lambda: b" \n"[next(turns) % 2 :][:1]
        bank.set_free("n1", lambda: free[0])
        await bank.add("n2")
        await eventually_async(lambda: "the data directory has only" in bank.nodes["n1"].status.snapshot_error)
        await deposit(bank.nodes["n1"], 1)
        assert (bank.largest_stored() < CHUNK_BYTES, bank.open_snapshots()) == (True, 0)
        free[0] = 2 * SIZE
        assert await bank.nodes["n2"].read(int, timeout_s=120) == 6


@pytest.mark.slow
@simulated
async def test_a_receiver_without_room_says_so_costs_the_sender_one_copy_and_joins_once_it_has_room():
    async with Bank(chunk_s=0) as bank:
        await bank.add("n2", free_bytes=SIZE + 5000)
        await pass_time(IDLE_NS / 1e9 + 10)
        check = bank.server("n2").readiness({})["disk"]
        assert (check.ok, "no room for a copy" in check.detail) == (False, True)
        assert [each.cause for each in bank.server("n1").health.findings() if "no room" in each.message] == ["low-disk"]
        assert (bank.calls("snapshot"), bank.open_snapshots()) == (2, 0)
        bank.set_free("n2", lambda: 3 * SIZE)
        assert await bank.nodes["n2"].read(int) == 5
        assert bank.server("n2").readiness({})["disk"].ok


@simulated
async def test_writes_slow_down_so_that_a_copy_ends_within_its_share_of_the_room():
    async with Bank() as bank:
        bank.hold_space(free_bytes=30 << 20, batch_bytes=100_000)
        with bank.writing():
            await bank.add("n2")
            await eventually_async(lambda: "restore" in bank.files["n2"].calls)
        assert 3 << 20 < bank.most_held < 10 << 20
        assert bank.calls("snapshot") == 2


@pytest.mark.slow
@simulated
async def test_a_copy_is_given_up_before_it_fills_the_disk_and_is_tried_again():
    async with Bank() as bank:
        bank.hold_space(free_bytes=30 << 20, batch_bytes=2 << 20)
        with bank.writing():
            await bank.add("n2")
            await eventually_async(lambda: "was given up" in bank.nodes["n1"].status.snapshot_error)
        assert (bank.most_held <= 12 << 20, bank.open_snapshots()) == (True, 0)
        assert await bank.nodes["n2"].read(int, timeout_s=120) == await bank.nodes["n1"].read(int)


@pytest.mark.parametrize(("free_mib", "batch_mib", "held_mib"), [(30, 2, 10), (1256, 100, 1000)])
@simulated
async def test_a_backup_is_given_up_before_it_fills_the_disk(*, free_mib, batch_mib, held_mib):
    async with Bank() as bank:
        bank.hold_space(free_bytes=free_mib << 20, batch_bytes=batch_mib << 20)
        server, captured = bank.server("n1"), asyncio.get_running_loop().create_future()
        server.applier.capture_then(True, captured.set_result)
        await captured
        await deposit(bank.nodes["n1"], 20)
        assert held_mib <= bank.most_held >> 20 <= held_mib + batch_mib
        with pytest.raises(SnapshotFailed, match="was given up"):
            list(captured.result().contents)


@simulated
async def test_the_log_is_kept_for_a_copy_only_as_far_as_the_room_allows():
    async with Bank(chunk_s=0.5) as bank:
        bank.set_free("n1", lambda: 9000)
        await bank.add("n2")
        await bank.in_transfer("n2")
        raft = bank.server("n1").raft
        copied = raft.progress["n2"].snapshot.last_index
        await deposit(bank.nodes["n1"], 30)
        assert raft.log.previous_index <= copied
        await deposit(bank.nodes["n1"], 100)
        assert raft.log.previous_index > copied


@pytest.mark.slow
@simulated
async def test_the_log_is_compacted_while_a_member_asks_for_one_copy_after_another():
    async with Bank(chunk_s=0) as bank:
        address = await bank.start_new("n2")
        bank.server("n2").snapshot_store.finish = lambda snapshot: False
        await bank.nodes["n1"].add_member("n2", address, learner=True)
        await trickle(bank.nodes["n1"], 200)
        assert bank.calls("snapshot") > 6
        assert bank.server("n1").raft.log.previous_index > 150
