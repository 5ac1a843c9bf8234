"""``fencepost machine``: each remedy that a finding prints, followed to its end on nodes with real files and ports."""

import json

import httpx
import pytest

from fencepost import ProposalAbandoned

from ..embedded.notes import careless, first, propose, release, rows, three, unique
from ..embedded.upgrades import cli
from ..waiting import eventually_async
from .main_helpers import examples_of
from .running import run

pytestmark = pytest.mark.slow
STRICT = ("check", "health", "--strict")


async def shows(fleet, text: str, *words: str) -> str:
    async def look():
        output = await cli(fleet, *words)
        return text in output and output

    return await eventually_async(look, what=text)


async def becomes_healthy(fleet) -> None:
    async with fleet.client() as client:

        async def is_quiet():
            return not (await client.status()).findings

        await eventually_async(is_quiet)
    await cli(fleet, *STRICT)


async def metrics(fleet) -> str:
    async with httpx.AsyncClient(trust_env=False) as http:
        return (await http.get(f"http://{fleet.settings_of(await fleet.leader()).http}/metrics")).text


async def test_an_abandoned_command_fails_the_strict_check_until_it_is_dismissed(tmp_path):
    async with three(first, folder=tmp_path, http=True) as fleet:
        await propose(fleet, "a")
        with pytest.raises(ProposalAbandoned):
            await propose(fleet, "bad-1")
        assert "fencepost machine dismiss" in await cli(fleet, *STRICT, exits=8)
        output = await shows(fleet, "a majority agrees", "machine", "status")
        assert "KeyError: 'bad-1'" in output
        assert "results wait for votes" in output
        assert "fencepost_machine_abandoned_commands 1.0" in await metrics(fleet)
        async with httpx.AsyncClient(trust_env=False) as http:
            answer = await http.get(f"http://{fleet.settings_of(await fleet.follower()).http}/v1/machine")
        assert answer.json()["findings"]["abandoned_count"] == 1

        assert "dismissed abandoned: entry" in await cli(fleet, "machine", "dismiss")
        await becomes_healthy(fleet)
        assert "fencepost_machine_abandoned_commands 0.0" in await metrics(fleet)
        assert "dismiss the findings" in await cli(fleet, "log", "tail")


async def test_a_failed_migration_succeeds_once_the_data_is_corrected_and_the_finding_dismissed(tmp_path):
    async with three(first, folder=tmp_path) as fleet:
        await propose(fleet, "a", "a")
        await release(fleet, unique)
        assert "UNIQUE constraint failed" in await shows(fleet, "failed migration to version 2", "machine", "status")
        remedy = "correct the data with proposals, or roll the release back, and run:  fencepost machine dismiss"
        assert remedy in await cli(fleet, *STRICT, exits=8)

        await propose(fleet, "clear")
        assert "the migration is tried again" in await cli(fleet, "machine", "dismiss")
        await fleet.reaches(2)
        await becomes_healthy(fleet)


async def test_split_replicas_become_equal_after_a_corrected_release_and_a_choice(tmp_path):
    async with three(careless, folder=tmp_path, http=True) as fleet:
        await fleet.transfer_leadership("n1")
        await propose(fleet, "a", "b")
        assert "fencepost machine keep NODE" in await cli(fleet, *STRICT, exits=8)
        assert "fencepost_machine_split 1.0" in await metrics(fleet)
        await release(fleet, first)
        chosen = "n2"
        wanted = await rows(fleet, chosen)
        assert wanted != await rows(fleet, "n1")

        assert "--yes" in await cli(fleet, "machine", "keep", chosen, exits=2)
        assert json.loads(await cli(fleet, "machine", "status", "-o", "json"))["findings"]["split"]
        assert "the table notes differs" in await cli(fleet, "machine", "keep", chosen, "--dry-run")
        assert "the table notes differs" in await cli(fleet, "machine", "dismiss", exits=6)
        assert f"kept the state of {chosen}" in await cli(fleet, "machine", "keep", chosen, "--yes")
        await shows(fleet, "a majority agrees", "machine", "status")
        assert "2 acknowledged proposals" in await cli(fleet, *STRICT, exits=8)
        await cli(fleet, "machine", "dismiss")
        await becomes_healthy(fleet)
        assert [await rows(fleet, name) for name in fleet.names] == [wanted] * 3
        await propose(fleet, "c")


@pytest.mark.parametrize("texts", ["ab", "aa"])
async def test_a_held_version_rises_on_request_and_the_command_reports_the_migration(tmp_path, texts):
    async with three(first, folder=tmp_path, hold_version=True) as fleet:
        await propose(fleet, *texts)
        await release(fleet, unique, "n1", "n2")
        assert "n3 has version 1" in await cli(fleet, "machine", "upgrade", exits=6)
        await release(fleet, unique, "n3")
        await shows(fleet, "n3 waits for `fencepost machine upgrade`", "machine", "status")
        assert "nothing was changed" in await cli(fleet, "machine", "upgrade", "--dry-run")
        assert {node.status.machine_version for node in fleet.nodes.values()} == {1}

        if texts == "aa":
            assert "version 2 failed, and changed nothing" in await cli(fleet, "machine", "upgrade", "--yes", exits=8)
        else:
            assert "from 1 to 2; this ends all rollback" in await cli(fleet, "machine", "upgrade", "--yes")
            await fleet.reaches(2)


async def test_the_examples_of_the_help_work(tmp_path):
    async with three(careless, folder=tmp_path) as fleet:
        await propose(fleet, "a")
        for path in (("machine", "keep"), ("machine", "status"), ("machine", "upgrade"), ("machine", "dismiss")):
            for example in examples_of(path):
                assert await cli(fleet, *example.split()[1:])


def test_a_cluster_without_a_machine_says_so(cluster):
    result = run("--endpoints", cluster.endpoints, "machine", "status")
    assert (result.exit_code, "runs no application's state machine" in result.stderr) == (7, True)
