"""Settings that are accepted must work, and code and files accept the same ones."""

import dataclasses
import json
import math
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from fencepost import Command, ConfigurationError, Node, NodeSettings, ProposalRetention, Retryable, Wait
from fencepost.base.errors import DirectoryEmpty
from fencepost.base.settings import settings_of
from fencepost.embedded.settings import _FILE_KEYS, configuration_of
from fencepost.resources.registry import find_kind
from fencepost.server.config.settings import SECTIONS, SnapshotsConfiguration
from fencepost.testing import Cluster
from fencepost.testing.cluster.local import free_port
from tests.waiting import eventually_async

from ..machines.disk.support import pass_time, simulated
from .support import Add, Counters, counting

SETTINGS = NodeSettings(cluster_id="c", node_id="n1", data_dir="d", peer="127.0.0.1:1", client="127.0.0.1:2")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"client": SETTINGS.peer}, "client: the same address as node.peer"),
        ({"http": SETTINGS.client}, "http: the same address as node.client"),
        ({"peers": {"n1": "127.0.0.1:3"}}, "peers.n1: this is the node itself"),
        ({"node_id": "a b"}, "node_id: .* is not a name"),
        ({"cluster_id": ""}, "cluster_id: missing"),
        ({"retention_s": -1}, "retention_s: -1 is negative"),
        ({"retention_s": math.nan}, "retention_s: nan is not a duration"),
        ({"retention_count": -1}, "retention_count: -1 is not from 0"),
        ({"election_timeout_s": 0.2}, "election_timeout_s: 200ms is less than 3 heartbeats"),
        ({"incarnation": 0}, "incarnation: 0 is not from 1"),
    ],
)
def test_settings_that_cannot_work_are_refused(change, message):
    with pytest.raises(ConfigurationError, match=message):
        Node(dataclasses.replace(SETTINGS, **change))


@pytest.mark.parametrize(
    "change", [{}, {"retention_s": 1}, {"heartbeat_s": 0.001}, {"segment_bytes": 4096}, {"snapshot_entries": 1e12}]
)
def test_unsupported_but_workable_settings_warn(change):
    with capture_logs() as logs:
        Node(dataclasses.replace(SETTINGS, **change))
    assert [line["problem"].partition(":")[0] for line in logs] == list(change)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["retention_count", "snapshot_entries", "snapshot_bytes", "retained_entries", "retained_bytes", "segment_bytes"],
)
async def test_infinity_means_no_limit(tmp_path, name):
    async with counting(tmp_path, **{name: math.inf}) as cluster:
        assert (await cluster.nodes[await cluster.leader()].propose(Add("a", 1))).result == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("limits", "has_snapshot", "is_compacted"),
    [
        ({"snapshot_bytes": 1 << 20, "retained_bytes": 1 << 20}, True, True),
        ({"snapshot_bytes": 1 << 20, "retained_bytes": 0}, True, False),
        ({"snapshot_bytes": 0, "retained_bytes": 1 << 20}, False, False),
    ],
)
@simulated
async def test_the_limits_in_bytes_decide_without_a_limit_of_entries(limits, has_snapshot, is_compacted):
    async with Cluster(1, machine=Counters, snapshot_entries=0, **limits) as cluster:
        node = cluster.nodes["n1"]
        for _ in range(8):
            await node.propose(Add("a" * 500_000, 1))
        await pass_time(2)
        raft = node._started.server.raft
        assert (raft.snapshot is not None, raft.log.first_index > 1) == (has_snapshot, is_compacted)


def test_the_limits_of_the_log_have_the_defaults_of_a_file():
    assert configuration_of(SETTINGS).snapshots == SnapshotsConfiguration()


def test_every_field_of_the_settings_is_validated():
    assert {field.name for field in dataclasses.fields(NodeSettings)} == {*_FILE_KEYS, "data_dir", "peers", "tls"}


