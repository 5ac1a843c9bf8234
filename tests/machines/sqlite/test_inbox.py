"""A copy for a ``SqliteMachine`` arrives beside its file, and never passes through the data directory."""

import asyncio
from contextlib import contextmanager, nullcontext

import pytest

from fencepost import EffectContext, FencepostError, Outbox, SnapshotFailed, SqliteMachine
from fencepost.machines.sqlite.inbox import FileInbox
from fencepost.storage.directory.disk_space import MEASURE_STATE_EVERY_WRITES, StateSpace
from fencepost.testing import Cluster

from ...waiting import eventually_async
from ..disk.support import pass_time, simulated

pytestmark = pytest.mark.slow

SIZE = 2_500_000


def add(db, context, size: int) -> None:
    db.execute("INSERT INTO t VALUES (zeroblob(?))", (size,))


def total(db):
    return db.execute("SELECT sum(length(v)) FROM t").fetchone()[0]


def stores(kind=SqliteMachine):
    return Cluster(1, machine=lambda path: kind(path, schema="CREATE TABLE t (v)", apply=add), retained_entries=1)


async def fill(cluster):
    for size in (SIZE, 0, 0, 0):
        await cluster.nodes["n1"].propose(size)
    await cluster.nodes["n1"].snapshot()


async def join(cluster):
    await cluster.nodes["n1"].add_member("n2", await cluster.start_new("n2"), learner=True)


def server(cluster, name):
    return cluster.nodes[name]._started.server


def leftovers(cluster):
    return [path.name for kind in ("arriving", "copy") for path in cluster.folder.glob(f"*-{kind}*")]


def fail(*arguments):
    raise RuntimeError("not now")


@simulated
async def test_a_copy_needs_no_room_in_either_data_directory_and_can_be_passed_on():
    async with stores() as cluster:
        await fill(cluster)
        address = await cluster.start_new("n2")
        for name in cluster.nodes:
            disk = server(cluster, name).directory.disk
            disk.capacity_bytes = disk.used_bytes + SIZE // 2
        await cluster.nodes["n1"].add_member("n2", address)
        received = server(cluster, "n2").raft  # It has the sender's label, but its file lacks the database.
        assert (received.snapshot.size_bytes > SIZE, received.snapshot_is_whole) == (True, False)
        await cluster.transfer_leadership("n2")
        await cluster.nodes["n2"].add_member("n3", await cluster.start_new("n3"))
        await cluster.restart()
        assert [await node.read(total) for node in cluster.nodes.values()] == [SIZE] * 3
        assert not leftovers(cluster)


@simulated
async def test_a_copy_brings_the_volumes_of_the_outbox_along():
    outbox = Outbox()
    outbox.handlers("mail", guarantee="keyed")

    @outbox.effect(resource="mail")
    async def send(context: EffectContext, number: int) -> None:
        pass

    def add_and_send(db, context, size: int) -> None:
        add(db, context, size)
        for number in range(100):
            send.enqueue(context, number)

    def make(path):
        return SqliteMachine(path, schema="CREATE TABLE t (v)", apply=add_and_send)

    async with Cluster(1, machine=make, outbox=outbox, retained_entries=1) as cluster:
        while not server(cluster, "n1").machine.archive.volumes:
            await cluster.nodes["n1"].propose(0)
            await pass_time(1)
        await fill(cluster)
        await join(cluster)
        await cluster.nodes["n2"].read(total)
        assert not server(cluster, "n1").snapshots.copies._stores
        await cluster.restart("n2")
        assert await cluster.nodes["n2"].read(total) == SIZE
        assert server(cluster, "n2").snapshot_store._newest.volumes


@simulated
async def test_a_copy_that_was_acknowledged_is_installed_at_the_next_start_without_the_leader(*, monkeypatch):
    async with stores() as cluster:
        await fill(cluster)
        with monkeypatch.context() as patch:
            patch.setattr(FileInbox, "install", fail)
            await join(cluster)
            with pytest.raises(FencepostError, match="not now"):
                await cluster.nodes["n2"].stopped()
        await cluster.stop("n1", "n2")
        await cluster.start("n2")
        assert await cluster.nodes["n2"].read(total, consistency="stale") == SIZE
        assert not leftovers(cluster)


@simulated
async def test_a_copy_that_no_snapshot_relies_on_is_deleted_at_the_next_start():
    async with stores() as cluster:
        await fill(cluster)
        address = await cluster.start_new("n2")
        server(cluster, "n2").snapshot_store._publish = fail
        await cluster.nodes["n1"].add_member("n2", address, learner=True)
        with pytest.raises(FencepostError, match="not now"):
            await cluster.nodes["n2"].stopped()
        await cluster.stop("n1", "n2")
        assert leftovers(cluster)
        await cluster.start("n2")
        assert not leftovers(cluster)
        await cluster.start("n1")
        assert await cluster.nodes["n2"].read(total) == SIZE


