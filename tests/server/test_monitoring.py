"""The probes and metrics of one node, and the line that it logs for each finished command."""

import asyncio
import json
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs

from fencepost.base.errors import OperationIdExpired
from fencepost.base.operation_ids import new_operation_id
from fencepost.client.api import Client
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command
from fencepost.server.config.settings import NodeConfiguration
from fencepost.testing.cluster.local import free_peer_addresses, free_port

from ..cli.running import run_json
from ..in_process import configured, running
from ..ledger import sqlite_ledger
from ..waiting import eventually_async

pytestmark = pytest.mark.slow

LEDGER = sqlite_ledger(constraint="CHECK (cents > 0)")


def monitored(folder: Path, more: str = "", **settings: Any) -> NodeConfiguration:
    return configured(folder, LEDGER + more, http=f"127.0.0.1:{free_port()}", **settings)


def credit(operation_id: str, cents: int = 1) -> Command:
    return Command(operation_id, "ledger", "credit", "a", b'{"account":"a","cents":%d}' % cents)


def samples(text: str) -> dict[tuple[str, tuple[str, ...]], float]:
    """The metric values, by name and label values."""
    return {
        (sample.name, tuple(sample.labels.values())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


@pytest.mark.requirement(66, 70, 95, 96, 99, 100)
async def test_leader_is_ready_and_reports_metrics(tmp_path: Path) -> None:
    configuration = monitored(tmp_path)
    with capture_logs() as logs:
        async with (
            running(configuration) as node,
            Client([configuration.node.client]) as client,
            httpx.AsyncClient(base_url=f"http://{configuration.node.http}", trust_env=False) as http,
        ):

            async def ready() -> object:
                return (await http.get("/readyz")).status_code == 200

            await eventually_async(ready, within_s=10, what="/readyz")
            leader = await http.get("/leader")
            assert leader.json() == {"leader": "n1", "term": 1, "address": configuration.node.client}
            assert (await http.get("/readyz/resource.ledger")).json()["ready"] is True
            await client.submit(credit("good"), wait=Wait.DONE)
            assert (await client.submit(credit("good"), wait=Wait.DONE)).replayed
            bad = await client.submit(credit("bad", 0), wait=Wait.DONE)
            assert bad.state == "failed"
            for name in ("misspelt", "made-up"):
                await client.submit(credit(name)._replace(resource=name), wait=Wait.COMMITTED)
            scraped = samples((await http.get("/metrics")).text)
            # A draining node is not ready, although it leads and its resources are active.
            node.service.stop_admitting()
            leaving = await http.get("/readyz")
            assert leaving.status_code == 503
            assert [name for name, each in leaving.json()["checks"].items() if not each["ok"]] == ["admitting"]
    assert scraped["fencepost_role", ("leader",)] == 1
    assert scraped["fencepost_role", ("follower",)] == 0
    assert scraped["fencepost_term", ()] == 1
    assert scraped["fencepost_commands", ("ledger", "succeeded")] == 1
    assert scraped["fencepost_commands", ("ledger", "failed")] == 1
    # Unknown resource names share one metric label, so clients cannot create new time series.
    assert scraped["fencepost_commands", ("(elsewhere)", "committed")] == 2
    assert scraped["fencepost_oldest_pending_seconds", ("(elsewhere)",)] >= 0
    assert not [labels for _, labels in scraped if "misspelt" in labels]
    assert scraped["fencepost_attempts_total", ("ledger",)] == 2
    assert scraped["fencepost_attempt_outcomes_total", ("succeeded", "ledger")] == 1
    assert scraped["fencepost_retries_total", ("ledger",)] == 0
    assert scraped["fencepost_submissions_total", ()] == 4
    assert scraped["fencepost_submissions_replayed_total", ()] == 1
    assert scraped["fencepost_effect_seconds_count", ("ledger",)] == 2
    assert scraped["fencepost_effect_seconds_sum", ("ledger",)] > 0
    assert scraped["fencepost_oldest_pending_seconds", ("ledger",)] == 0
    assert scraped["fencepost_resource_activation", ("ledger", "active")] == 1
    assert scraped["fencepost_resource_activation_seconds", ("ledger", "fencing")] > 0
    assert scraped["fencepost_elections_won_total", ()] == 1
    assert scraped["fencepost_leader_changes_total", ()] == 1
    assert scraped["fencepost_leading_seconds", ()] > 0
    assert scraped["fencepost_leadership_seconds_count", ()] == 0
    assert 0 < scraped["fencepost_lease_left_seconds", ("least",)] <= scraped["fencepost_lease_left_seconds", ("now",)]
    assert scraped["fencepost_election_unapplied_entries", ()] == 0
    assert scraped["fencepost_commands_ended_total", ("ledger", "succeeded")] == 1
    assert scraped["fencepost_commands_ended_total", ("ledger", "failed")] == 1
    assert scraped["fencepost_commands_remembered", ()] == 4
    assert scraped["fencepost_commands_forgotten_total", ()] == 0
    assert scraped["fencepost_done_watermark", ()] >= bad.index
    assert scraped["fencepost_retention_seconds", ()] == 30 * 86_400
    assert scraped["fencepost_retention_commands", ()] == 1_000_000
    assert scraped["fencepost_stale_refusals_total", ("ledger",)] == 0
    assert scraped["fencepost_duplicates_total", ("ledger",)] == 0
    for stage in ("detect", "elect", "catch-up", "fence", "reconcile", "first-effect"):
        assert scraped["fencepost_last_election_stage_seconds", (stage,)] >= 0
    assert scraped["fencepost_disk_free_bytes", ()] > 0
    assert scraped["fencepost_log_syncs_total", ()] > 0
    lines = {line["id"]: line for line in logs if line["event"] == "command finished"}
    assert set(lines) == {"good", "bad"}
    assert check_line(lines["good"]) == ("info", "succeeded", "")
    assert check_line(lines["bad"]) == ("warning", "failed", "CHECK constraint failed")


def check_line(line: Mapping[str, Any]) -> tuple[str, str, str]:
    assert (line["resource"], line["effect"], line["lane"]) == ("ledger", "credit", "a")
    assert (line["attempts"], line["token"]) == (1, "1.1")
    assert line["total_s"] == pytest.approx(line["committed_s"] + line["dispatched_s"], abs=1e-5)
    return line["log_level"], line["state"], line["error"]


@pytest.mark.requirement(66)
async def test_node_without_quorum_is_live_but_not_ready(tmp_path: Path) -> None:
    others = free_peer_addresses(["n2", "n3"])
    configuration = monitored(tmp_path, peers=others)
    async with (
        running(configuration),
        httpx.AsyncClient(base_url=f"http://{configuration.node.http}", trust_env=False) as http,
    ):
        assert (await http.get("/livez")).status_code == 200
        ready = await http.get("/readyz")
        assert (ready.status_code, ready.headers["content-type"]) == (503, "application/problem+json")
        assert ready.json()["checks"]["leader"]["ok"] is False
        assert (await http.get("/leader")).json()["code"] == "NO_LEADER"
        scraped = samples((await http.get("/metrics")).text)
        assert scraped["fencepost_has_leader", ()] == 0
        assert scraped["fencepost_peer_connected", ("n2",)] == 0


@pytest.mark.parametrize(("setting", "written"), [("unsuccessful", {"bad"}), ("none", set())])
async def test_command_log_can_be_limited_to_failures_or_disabled(
    tmp_path: Path, setting: str, written: set[str]
) -> None:
    configuration = monitored(tmp_path, log_commands=setting)
    with capture_logs() as logs:
        async with running(configuration), Client([configuration.node.client]) as client:
            await client.submit(credit("good"), wait=Wait.DONE)
            await client.submit(credit("bad", 0), wait=Wait.DONE)
    assert {line["id"] for line in logs if line["event"] == "command finished"} == written
    assert json.dumps(logs, default=str)  # Every field can be written as JSON.


@pytest.mark.requirement(103)
async def test_fence_mode_is_shown_changed_and_exported(tmp_path: Path) -> None:
    configuration = monitored(tmp_path)
    with capture_logs():  # The CLI runs in this process, so log lines must be kept out of its output.
        await modes_of(configuration, tmp_path)


async def modes_of(configuration: NodeConfiguration, tmp_path: Path) -> None:
    async with running(configuration), Client([configuration.node.client]) as client:
        await client.submit(credit("first"), wait=Wait.DONE)

        async def mode(*words: str) -> tuple[int, Any]:
            return await asyncio.to_thread(
                run_json, "resource", "mode", "ledger", *words, "--endpoints", configuration.node.client
            )

        code, body = await mode()
        assert (code, body["mode"], body["observed_ns"]) == (0, "off", None)
        assert (await mode("enforce"))[0] == 6
        code, body = await mode("observe")
        assert (code, body["mode"], body["guarded"]) == (0, "observe", ["entries"])
        with closing(sqlite3.connect(tmp_path / "ledger.db")) as beside, beside:
            beside.execute("INSERT INTO entries(cents) VALUES (1)")
        assert (await mode())[1]["unfenced"] == 1
        async with httpx.AsyncClient(base_url=f"http://{configuration.node.http}", trust_env=False) as http:
            scraped = samples((await http.get("/metrics")).text)
        assert scraped["fencepost_fence_mode", ("observe", "ledger")] == 1
        assert scraped["fencepost_unfenced_total", ("ledger",)] == 1
        assert scraped["fencepost_would_reject_total", ("ledger",)] == 1
        assert (await mode("enforce"))[0] == 6  # By default, enforcing requires a day without unfenced writes.
        code, body = await mode("enforce", "--after", "0s")
        assert (code, body["mode"]) == (0, "enforce")
        with closing(sqlite3.connect(tmp_path / "ledger.db")) as beside, pytest.raises(sqlite3.IntegrityError):
            beside.execute("INSERT INTO entries(cents) VALUES (1)")
        assert (await client.submit(credit("second"), wait=Wait.DONE)).state == "succeeded"
        assert (await mode("observe"))[0] == 6


async def test_retention_setting_applies_and_is_reported(tmp_path: Path) -> None:
    configuration = monitored(tmp_path, more='[outbox]\nretention = "10m"\nretention_count = 5\n')
    assert configuration.outbox.retention_ns == 600_000_000_000
    # Bypass the file's minimum of ten minutes, to keep the test short.
    configuration = replace(configuration, outbox=replace(configuration.outbox, retention_ns=200_000_000))
    with capture_logs():
        async with (
            running(configuration),
            Client([configuration.node.client]) as client,
            httpx.AsyncClient(base_url=f"http://{configuration.node.http}", trust_env=False) as http,
        ):
            name = new_operation_id()
            await client.submit(credit(name), wait=Wait.DONE)

            async def forgotten() -> object:
                return (await client.call("status", {}))["outbox"]["forgotten"]

            await eventually_async(forgotten, within_s=10, what="it is forgotten")
            status = await asyncio.to_thread(run_json, "status", "--endpoints", configuration.node.client)
            scraped = samples((await http.get("/metrics")).text)
            with pytest.raises(OperationIdExpired):
                await client.submit(credit(name), wait=Wait.DONE)
    code, body = status
    assert code == 0
    outbox = body["outbox"]
    assert (outbox["operations"], outbox["forgotten"]) == (0, 1)
    assert (outbox["retention_ns"], outbox["retention_count"]) == (200_000_000, 5)
    assert scraped["fencepost_commands_forgotten_total", ()] == 1
    assert scraped["fencepost_commands_remembered", ()] == 0
    assert scraped["fencepost_retention_seconds", ()] == 0.2
    assert scraped["fencepost_commands_ended_total", ("ledger", "succeeded")] == 1, "that it ended is not forgotten"
