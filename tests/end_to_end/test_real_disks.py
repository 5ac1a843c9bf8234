"""Real disk faults under real nodes: full file systems, failed syncs, and processes killed during a write.

These tests need root to mount file systems and strace to inject faults. Each is skipped if that is missing.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from fencepost.base.errors import FencepostError, Outcome, StorageError
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.state.codec import Command
from fencepost.raft.core.entry import Entry
from fencepost.raft.core.events import Persist
from fencepost.storage.directory.identity import DataDirectory
from fencepost.storage.disk import RealDisk
from fencepost.storage.log.store import FileLogStore
from fencepost.storage.reader import read_log

from ..cli.running import PROGRAM, environment
from ..processes import run_process, start_process_async
from ..storage.world import entries
from .support import Load, audit, credit, endless, unfinished

pytestmark = [pytest.mark.servers, pytest.mark.endure]

WRITES = "pwritev,pwritev2"
"""The system calls that write to the log. The C library may use either one."""

BYTES = 60_000
"""A payload size that quickly fills a small disk."""


# -- mounts and strace -----------------------------------------------------------------------------


class Mounts:
    """File systems mounted for one test."""

    def __init__(self) -> None:
        self._made: list[Path] = []

    def mount(self, place: Path, *arguments: str) -> None:
        """Skips the test if mounting is not permitted."""
        place.mkdir(parents=True, exist_ok=True)
        made = run_process(["mount", *arguments, os.fspath(place)], exits=None)
        if made.returncode:
            pytest.skip(f"no file system can be mounted here (it takes root): {made.stderr.strip()}")
        self._made.append(place)

    def unmount(self, place: Path) -> None:
        self._made.remove(place)
        run_process(["umount", os.fspath(place)])

    def unmount_all(self) -> None:
        for place in reversed(list(self._made)):
            self.unmount(place)


@pytest.fixture
def mounts() -> Iterator[Mounts]:
    if sys.platform != "linux":
        pytest.skip("file systems of their own are made with Linux's mount")
    made = Mounts()
    yield made
    made.unmount_all()


def strace() -> str:
    """Return the path of strace, or skip the test if it is not installed."""
    found = shutil.which("strace")
    if found is None:
        pytest.skip("there is no strace here: apt-get install strace")
    return found


@asynccontextmanager
async def injected(process: int, *faults: str) -> AsyncIterator[None]:
    """Inject faults into a process's system calls. Each fault uses the syntax of strace's `inject=`."""
    chosen = [part for fault in faults for part in ("-e", f"inject={fault}")]
    calls = ",".join(fault.partition(":")[0] for fault in faults)
    command = [strace(), "-f", "-p", str(process), "-e", f"trace={calls}", *chosen]
    tracer = await start_process_async(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    assert tracer.stderr is not None
    drained = None
    try:
        line = await tracer.stderr.readline()
        if b"attached" not in line:
            pytest.skip(f"strace may not attach to a process here (it takes root): {line.decode().strip()}")
        drained = asyncio.create_task(tracer.stderr.read())
        yield
    finally:
        with suppress(ProcessLookupError):
            tracer.send_signal(signal.SIGTERM)
        await tracer.wait()
        if drained is not None:
            await drained


# -- failing syncs ------------------------------------------------------------------------------------


@pytest.mark.scenario("S12")
async def test_leader_whose_sync_fails_exits_and_is_replaced(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster()
    cluster.start()
    leader = (await cluster.ready())["node_id"]
    async with cluster.client(timeout_s=60) as client:
        async with Load(client, [credit(f"op-{n}", "paced") for n in range(300)]) as load:
            await load.answered(30)
            async with injected(cluster.processes[leader].pid, "fdatasync:error=EIO:when=3"):
                # Only the third fdatasync fails. A retry would succeed, but the node must exit instead of retrying.
                assert await cluster.exit_code(leader, within_s=20) == 1
            successor = await cluster.ready(besides=[leader], within_s=20)
            assert successor["node_id"] != leader
            await load.finished()
        assert load.errors == {}
        failed = [line for line in cluster.log_lines(leader) if line["event"] == "log_failed"]
        assert [line["code"] for line in failed] == ["STORAGE_FAILED"]
        # After a restart, the node recovers from what is on disk.
        cluster.start(leader)
        await cluster.caught_up((await cluster.ready())["commit_index"], leader)
    await cluster.stop()
    found = audit(cluster, load.answers)
    assert found.problems == []
    assert unfinished(found.machine) == []


@pytest.mark.scenario("S12")
async def test_client_of_a_failed_sync_gets_an_unknown_outcome(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster(nodes=["n1"])
    cluster.start()
    await cluster.ready()
    async with cluster.client(timeout_s=3) as client:
        assert (await client.submit(credit("before"))).state == "succeeded"
        async with injected(cluster.processes["n1"].pid, "fdatasync:error=EIO:when=1"):
            with pytest.raises(FencepostError) as answer:
                await client.submit(credit("during"))
            assert answer.value.outcome is Outcome.UNKNOWN
            assert await cluster.exit_code("n1", within_s=20) == 1
        cluster.start()
        await cluster.ready()
        assert (await client.submit(credit("during"), timeout_s=30)).state == "succeeded"
    await cluster.stop()
    assert audit(cluster, ["before", "during"]).problems == []


# -- kills during a system call --------------------------------------------------------------------


@pytest.mark.scenario("S13")
@pytest.mark.parametrize("call", ["fdatasync", WRITES])
async def test_leader_killed_during_a_write_or_sync_loses_nothing(
    call: str, make_cluster: Callable[..., LocalCluster]
) -> None:
    cluster = make_cluster()
    cluster.start()
    async with (
        cluster.client(timeout_s=120) as client,
        Load(client, endless()) as load,
    ):
        for nth in (1, 2, 3, 7, 20):
            leader = (await cluster.ready())["node_id"]
            async with injected(cluster.processes[leader].pid, f"{call}:signal=KILL:when={nth}"):
                assert await cluster.exit_code(leader, within_s=30) == -signal.SIGKILL
            cluster.start(leader)
        await cluster.ready()
        await load.answered(len(load.answers) + 50)
        assert load.errors == {}
        await cluster.caught_up((await cluster.ready())["commit_index"])
    await cluster.stop()
    assert audit(cluster, load.answers).problems == []


@pytest.mark.scenario("S14")
@pytest.mark.parametrize("call", [WRITES, "fdatasync", "fsync", "rename"])
def test_log_recovers_after_a_kill_during_a_system_call(call: str, tmp_path: Path) -> None:
    """Runs the storage workload on a real disk, in a new process for each kill point."""
    tracer, killed = strace(), 0
    for nth in (1, 2, 3, 5, 8, 13, 21, 34):
        folder, acks = tmp_path / f"{nth}", tmp_path / f"{nth}.acks"
        fault = f"inject={call}:signal=KILL:when={nth}"
        command = [
            *(tracer, "-f", "-qq", "-o", os.devnull, "-e", f"trace={call}", "-e", fault),
            *(*PROGRAM, "debug", "storage-workload", os.fspath(folder), "--seed", "3", "--thread"),
        ]
        with acks.open("wb") as lines:
            code = run_process(command, stdout=lines, env=environment(), exits=None).returncode
        # strace exits with the status of the traced process.
        assert code in (0, -signal.SIGKILL, 128 + signal.SIGKILL), code
        killed += code != 0
        run_process(
            [*PROGRAM, "debug", "storage-recover", os.fspath(folder), "--acks", os.fspath(acks)], env=environment()
        )
        if code == 0:
            break
    # strace counts system calls per thread, so a run that is to be killed at a late call may finish unharmed.
    assert killed >= 3


# -- full disks ------------------------------------------------------------------------------------


def large(name: str) -> Command:
    return Command(name, "ledger", "paced", "", b'{"cents": 1, "note": "%s"}' % (b"x" * BYTES))


@pytest.mark.scenario("S11")
async def test_node_on_a_full_disk_exits_and_recovers_once_space_is_freed(
    mounts: Mounts, make_cluster: Callable[..., LocalCluster]
) -> None:
    cluster = make_cluster()
    place = cluster.data_path("n3")
    # The file that fills the disk is named lost+found, because a node ignores that name in its data directory.
    ballast = place / "lost+found"
    mounts.mount(place, "-t", "tmpfs", "-o", "size=40m", "tmpfs")
    cluster.start()
    await cluster.all_ready()
    async with cluster.client(timeout_s=120) as client:
        async with Load(client, (large(f"op-{n}") for n in range(150))) as load:
            await load.answered(5)
            fill_up(ballast)
            assert await cluster.exit_code("n3", within_s=60) == 1
            failed = [line for line in cluster.log_lines("n3") if line["event"] == "log_failed"]
            assert [line["code"] for line in failed] == ["STORAGE_FULL"]
            # The other nodes keep serving. Restarting the failed node on the full disk gives a clear error.
            await load.answered(len(load.answers) + 10)
            said = len(cluster.log_path("n3").read_text())
            cluster.start("n3")
            assert await cluster.exit_code("n3", within_s=30) == 1
            assert "STORAGE_FULL" in cluster.log_path("n3").read_text()[said:]
            await load.finished()
        assert load.errors == {}
        ballast.unlink()
        cluster.start("n3")
        await cluster.caught_up((await cluster.ready())["commit_index"], "n3")
    await cluster.stop()
    found = audit(cluster, load.answers)
    assert found.problems == []
    assert unfinished(found.machine) == []


def fill_up(ballast: Path) -> None:
    with suppress(OSError), ballast.open("wb", buffering=0) as file:
        while file.write(bytes(4096)) == 4096:
            pass


# -- a disk that fails once -------------------------------------------------------------------------------


@pytest.mark.scenario("S12")
def test_a_failed_sync_fails_the_store_although_a_second_sync_would_succeed(mounts: Mounts, tmp_path: Path) -> None:
    """Uses an ext4 image stored on a tmpfs. While the tmpfs is full, writeback to the image fails and loses data."""
    if shutil.which("mkfs.ext4") is None:
        pytest.skip("there is no mkfs.ext4 here: apt-get install e2fsprogs")
    below, place = tmp_path / "below", tmp_path / "place"
    mounts.mount(below, "-t", "tmpfs", "-o", "size=24m", "tmpfs")
    image = below / "image"
    with image.open("wb") as file:
        file.truncate(64 << 20)
    # No journal, because a journal failure would stop the file system before the data failure is seen.
    command = ["mkfs.ext4", "-q", "-O", "^has_journal", "-E", "lazy_itable_init=0", os.fspath(image)]
    run_process(command)
    # With dioread_nolock, recent kernels answer reads of the lost pages with EIO until the next mount.
    mounts.mount(place, "-o", "loop,errors=continue,nodioread_nolock", os.fspath(image))
    directory, store, failures = open_store(place)
    acknowledged = 0
    ballast = below / "ballast"
    while not failures and acknowledged < 400:
        if acknowledged == 5:
            fill_up(ballast)
        acknowledged = write_one(store, acknowledged, failures)
    # The kernel reports EIO or ENOSPC. Either must fail the store.
    assert len(failures) == 1
    assert "syncing" in failures[0].message
    assert 5 <= acknowledged < 400
    # A second sync of the same file now succeeds, although the data was lost.
    segment = max((place / "n1" / "log").glob("*.log"))
    with segment.open("r+b", buffering=0) as file:
        os.fdatasync(file.fileno())
    assert not store.step(), "a failed store does nothing more"
    store.close()
    directory.close()
    ballast.unlink()
    held = read_again(place, acknowledged)
    mounts.unmount(place)
    mounts.mount(place, "-o", "loop", os.fspath(image))
    # After a remount has emptied the page cache, the log still holds what the first restart found.
    assert read_log(place / "n1").entries == held


def open_there(place: Path) -> DataDirectory:
    return DataDirectory.open(
        place / "n1", cluster_id="c1", node_id="n1", voters=("n1",), disk=RealDisk(), reserve_bytes=0
    )


def open_store(place: Path) -> tuple[DataDirectory, FileLogStore, list[StorageError]]:
    directory = open_there(place)
    store, _ = FileLogStore.open(directory, segment_bytes=64 << 20)
    failures: list[StorageError] = []
    store.start_stepped(lambda sequence: None, failures.append)
    return directory, store, failures


def write_one(store: FileLogStore, acknowledged: int, failures: list[StorageError]) -> int:
    index = acknowledged + 1
    store.append(Persist(index, None, 0, entries(index, index, size=BYTES), 0))
    store.step()
    return acknowledged if failures else index


def read_again(place: Path, acknowledged: int) -> list[Entry]:
    """Reopen the log and check that it has every acknowledged entry. The last write must be complete or absent."""
    directory = open_there(place)
    store, recovered = FileLogStore.open(directory, segment_bytes=64 << 20)
    store.close()
    directory.close()
    assert len(recovered.entries) in (acknowledged, acknowledged + 1)
    assert recovered.entries == entries(1, len(recovered.entries), size=BYTES)
    return list(recovered.entries)
