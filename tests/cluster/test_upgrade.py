"""A rolling upgrade from the first release, installed from git, under the load of one of its clients."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
import sys

import pytest

from fencepost.jepsen.cluster.local import node_command, until
from fencepost.transport.tls.credentials import NodeCredentials

from ..house.tree import ROOT
from ..transport.certificates import Pki
from ..transport.test_tls import greet
from .support import FAST, LEDGER, audit, command, unfinished

pytestmark = pytest.mark.endure

RELEASE = "b2a21c8"
SNAPSHOTS = "[snapshots]\nentries = 200\nretained = 20\n"
CLIENT = """
import asyncio, itertools, select, sys
from fencepost import Client, Command

async def main():
    async with Client(sys.argv[1:], timeout_s=120) as client:
        for batch in itertools.count():
            if select.select([sys.stdin], [], [], 0.02)[0]:
                return
            ids = [f"op-{batch}-{n}" for n in range(8)]
            commands = [Command(each, "ledger", "credit", each[-1], b'{"cents":1}') for each in ids]
            answers = await asyncio.gather(*map(client.submit, commands))
            assert {answer.state for answer in answers} == {"succeeded"}, answers
            print(*ids, flush=True)

asyncio.run(main())
"""


@pytest.fixture
def release(tmp_path):
    """The directory that the release is installed in. It uses this environment's dependencies."""
    archive = shutil.which("git") and subprocess.run(
        ["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=False
    )
    if not archive or archive.returncode:
        pytest.skip(f"needs a git checkout with commit {RELEASE}")
    source, target = tmp_path / "source", tmp_path / "release"
    source.mkdir()
    subprocess.run(["tar", "x"], input=archive.stdout, cwd=source, check=True)
    offline = ("--no-deps", "--no-index", "--no-build-isolation")
    subprocess.run([sys.executable, "-m", "pip", "install", "-q", *offline, "--target", target, source], check=True)
    return target


async def replace(cluster, node, program, *, snapshot_from):
    """Restart ``node`` with another version, so late that it needs a snapshot from that leader."""
    assert await cluster.stop(node) == {node: 0}
    stopped_at = (await cluster.leader())["last_index"]
    await lead(cluster, snapshot_from)

    async def compacted():
        status = await cluster.leader()
        return status["first_index"] > stopped_at + 1 and status["commit_index"]

    index = await until(compacted, within_s=60, what="compaction")
    known = len(cluster.log_lines(node))
    cluster.commands[node] = program
    cluster.start(node)
    await cluster.caught_up(index, node, within_s=60)
    await logged(cluster, node, "state restored", after=known)


async def lead(cluster, node):
    async def leads():
        if (await cluster.leader())["node_id"] == node:
            return True
        async with cluster.client() as client:
            transfer = client.call("cluster.transfer_leader", {"target": node}, leader=True)
            await asyncio.gather(transfer, return_exceptions=True)
        return False

    await until(leads, within_s=60, what=f"{node} as the leader")


async def logged(cluster, node, text, after=0):
    async def look():
        return text in str(cluster.log_lines(node)[after:])

    await until(look, within_s=60, what=f"{text!r} in the log of {node}")


async def digests_agree(cluster):
    since = (await cluster.leader())["commit_index"]

    async def look():
        digests = [status["state_digest"] for status in (await cluster.statuses()).values()]
        assert not any(digest["differences"] for digest in digests)
        return sum(digest["agreed_index"] > since for digest in digests) == 3

    await until(look, within_s=120, what="a comparison of state digests")


async def upgrade(cluster, old, new):
    async def refused(reason):
        assert re.search(reason, await command(cluster, "cluster upgrade", 6))

    assert "feature_level" not in await cluster.all_ready(within_s=60)
    pki = Pki(cluster.folder / "tls")
    assert "too old for TLS" in await command(cluster, f"status --ca {pki.ca} --timeout 30s", 3)
    (await greet(cluster.endpoints["n2"], NodeCredentials(pki.node(allow_plain=True)))).abort("it fell back to plain")
    await replace(cluster, "n1", new, snapshot_from="n2")
    await refused("supports only level 1")
    await replace(cluster, "n2", new, snapshot_from="n1")
    await refused("n3,? supports only level 1")
    await replace(cluster, "n3", new, snapshot_from="n1")
    assert "feature level 1 of 2" in await command(cluster, "status")

    await replace(cluster, "n1", old, snapshot_from="n2")
    await digests_agree(cluster)
    await replace(cluster, "n1", new, snapshot_from="n2")

    assert "raised the feature level from 1 to 2" in await command(cluster, "cluster upgrade")
    await digests_agree(cluster)
    assert {status["feature_level"] for status in (await cluster.statuses()).values()} == {2}


async def test_a_cluster_is_upgraded_under_load_and_can_go_back_until_the_level_is_raised(make_cluster, release):
    new = node_command()
    old = ("env", f"PYTHONPATH={release}", *(part.replace("jepsen.cluster.local", "cli.local_cluster") for part in new))
    cluster = make_cluster(command=old, initial_level=1, definitions=FAST + SNAPSHOTS + LEDGER)
    cluster.start()
    client = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-c", CLIENT, *cluster.endpoints.values()),
        env={**os.environ, "PYTHONPATH": str(release)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    output = asyncio.create_task(client.stdout.read())
    try:
        await upgrade(cluster, old, new)
    except BaseException:
        if client.returncode is None:
            client.kill()
        raise
    finally:
        client.stdin.close()
        acknowledged = (await output).decode().split()
        await client.wait()
    assert client.returncode == 0
    await cluster.caught_up((await cluster.leader())["commit_index"])

    await cluster.stop("n3")
    cluster.prepare("n4")
    cluster.commands |= {"n3": old, "n4": old}
    cluster.start("n3", "n4")
    assert await cluster.exit_code("n3", within_s=60) == 2
    await logged(cluster, "n3", "STORAGE_FORMAT_UNKNOWN")
    await logged(cluster, "n4", "needs fencepost 0.3.0")

    await cluster.stop()
    found = audit(cluster, acknowledged, voters=("n1", "n2", "n3"))
    assert (found.problems, unfinished(found.machine)) == ([], [])
    assert sorted(row[0] for row in found.entries) == sorted(acknowledged)
