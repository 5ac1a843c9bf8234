"""Client, SyncClient and Node as holders, on real sockets and disks."""

import asyncio
import contextlib
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from fencepost import (
    Client,
    CommandInvalid,
    Leader,
    LeaseLost,
    NoEndpoint,
    PermissionDenied,
    ScopeHeld,
    SyncClient,
    TransportError,
)
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.server.http.metrics import scrape
from fencepost.testing.cluster.local import free_peer_addresses
from tests.embedded.support import counting
from tests.project.run_benchmark import run
from tests.server.elections import patient_leaders
from tests.waiting import eventually_async

__all__ = ["patient_leaders"]


async def take(client, scope="jobs", **options):
    async with client.lead(scope, **options) as leader:
        return leader


async def queued(client, count=1):
    async def look():
        return (await client.call("scope.get", {"scope": "jobs"}, leader=True))["waiters"] == count

    await eventually_async(look, within_s=30, what=f"{count} waiters")


@pytest.mark.slow
@pytest.mark.requirement(104)
async def test_scope_and_checkpoint_pass_between_node_client_and_sync_client(tmp_path):
    def blocking(endpoints):
        with (  # noqa: PT012 - leaving the lead() block raises
            SyncClient(endpoints) as client,
            pytest.raises(LeaseLost, match="resigned"),
            client.lead("jobs", ttl_s=3600) as leader,
        ):
            leader.ready()
            leader.save(leader.checkpoint + b"!")
            assert not leader.wait_lost(0)
            client.call("scope.resign", {"scope": "jobs"}, leader=True)
            assert leader.wait_lost(30)
        return leader

    async with counting(tmp_path) as cluster, Client([cluster.settings_of("n1").client]) as client:
        node = cluster.nodes["n1"]
        async with node.lead("jobs", ttl_s=3600) as first:
            with pytest.raises(ScopeHeld):
                await take(client, timeout_s=0)
            waiter = asyncio.create_task(take(client, ttl_s=3600))
            await queued(client)
            await first.save(b"row 7")
            assert b"fencepost_scope_waiters 1.0" in scrape(node._started.server)[0]
        second = await asyncio.wait_for(waiter, 30)
        third = await asyncio.to_thread(blocking, client.endpoints)
        assert first.token < second.token < third.token
        assert (second.cluster_id, second.checkpoint, second.state) == ("embedded", b"row 7", "lost")
        assert (await take(client, timeout_s=0)).checkpoint == b"row 7!"

        with pytest.raises(LeaseLost, match="closed"):  # noqa: PT012 - leaving the lead() block raises
            async with client.lead("jobs"):
                waiter = asyncio.create_task(take(client))
                await queued(client)
                closing = asyncio.create_task(client.close())
                await asyncio.Event().wait()
        await closing
        with pytest.raises(TransportError, match="closed"):
            await waiter


@pytest.mark.parametrize(
    "options",
    [
        *({"scope": scope} for scope in ("", "a\n", "é" * 101, "\ud800", "\x9b", "\u202e", 7, [])),
        *({"ttl_s": ttl_s} for ttl_s in (0.99, 3601, float("nan"), "10s")),
        *({"margin_s": 0}, {"margin_s": 5.1}, {"timeout_s": -1}, {"holder": "\x1b[2J"}),
    ],
    ids=ascii,
)
def test_invalid_arguments_are_refused_before_anything_is_sent(options):
    with pytest.raises(CommandInvalid, match=next(iter(options))):
        Client(["127.0.0.1:1"]).lead(**{"scope": "jobs", **options})


@pytest.mark.endure
async def test_an_unreachable_cluster_is_not_reported_as_a_held_scope():
    with contextlib.ExitStack() as reserved:
        async with Client(list(free_peer_addresses(["n1"], reserved=reserved).values())) as client:
            with pytest.raises(NoEndpoint):
                await take(client, timeout_s=2)


@pytest.mark.requirement(132)
@pytest.mark.endure
async def test_holder_and_waiter_outlive_a_killed_and_a_frozen_leader(tmp_path):
    async with LocalCluster(tmp_path / "cluster") as cluster, cluster.client() as one, cluster.client() as two:
        cluster.start()
        async with one.lead("jobs", ttl_s=600) as first:
            waiter = asyncio.create_task(take(two, ttl_s=600))
            await queued(one)
            killed = (await cluster.leader())["node_id"]
            cluster.kill(killed)
            await first.save(b"1")
            cluster.start(killed)
            await cluster.caught_up(first.token.index)
            cluster.freeze((await cluster.leader())["node_id"])
            await first.save(b"2")
        second = await asyncio.wait_for(waiter, 60)
        assert (second.token > first.token, second.checkpoint) == (True, b"2")


@pytest.mark.endure
async def test_using_a_scope_requires_an_access_role_for_that_scope(tmp_path):
    async with LocalCluster(tmp_path / "c", nodes=["n1"], tls=True) as cluster:
        cluster.start()
        async with cluster.client(credentials=cluster.issue("w", "scope:t/*")) as client:
            results = await asyncio.gather(*(take(client, s) for s in ("t/1", "u/1", "t/2")), return_exceptions=True)
            assert list(map(type, results)) == [Leader, PermissionDenied, Leader]


@pytest.mark.endure
def test_lease_benchmark_runs_and_reports_all_its_measurements(tmp_path):
    def part(name):
        sizes = "--leases 1100 --ttl 10 --contenders 100 --seconds 0.2 --rounds 1"
        run("benchmarks.leases", *sizes.split(), "--only", name, "--json", str(tmp_path / name))
        return json.loads((tmp_path / name).read_text())

    with ThreadPoolExecutor() as threads:  # The "survival" part mostly waits, so run the others meanwhile.
        survival, others = threads.map(part, ("survival", "herd,rate"))
    report = survival | others
    assert (report["survival"]["lost"], report["herd"]["woken"]) == (0, 1)
    assert min(report["rate"].values()) > 0
