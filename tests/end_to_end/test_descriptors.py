"""A server process that can open no files for a while."""

import resource
from contextlib import suppress

import pytest

from fencepost import OutcomeUnknown

from ..waiting import eventually_async
from .support import FAST, LEDGER, credit, on_every_node, status_of

pytestmark = [pytest.mark.slow, pytest.mark.servers]


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="it changes the limit of another process")
async def test_cluster_goes_on_without_its_leader_which_then_catches_up(make_cluster):
    cluster = make_cluster(definitions=FAST + LEDGER + '[storage]\nsegment = "64KiB"\n')
    cluster.start()
    await cluster.ready()
    async with cluster.client() as client:
        await client.submit(credit("before"))
        first = await client.status()
        pid = (await status_of(cluster, first.leader))["pid"]
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (0, limits[1]))
        for _ in range(4):
            with suppress(OutcomeUnknown):  # The leader steps down once its log waits for a new segment.
                await client.propose(bytes(70_000), timeout_s=60)
        assert (await client.submit(credit("meanwhile"), timeout_s=60)).state == "succeeded"

        async def findings():
            return [each.name for each in (await client.status()).findings if each.cause == "descriptors"]

        assert await eventually_async(findings) == [first.leader]
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        index = (await client.status()).commit_index
        await on_every_node(cluster, lambda status: status["applied_index"] >= index)
        await on_every_node(cluster, lambda status: all(check["ok"] for check in status["readiness"].values()))
        assert (await status_of(cluster, first.leader))["pid"] == pid