@simulated
async def test_a_copy_that_the_log_has_made_needless_outlasts_a_rebuild_and_goes_once_the_file_is_synced():
    async with stores() as cluster:
        await fill(cluster)
        staging = server(cluster, "n1").staging
        state, at_sync = staging.host.state, []
        (cluster.folder / "n1.state-copy").touch()
        state.inbox.sealed_index = state.stored.index
        state._machine.sync = lambda: at_sync.append(leftovers(cluster))
        staging._rebuild()
        await eventually_async(lambda: not leftovers(cluster))
        assert at_sync == [["n1.state-copy"]]


@simulated
async def test_a_copy_that_fails_the_check_is_not_acknowledged():
    class Garbling(SqliteMachine):
        is_on = True

        @contextmanager
        def snapshot(self):
            with super().snapshot() as chunks:
                yield [chunk[:8192].ljust(len(chunk), b"x") for chunk in chunks] if Garbling.is_on else chunks

    async with stores(Garbling) as cluster:
        await fill(cluster)
        await join(cluster)
        await pass_time(1.5)
        assert server(cluster, "n1").raft.progress["n2"].match_index == 0
        assert server(cluster, "n2").raft.snapshot is None
        Garbling.is_on = False
        assert await cluster.nodes["n2"].read(total) == SIZE


@simulated
async def test_a_subclass_with_its_own_restore_gets_the_chunks():
    class Reversing(SqliteMachine):
        @contextmanager
        def snapshot(self):
            with super().snapshot() as chunks:
                yield (chunk[::-1] for chunk in chunks)

        def restore(self, chunks, index, bookmark):
            super().restore((chunk[::-1] for chunk in chunks), index, bookmark)

    async with stores(Reversing) as cluster:
        await fill(cluster)
        await join(cluster)
        assert await cluster.nodes["n2"].read(total) == SIZE


@simulated
async def test_a_receiver_drops_a_copy_for_which_its_room_runs_out(*, monkeypatch):
    def space(inbox):
        has_begun.append(bool(leftovers(cluster)))
        return StateSpace(0, SIZE // 2 if any(has_begun) else 3 * SIZE)

    async with stores() as cluster:
        has_begun = []
        await fill(cluster)
        monkeypatch.setattr(FileInbox, "space", space)
        await join(cluster)
        await eventually_async(lambda: not server(cluster, "n2").readiness({})["disk"].ok)
        assert not leftovers(cluster)
        monkeypatch.undo()
        assert await cluster.nodes["n2"].read(total) == SIZE


@pytest.mark.parametrize("taken_by", ["the WAL", "another file"])
@simulated
async def test_only_the_room_that_an_open_snapshot_holds_counts_against_it(*, monkeypatch, taken_by):
    def space(inbox):
        return StateSpace(0, 10 * SIZE - other_bytes - (cluster.folder / "n1.state-wal").stat().st_size)

    async with stores() as cluster:
        other_bytes, captured = 0, asyncio.get_running_loop().create_future()
        await fill(cluster)
        monkeypatch.setattr(FileInbox, "space", space)
        server(cluster, "n1").applier.capture_then(True, captured.set_result)
        await captured
        other_bytes, size = (0, SIZE) if taken_by == "the WAL" else (7 * SIZE, 1)
        for _ in range(5):
            await cluster.nodes["n1"].propose(size)
        with pytest.raises(SnapshotFailed, match="was given up") if taken_by == "the WAL" else nullcontext():
            assert sum(map(len, captured.result().contents)) > SIZE


@pytest.mark.parametrize(
    ("copies", "why"), [(1, ""), (2, ", which is too little for a change of every row and its temporary files")]
)
@simulated
async def test_space_is_low_once_a_copy_and_temporary_files_would_leave_too_little(*, monkeypatch, copies, why):
    def findings():
        return [each.message for each in server(cluster, "n1").health.findings() if each.cause == "low-disk"]

    async def write_a_little():
        for _ in range(MEASURE_STATE_EVERY_WRITES):
            await cluster.nodes["n1"].propose(0)

    def space(inbox, real=FileInbox.space):
        size = real(inbox).size_bytes
        return StateSpace(size, (512 << 20) + copies * SIZE, (copies - 1) * size)

    monkeypatch.setattr(FileInbox, "space", space)
    async with stores() as cluster:
        await write_a_little()
        assert not findings()
        await cluster.nodes["n1"].propose(SIZE)
        await cluster.restart()  # This empties the WAL.
        await write_a_little()
        assert findings() == [f"n1 has {512 + 2 * copies} MiB left beside its state of 2 MiB{why}"]
