"""Archived commands on a real node: restart, listing, backups, restore and damage."""

import asyncio

import pytest

from ..waiting import eventually_async
from .support import LEDGER, credit, endpoints, fencepost

pytestmark = [pytest.mark.servers, pytest.mark.endure]

DEFINITIONS = "[snapshots]\nentries = 50\nretained = 5\n" + LEDGER
IDS = [f"op-{number}" for number in range(300)]


async def submit_all(cluster, *, is_held=False):
    """Start the cluster, submit all commands, and return the set of their ``replayed`` flags."""
    cluster.start()
    await (cluster.release if is_held else cluster.ready)(within_s=120)
    async with cluster.client() as client:
        answers = []
        for start in range(0, len(IDS), 30):
            answers += await asyncio.gather(*[client.submit(credit(each)) for each in IDS[start : start + 30]])
        listed = await client.call("command.list", {"limit": 1000, "state": "succeeded"})
    assert sorted(each["id"] for each in listed["commands"]) == sorted(IDS)
    return {answer.replayed for answer in answers}


async def test_archived_commands_survive_a_kill_and_a_restore_and_damage_is_reported(make_cluster):
    old = make_cluster(nodes=["n1"], definitions=DEFINITIONS)
    new = make_cluster(nodes=["n1"], definitions=DEFINITIONS, cluster_id=old.cluster_id)
    data = old.data_path("n1")

    async def run(*words, code=0):
        ran = await fencepost(*map(str, words), "-o", "json", cwd=old.folder)
        assert ran.code == code, ran.stderr
        return ran

    async def snapshot_taken():
        return (await old.leader())["snapshot_index"] > 60

    assert await submit_all(old) == {False}
    await eventually_async(snapshot_taken, within_s=60, what="a snapshot")
    old.kill("n1")
    assert await submit_all(old) == {True}
    await run("snapshot", "save", "online", "--endpoints", endpoints(old))
    await old.stop(within_s=60)
    await run("snapshot", "save", "offline", "--data-dir", data)
    assert (await run("snapshot", "inspect", "offline")).document()["commands"] == {"ledger": {"succeeded": 300}}

    volume = min(data.glob("snapshots/*.volume"))
    volume.unlink()
    verified = await run("log", "verify", data, code=8)
    assert volume.name in verified.stdout + verified.stderr
    old.start()
    assert await old.exit_code("n1", within_s=120) != 0
    assert volume.name in old.log_path("n1").read_text()

    await run("snapshot", "restore", "online", new.data_path("n1"), "--node", "n1", "--nodes", f"n1={new.peers['n1']}")
    for file in old.folder.glob("ledger.db*"):
        file.move_into(new.folder)
    assert await submit_all(new, is_held=True) == {True}
