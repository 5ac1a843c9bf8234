"""The leader is frozen or killed before, during or after its call to a resource."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from fencepost.base.errors import FencepostError
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.resources.common.ledger.audit import read_ledger
from fencepost.testing.cluster.local import node_command

from ..waiting import eventually_async
from .support import CAMPAIGNS_FIRST, LEDGER, STEADY, audit, credit, unfinished

pytestmark = [pytest.mark.slow, pytest.mark.servers]

STOP_ONCE = """
import os, pathlib, time
from fencepost.resources.sqlite import adapter as sqlite
resource = sqlite.SqliteResource
def stop_once(point, attempts):
    # The first process to reach this point with the command named after it waits to be killed.
    marker = pathlib.Path({folder!r}, point)
    if any(attempt.operation_id == point for attempt in attempts) and not marker.exists():
        marker.write_text(str(os.getpid()))
        time.sleep(600)
execute, record = resource._execute, resource._record
def around(self, token, holder, attempts):
    stop_once("before", attempts)
    outcomes = execute(self, token, holder, attempts)
    stop_once("after", attempts)
    return outcomes
def inside(self, connection, token, holder, batch):
    record(self, connection, token, holder, batch)
    stop_once("inside", batch.attempts)
resource._execute, resource._record = around, inside
"""


async def _state(cluster: LocalCluster, node: str, name: str) -> dict[str, Any]:
    try:
        found: dict[str, Any] = await cluster.call(node, "command.get", {"id": name})
    except FencepostError:
        return {}
    return found


@pytest.mark.scenario("S50")
@pytest.mark.endure
async def test_effect_happens_once_if_the_leader_dies_before_during_or_after_the_call(
    make_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """If the leader is killed before the call, nothing has happened.

    If it is killed during the call, the database rolls back. If it is killed after the call, the effect exists but its
    outcome is not in the log.
    """
    stops = STOP_ONCE.format(folder=str(tmp_path))
    cluster = make_cluster(
        definitions=STEADY + LEDGER, command=node_command(stops), commands={"n1": node_command(stops + CAMPAIGNS_FIRST)}
    )
    cluster.start()
    effects_at = {"before": 0, "inside": 0, "after": 1}
    names = []
    async with cluster.client(timeout_s=60) as client:
        for point, effects in effects_at.items():
            await cluster.all_ready()
            # The later commands of the lane must wait for the first command, even after a change of leader.
            names += [point, f"{point}-2", f"{point}-3"]
            answers = asyncio.gather(*(client.submit(credit(name, lane="lane")) for name in names[-3:]))

            async def reached(marker=tmp_path / point):
                return marker.exists() and marker.read_text()

            pid = int(await eventually_async(reached, within_s=20, what="the moment of the kill"))
            (leader,) = (node for node, process in cluster.processes.items() if process.pid == pid)

            async def dispatched(leader=leader, point=point):
                return (await _state(cluster, leader, point)).get("state") == "dispatched"

            # The leader calls a fenced resource before the log entry that records the attempt has committed.
            # Wait for that entry, because otherwise the kill could lose it and the attempt would not be counted.
            await eventually_async(dispatched, within_s=20, what="the attempt in the log")
            followers = [node for node in cluster.nodes if node != leader]
            cluster.freeze(*followers)  # Otherwise a new leader could execute the command before the ledger is read.
            cluster.kill(leader)
            accepted = [row.operation_id for row in read_ledger(cluster.folder / "ledger.db").operations]
            assert accepted.count(point) == effects
            cluster.thaw(*followers)
            cluster.start(leader)
            assert {answer.state for answer in await answers} == {"succeeded"}
    await cluster.caught_up((await cluster.ready())["commit_index"])
    await cluster.stop()

    found = audit(cluster, names)
    assert found.problems == []
    assert [row[0] for row in found.entries] == names
    for point in effects_at:
        victim = found.machine.commands[point]
        assert (victim.attempt, victim.lost_attempts, victim.failures) == (2, 1, 0), point


@pytest.mark.scenario("S47")
@pytest.mark.requirement(1, 31, 78, 115, 121)
@pytest.mark.endure
async def test_a_frozen_leaders_late_write_is_refused(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster()
    cluster.start()
    leader = await cluster.ready()
    node = leader["node_id"]
    async with cluster.client() as client:
        answer = asyncio.ensure_future(client.submit(credit("victim", "slow")))

        async def dispatched() -> bool:
            return (await _state(cluster, node, "victim")).get("state") == "dispatched"

        await eventually_async(dispatched, within_s=20, what="the effect under way")
        cluster.freeze(node)
        assert [row.operation_id for row in read_ledger(cluster.folder / "ledger.db").operations] == []
        successor = await cluster.ready(besides=[node])
        assert (await answer).state == "succeeded"
        more = await client.submit(credit("more"))
        assert more.term == successor["term"]
        cluster.thaw(node)
        await eventually_async(
            lambda: bool(read_ledger(cluster.folder / "ledger.db").refusals),
            within_s=20,
            what="the refusal of the late write",
        )

        async def follows() -> dict[str, Any] | None:
            status = await cluster.status(node)
            return status if status is not None and status["leader"] == successor["node_id"] else None

        status = await eventually_async(follows, within_s=20, what="the old leader as a follower")
        assert status["role"] == "follower"
        assert status["resources"]["ledger"]["activation"] == "follower"
        await cluster.caught_up(int((await cluster.ready())["commit_index"]))
    await cluster.stop()

    found = audit(cluster, ["victim", "more"])
    assert found.problems == []
    assert unfinished(found.machine) == []
    assert [row[0] for row in found.entries] == ["victim", "more"]
    (refusal,) = read_ledger(cluster.folder / "ledger.db").refusals
    assert refusal.operations == ["victim"]
    assert refusal.reason == "STALE_LEADER"
    assert (refusal.token.term, refusal.stored.term) == (leader["term"], successor["term"])
    # The outcome that the deposed leader reported was ignored: it caused neither a failure nor a third attempt.
    assert found.machine.commands["victim"].failures == 0
    assert found.machine.commands["victim"].attempt == 2
