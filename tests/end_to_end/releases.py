"""The previous release, installed from git, and the steps that the tests of upgrades share."""

import asyncio
import shutil
import sys

import pytest

from ..processes import run_process
from ..project.tree import ROOT
from ..waiting import eventually_async

PREVIOUS_VERSION, PREVIOUS_COMMIT = "0.9.0", "d6c94b2c"
SNAPSHOTS = "[snapshots]\nentries = 200\nretained = 20\n"
ALARM = "needs_attention|histories_disagree|command_in_doubt"


def install(tmp_path):
    """Install the previous release and return its directory. It uses this environment's dependencies."""
    archive = shutil.which("git") and run_process(["git", "archive", PREVIOUS_COMMIT], cwd=ROOT, text=False, exits=None)
    if not archive or archive.returncode:
        pytest.skip(f"needs a git checkout with commit {PREVIOUS_COMMIT}")
    source, target = tmp_path / "source", tmp_path / "release"
    source.mkdir()
    run_process(["tar", "x"], input=archive.stdout, cwd=source, text=False)
    offline = ("--no-deps", "--no-index", "--no-build-isolation")
    run_process([sys.executable, "-m", "pip", "install", "-q", *offline, "--target", target, source])
    return target


def as_previous(installed, program):
    """The command line ``program``, run with the previous release."""
    return ("env", f"PYTHONPATH={installed}", *program)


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
