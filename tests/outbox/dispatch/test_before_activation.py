"""The ``before_activation`` program, which isolates the previous leader before a resource is used."""

import asyncio
import os

import pytest

from fencepost import Command, ConfigurationError, ResourceUnavailable, Wait
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.dispatch.policy import ActivationPolicy
from fencepost.resources.common.activation_command import ActivationCommand
from fencepost.server.config.definitions import check_definitions
from fencepost.server.config.settings import definitions_digest

from ...server.config_helpers import GOOD, read
from ...waiting import eventually_async
from ...world import ResourceSpec, World
from .activation_helpers import activation

RESOURCE = '[resources.r]\nkind = "sqlite"\npath = "r.db"\neffects.e.sql = "SELECT 1"\n'


@pytest.mark.requirement(56)
def test_hook_runs_once_per_term_and_is_told_the_previous_leader():
    calls, hanging = [], set()

    async def before(variables, leading):
        if hanging:
            await asyncio.Event().wait()
        calls.append((variables["FENCEPOST_LEADER"], variables["FENCEPOST_PREVIOUS_LEADER"]))

    with World(ResourceSpec("r", activation=ActivationPolicy(False, 10**9, before))) as world:
        first = world.active_leader()
        world.reply(first, "resource.claim", name="r")
        world.done(first, "a", resource="r")
        world.reelect(first)
        world.active_leader()
        hanging.add(True)
        world.crash(first.name)
        second = world.leader()
        world.submit(second, "b", resource="r")
        world.advance(3)
        assert (activation(second, "r"), second.record("b").attempt) == ("fencing", 0)
        assert "before_activation" in second.effects.status()["r"].last_error
        hanging.clear()
        world.done(second, "b", resource="r")
        assert calls == [(first.name, ""), (first.name, ""), (second.name, first.name)]


@pytest.mark.requirement(58)
async def test_hook_runs_only_while_the_node_leads(tmp_path):
    pid = tmp_path / "pid"
    command = ActivationCommand(("sh", "-c", "echo $$ > new; mv new pid; exec tail -f pid"), tmp_path)
    with pytest.raises(ResourceUnavailable, match="not started"):
        await command({}, lambda: False)
    with pytest.raises(ResourceUnavailable, match="killed"):
        await command({}, lambda: not pid.exists())
    with pytest.raises(ProcessLookupError):
        os.kill(int(pid.read_text()), 0)


def test_hook_setting_is_validated(tmp_path):
    for value in ('"off now"', "[]", '[""]', '["off", 1]'):
        with pytest.raises(ConfigurationError) as raised:
            read(tmp_path, f"{GOOD}{RESOURCE}before_activation = {value}")
        assert "a program and its arguments" in raised.value.tried[0]
    configuration = read(tmp_path, GOOD + RESOURCE + 'before_activation = ["./off"]')
    assert "./off is missing" in check_definitions(configuration)[1][0]
    (tmp_path / "off").touch(0o755)
    assert check_definitions(configuration) == ([], [])
    assert definitions_digest(configuration) != definitions_digest(read(tmp_path, GOOD + RESOURCE))


@pytest.mark.requirement(56)
@pytest.mark.endure
async def test_node_executes_nothing_until_the_hook_succeeds(tmp_path):
    definitions = RESOURCE + 'before_activation = ["sh", "-c", "cat $FENCEPOST_RESOURCE.isolated"]'
    async with LocalCluster(tmp_path, nodes=["n1"], definitions=definitions) as cluster, cluster.client() as client:
        cluster.start("n1")
        command = Command("a", "r", "e", "", {})
        await client.submit(command, wait=Wait.COMMITTED)

        async def failure():
            return (status := await cluster.status("n1")) and status["resources"]["r"]["last_error"]

        assert "exited with 1: cat: r.isolated" in await eventually_async(failure, within_s=30, what="the failure")
        assert (await client.submit(command, wait=Wait.COMMITTED)).state == "committed"
        (tmp_path / "r.isolated").touch()
        assert (await client.submit(command, wait=Wait.DONE)).state == "succeeded"
