"""The leader is killed in the middle of membership changes."""

import asyncio
import random
from collections.abc import Callable
from typing import Any

import pytest

from fencepost.base.errors import FencepostError
from fencepost.client.api import Client
from fencepost.jepsen.rigs.nodes import LocalCluster

from ..waiting import eventually_async
from .members_helpers import SMALL
from .support import FAST, LEDGER, Load, audit, endless

pytestmark = [pytest.mark.slow, pytest.mark.servers]

ROUNDS = 4


async def members(client: Client) -> dict[str, str]:
    """Return each member's role (voter or learner), read linearizably."""
    listed = await client.call("member.list", {}, leader=True, timeout_s=30)
    assert not listed["configuration"]["joint"]
    return {row["node"]: row["part"] for row in listed["members"]}


async def killed_meanwhile(cluster: LocalCluster, client: Client, load: Load, answers: int, *change: Any) -> None:
    """Request a membership change, then kill and restart the leader once ``answers`` more commands are answered."""
    leader = (await cluster.ready())["node_id"]
    method, parameters = change
    asked = asyncio.ensure_future(
        client.call(method, {**parameters, "timeout_s": 10.0}, leader=True, timeout_s=12.0, idempotent=False)
    )
    await load.answered(len(load.answers) + answers)
    cluster.kill(leader)
    # The request may succeed, be refused or have an unknown outcome, but it must end.
    await asyncio.gather(asked, return_exceptions=True)
    assert asked.exception() is None or isinstance(asked.exception(), FencepostError), asked.exception()
    cluster.start(leader)
    await cluster.ready()


async def finish(client: Client, part: str | None, method: str, node: str) -> None:
    """Call ``method`` until ``node`` has the role ``part``. If ``part`` is None, until ``node`` is not a member."""

    async def look() -> bool:
        if (await members(client)).get(node) == part:
            return True
        try:
            await client.call(method, {"node": node, "timeout_s": 5.0}, leader=True, timeout_s=6.0, idempotent=False)
        except FencepostError:
            return False
        return (await members(client)).get(node) == part

    await eventually_async(look, within_s=60, what=f"{method} {node}")


@pytest.mark.scenario("S24", "S25")
@pytest.mark.endure
@pytest.mark.parametrize("seed", [1, 2])
async def test_membership_change_completes_although_the_leader_is_killed(
    make_cluster: Callable[..., LocalCluster], seed: int
) -> None:
    chance = random.Random(seed)
    cluster = make_cluster(definitions=FAST + SMALL + LEDGER)
    first = cluster.nodes
    # Prepare all new nodes now, so that the client knows them even if every original node is removed.
    addresses = {f"m{number}": cluster.prepare(f"m{number}") for number in range(ROUNDS)}
    cluster.start(*first)
    await cluster.ready()
    async with cluster.client(timeout_s=60) as client:
        async with Load(client, endless()) as load:
            await load.answered(200)
            for new, address in addresses.items():
                cluster.start(new)
                add = {"node": new, "address": address}
                await killed_meanwhile(cluster, client, load, chance.randrange(30), "member.add", add)
                if new not in await members(client):
                    await client.call("member.add", add, leader=True, timeout_s=40, idempotent=False)
                await finish(client, "voter", "member.promote", new)
                leader = (await cluster.ready())["node_id"]
                gone = chance.choice([node for node in sorted(await members(client)) if node != leader])
                await killed_meanwhile(cluster, client, load, chance.randrange(4), "member.remove", {"node": gone})
                await finish(client, None, "member.remove", gone)
                await cluster.stop(gone)
                await load.answered(len(load.answers) + 20)
            voters = sorted(await members(client))
        errors = {name: error for name, error in load.errors.items() if error.code != "OUTCOME_UNKNOWN"}
    assert len(voters) == 3
    await cluster.caught_up(int((await cluster.ready())["commit_index"]), *voters)
    for node, status in (await cluster.statuses()).items():
        assert sorted(status["voters"]) == voters, f"{node} knows other voters"
        assert not status["joint"]
    await cluster.stop()
    found = audit(cluster, load.answers, voters=voters)
    assert (found.problems, errors) == ([], {})
