"""Requests to a leader that has not yet noticed that its followers are frozen."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from fencepost.base.errors import FencepostError, Outcome
from fencepost.client.api import Client
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command

from .support import audit, credit, status_of

pytestmark = [pytest.mark.slow, pytest.mark.servers]

CALL_S = 2.0
"""The timeout that each request passes to the node."""
NEVER_S = 3600.0
"""The client's own timeout is longer than the test may take, so the node itself must end each request."""


class Caller:
    """Sends requests to one node and records each result or error by name."""

    def __init__(self, cluster: LocalCluster, node: str) -> None:
        self._cluster = cluster
        self._endpoint = cluster.endpoints[node]
        self.ended: dict[str, Any] = {}

    async def ask(self, name: str, method: str, parameters: dict[str, Any]) -> None:
        async with self._cluster.client() as client:
            try:
                result = await client.call(
                    method, parameters, endpoint=self._endpoint, timeout_s=NEVER_S, idempotent=False
                )
            except FencepostError as error:
                result = error
        self.ended[name] = result

    async def submit(self, client: Client, command: Command) -> None:
        try:
            result: Any = await client.submit(command, wait=Wait.COMMITTED, timeout_s=CALL_S)
        except FencepostError as error:
            result = error
        self.ended[command.operation_id] = result


@pytest.mark.scenario("S30", "S31", "S44")
@pytest.mark.requirement(9)
@pytest.mark.endure
async def test_isolated_leader_refuses_linearizable_reads_and_ends_every_request(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster()
    cluster.start()
    first = await cluster.ready()
    node = first["node_id"]
    others = [other for other in cluster.nodes if other != node]
    async with asyncio.timeout(60), cluster.client() as connected, asyncio.TaskGroup() as group:
        await connected.submit(credit("x"))
        # Command x is committed, so a read of x can fail only because the quorum is missing.
        cluster.freeze(*others)
        caller = Caller(cluster, node)
        for number in range(5):  # The leader appends these commands before it notices the lost quorum.
            group.create_task(caller.submit(connected, credit(f"pending-{number}")))
        for name, consistency in (("default", {}), ("asked", {"consistency": "linearizable"})):
            group.create_task(caller.ask(name, "command.get", {"id": "x", **consistency}))
        group.create_task(caller.ask("list", "member.list", {}))
        change = {"node": "n9", "address": "127.0.0.1:9", "timeout_s": CALL_S}
        group.create_task(caller.ask("add", "member.add", change))
        group.create_task(caller.ask("transfer", "cluster.transfer_leader", {"timeout_s": CALL_S}))
        group.create_task(caller.ask("stale", "command.get", {"id": "x", "consistency": "stale"}))
    # A stale read is served on explicit request, and is marked as stale.
    stale = caller.ended.pop("stale")
    assert stale["state"] == "succeeded"
    assert stale["read"]["consistency"] == "stale"
    for name in ("default", "asked", "list"):
        error = caller.ended[name]
        assert isinstance(error, FencepostError), f"{name} was answered: {error}"
        assert (error.code, error.outcome) == ("NOT_LEADER", Outcome.RETRY), f"{name}: {error}"
    for name, result in caller.ended.items():
        assert isinstance(result, FencepostError), f"{name} was done: {result}"
    assert caller.ended["add"].outcome in (Outcome.UNKNOWN, Outcome.RETRY)
    # The pending commands are in the leader's log and may still commit, so they must not be reported as refused.
    unknown = [caller.ended[f"pending-{number}"] for number in range(5)]
    assert [(error.code, error.outcome) for error in unknown] == [("OUTCOME_UNKNOWN", Outcome.UNKNOWN)] * 5
    # The leader has stepped down by itself.
    alone = await status_of(cluster, node)
    assert (alone["role"] == "leader", alone["confirmed"]) == (False, False)
    # After the followers resume, resubmitting executes each command exactly once.
    cluster.thaw(*others)
    await cluster.ready()
    async with cluster.client() as client:
        for name in ("x", *(f"pending-{number}" for number in range(5))):
            assert (await client.submit(credit(name))).state == "succeeded"
        listed = await client.call("member.list", {}, leader=True)
        assert listed["configuration"]["learners"] in ([], ["n9"])
    await cluster.caught_up(int((await cluster.ready())["commit_index"]))
    await cluster.stop()
    found = audit(cluster, ["x", *(f"pending-{number}" for number in range(5))])
    assert found.problems == []
