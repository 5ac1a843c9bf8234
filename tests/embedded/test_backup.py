"""Backups from code: of a node in this process, and through the clients."""

import asyncio
import io
import time
from pathlib import Path

import pytest

from fencepost import Client, StorageError, SyncClient
from fencepost.storage.backup.files import backup_contents
from fencepost.storage.backup.paths import open_backup

from .support import Add, calm, counting

pytestmark = pytest.mark.slow


def state_in(source) -> bytes:
    with open_backup(source) as (disk, file):
        return b"".join(backup_contents(disk, file))


async def test_a_follower_and_both_clients_save_the_acknowledged_state(tmp_path: Path) -> None:
    async with calm(tmp_path, 3) as cluster:
        follower = await cluster.follower()
        applied = await cluster.nodes[await cluster.leader()].propose(Add("a", 7))
        saved = await cluster.nodes[follower].backup(tmp_path / "node")
        assert (saved.path, saved.cluster_id) == (tmp_path / "node", cluster.settings_of(follower).cluster_id)
        assert saved.index >= applied.index
        with pytest.raises(StorageError, match="exists"):
            await cluster.nodes[follower].backup(saved.path)
        endpoints, stream = [cluster.settings_of(follower).client], io.BytesIO()
        async with Client(endpoints) as client:
            await client.backup(stream)
        with SyncClient(endpoints) as blocking:
            await asyncio.to_thread(blocking.backup, str(tmp_path / "sync"))
    for source in (saved.path, io.BytesIO(stream.getvalue()), tmp_path / "sync"):
        assert b'{"a": 7}' in state_in(source)


async def test_a_failed_backup_leaves_no_file(tmp_path: Path) -> None:
    (folder := tmp_path / "backups").mkdir()
    async with counting(tmp_path) as cluster:
        cluster.machines["n1"].snapshot = lambda: map(bytes.fromhex, ["not hexadecimal"])
        with pytest.raises(Exception, match="hexadecimal"):
            await cluster.nodes["n1"].backup(folder / "file")
    assert list(folder.iterdir()) == []


async def test_client_waits_for_a_node_that_is_busy_encoding_a_backup(tmp_path: Path) -> None:
    """The node is silent for twenty of the client's liveness checks. Four would close an ordinary connection."""
    async with counting(tmp_path) as cluster:
        await cluster.leader()
        client = Client([cluster.settings_of("n1").client], sweep_s=0.01)
        captures = []

        def snapshot() -> list[bytes]:
            captures.append(1)
            time.sleep(0.2)
            return [b"the state"]

        async def save() -> None:
            async with client:
                await client.backup(tmp_path / "file", endpoint=client.endpoints[0])

        cluster.machines["n1"].snapshot = snapshot
        await asyncio.to_thread(asyncio.run, save())
    assert (b"the state" in state_in(tmp_path / "file"), captures) == (True, [1])
