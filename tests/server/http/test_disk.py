"""What a node does about a slow or vanished disk."""

import shutil

import pytest

from fencepost import OutcomeUnknown, Wait
from fencepost.cli.commands.health.cluster_view import ClusterView
from fencepost.cli.commands.health.status_notes import warnings
from fencepost.storage import disk
from fencepost.storage.log import sync_times
from fencepost.storage.log.sync_times import SyncTimes

from ...transport.world import command
from ...waiting import eventually_async
from .world import single_node, submit


def test_a_disk_is_slow_while_its_typical_sync_is():
    moments = []
    times, seen = SyncTimes(lambda: moments.pop(0)), []
    for ms in (1000, 1, 1, 1, 500, 500, 500, 70, 70, 70, 1, 1, 1):
        moments += [0, ms * 1_000_000]
        times.begin()
        times.end()
        seen.append(times.slow)
    assert seen == [False] * 6 + [True] * 6 + [False]
    assert (times.typical_s, sum(times.histogram.counts)) == (0.001, 13)


async def test_slow_syncs_show_in_status_and_metrics(tmp_path, monkeypatch):
    monkeypatch.setattr(sync_times, "SLOW_SYNC_S", 1e-9)
    async with single_node(tmp_path) as http, http.cluster.client() as client:
        await submit(http, "a", wait="done")
        status, metrics = await client.status(), (await http.get("metrics")).text
    assert status.disk.sync_ms > 0
    said = warnings(ClusterView({"n1:1": status}))
    assert any(each.startswith("n1 has a slow disk: a sync of its log takes") for each in said)
    assert "fencepost_disk_slow 1.0" in metrics
    assert "fencepost_log_sync_seconds_count 0" not in metrics
    assert "fencepost_log_sync_seconds_count" in metrics


async def test_a_node_whose_directory_was_deleted_acknowledges_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(disk, "DELETION_CHECK_S", 0)
    async with single_node(tmp_path) as http, http.cluster.client() as client:
        await submit(http, "a", wait="done")
        shutil.rmtree(http.node.configuration.node.data_dir)
        with pytest.raises(OutcomeUnknown):
            await client.submit(command("b"), wait=Wait.COMMITTED, timeout_s=0.3)
        failure = await eventually_async(lambda: http.node.log_store.status().failure, what="the failure of the log")
        assert "the file has been deleted" in failure.message
