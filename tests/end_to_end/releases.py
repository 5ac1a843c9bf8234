"""The earlier releases, installed from git, and the steps that the tests of upgrades share."""

import asyncio
import shutil
import subprocess
import sys
from typing import NamedTuple

import pytest

from ..project.tree import ROOT
from ..waiting import eventually_async


class Release(NamedTuple):
    commit: str
    level: int
    cluster_module: str
    """The module of this release from which ``node_command`` imports its helpers."""
    refusal: str
    """The error code with which this release refuses a data directory of a higher feature level."""


RELEASES = {
    "0.1.0": Release("b2a21c8", 1, "cli.local_cluster", "STORAGE_FORMAT_UNKNOWN"),
    "0.2.0": Release("47e5f8b", 2, "jepsen.cluster.local", "LEVEL_UNSUPPORTED"),
    "0.3.0": Release("cb89fef9", 3, "jepsen.cluster.local", "LEVEL_UNSUPPORTED"),
    "0.4.0": Release("b3c0a29b", 4, "jepsen.cluster.local", "LEVEL_UNSUPPORTED"),
    "0.5.0": Release("3e99a204", 5, "jepsen.cluster.local", "LEVEL_UNSUPPORTED"),
    "0.6.0": Release("db150570", 6, "jepsen.cluster.local", "LEVEL_UNSUPPORTED"),
    "0.7.0": Release("fa13dead", 7, "jepsen.cluster.local", "LEVEL_UNSUPPORTED"),
    "0.8.0": Release("5096a2d2", 8, "jepsen.cluster.local", "LEVEL_UNSUPPORTED"),
}
SNAPSHOTS = "[snapshots]\nentries = 200\nretained = 20\n"
ALARM = "needs_attention|histories_disagree|command_in_doubt"


def install(commit, tmp_path):
    """Install the release at ``commit`` and return its directory. It uses this environment's dependencies."""
    archive = shutil.which("git") and subprocess.run(
        ["git", "archive", commit], cwd=ROOT, capture_output=True, check=False
    )
    if not archive or archive.returncode:
        pytest.skip(f"needs a git checkout with commit {commit}")
    source, target = tmp_path / "source", tmp_path / "release"
    source.mkdir()
    subprocess.run(["tar", "x"], input=archive.stdout, cwd=source, check=True)
    offline = ("--no-deps", "--no-index", "--no-build-isolation")
    subprocess.run([sys.executable, "-m", "pip", "install", "-q", *offline, "--target", target, source], check=True)
    return target


async def lead(cluster, node):
    async def leads():
        if (await cluster.leader())["node_id"] == node:
            return True
        async with cluster.client() as client:
            transfer = client.call("cluster.transfer_leader", {"target": node}, leader=True)
            await asyncio.gather(transfer, return_exceptions=True)
        return False

    await eventually_async(leads, within_s=60, what=f"{node} as the leader")


async def digests_agree(cluster):
    since = (await cluster.leader())["commit_index"]

    async def look():
        digests = [status["state_digest"] for status in (await cluster.statuses()).values()]
        assert not any(digest["differences"] for digest in digests)
        return sum(digest["agreed_index"] > since for digest in digests) == 3

    await eventually_async(look, within_s=120, what="a comparison of state digests")