def test_durations_may_be_timedeltas():
    given = dataclasses.replace(SETTINGS, retention_s=timedelta(hours=2), heartbeat_s=timedelta(milliseconds=250))
    assert configuration_of(given) == configuration_of(
        dataclasses.replace(SETTINGS, retention_s=7200, heartbeat_s=0.25)
    )


@pytest.mark.slow
async def test_unlimited_values_are_accepted(tmp_path):
    retention = ProposalRetention(ids=10**30, seconds=math.inf)
    async with counting(tmp_path, retention_s=1e30, retention_count=10**30, retention=retention) as cluster:
        answers = [await cluster.nodes["n1"].propose(Add("a", 1), id="x", timeout_s=math.inf) for _ in range(2)]
        assert [answer.replayed for answer in answers] == [False, True]


AMOUNTS = {
    "duration": ["0s", "1ns", "9" * 400 + ".5d"],
    "size": ["0B", *(f"{1 << bits}B" for bits in range(64))],
    "whole number": [0, 1, 2, *(10**digits for digits in range(1, 19)), 2**63 - 1],
}


def extremes(section, end, skipped=()):
    """Return TOML that sets each numeric setting of a section to its minimum (``end=0``) or maximum (``end=-1``)."""
    lines = []
    for key, (_, setting) in settings_of(section).items():
        accepted = []
        for value in AMOUNTS.get(setting.kind.name, ()):
            with suppress(ValueError):
                if setting.kind.parse(value, Path()):  # Leave out 0, which turns most settings off.
                    accepted.append(value)
        if accepted and key not in skipped:
            lines.append(f"{key} = {json.dumps(accepted[end])}\n")
    return "".join(lines)


async def refuse(context, payload):
    raise Retryable("not now")


@pytest.mark.slow
@pytest.mark.parametrize("end", [pytest.param(0, marks=pytest.mark.endure), -1], ids=["smallest", "largest"])
async def test_a_node_runs_with_the_extreme_value_of_every_setting(end, monkeypatch, tmp_path):
    (tmp_path / "refusing.py").write_text(f"from {__name__} import refuse\n")
    monkeypatch.syspath_prepend(tmp_path)
    # These settings depend on other settings, or their minimum is too low for this test's commands and client.
    skipped = ("heartbeat", "election_timeout", *(("retention", "statement_timeout", "timeout") if end == 0 else ()))
    sections = [name for name in SECTIONS if name not in ("cluster", "node", "raft")]
    config = "".join(f"[{name}]\n{extremes(SECTIONS[name], end, skipped)}" for name in sections)
    config += '[resources.db]\nkind = "sqlite"\npath = "db"\neffects.one.sql = "SELECT 1"\n'
    config += extremes(find_kind("sqlite"), end, skipped)
    config += '[resources.api]\nkind = "python"\nguarantee = "keyed"\nhandler = "refusing:refuse"\n'
    config += extremes(find_kind("python"), end, skipped)
    async with Cluster(1, config=config) as cluster, cluster.client() as client:
        await client.submit(Command("refused", "api", "refuse", "", b"{}"), wait=Wait.COMMITTED)
        assert (await client.submit(Command("one", "db", "one", "", b"{}"))).state == "succeeded"

        async def refused():
            return (await client.call("command.get", {"id": "refused"}))["state"] in ("retry-wait", "dead")

        await eventually_async(refused, within_s=20, what="the refusal recorded")
        assert (await client.call("status", {}))["role"] == "leader"
        await cluster.restart()
        assert (await client.submit(Command("two", "db", "one", "", b"{}"))).state == "succeeded"


@pytest.mark.slow
async def test_node_without_bootstrap_needs_its_data(tmp_path):
    peer, client = (f"127.0.0.1:{free_port()}" for _ in range(2))
    first = dataclasses.replace(SETTINGS, data_dir=tmp_path / "n1", peer=peer, client=client)
    later = dataclasses.replace(first, bootstrap=False)
    with pytest.raises(DirectoryEmpty):
        await Node(later).__aenter__()
    for settings in (first, later):
        async with Node(settings) as node:
            assert (await node.wait_for_leader()).leader == "n1"
