"""Nodes are killed under load. No acknowledged command is lost or executed twice, and the cluster keeps serving."""

import random
from collections.abc import AsyncIterator, Callable

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command

from .support import LEDGER, Load, audit, credit, status_of, unfinished

pytestmark = [pytest.mark.slow, pytest.mark.servers]


async def _beside(other: Load, commands: list[Command]) -> AsyncIterator[Command]:
    """Yield ``commands`` at a quarter of the pace of the load ``other``."""
    for number, command in enumerate(commands):
        await other.answered(4 * number)
        yield command


async def _kill_under_load(cluster: LocalCluster, seed: int, submissions: int, kills: int) -> None:
    """Kill and restart nodes at moments that the seed chooses. At least every second kill hits the leader."""
    randomness = random.Random(seed)
    cluster.start()
    await cluster.ready()
    commands = [credit(f"done-{n}", "paced") for n in range(submissions - submissions // 5)]
    # These commands are acknowledged on commit, before they run. They must still run if the leader then dies.
    promised = [credit(f"committed-{n}", "paced") for n in range(submissions // 5)]
    share = len(commands) // (kills + 1)
    async with (
        cluster.client(timeout_s=60) as client,
        Load(client, commands) as done,
        Load(client, _beside(done, promised), wait=Wait.COMMITTED) as committed,
    ):
        for kill in range(kills):
            await done.answered(share * kill + randomness.randint(share // 10, share))
            leader = (await cluster.ready())["node_id"]
            others = [node for node in cluster.nodes if node != leader]
            victim = leader if kill % 2 == 0 else randomness.choice(others)
            cluster.kill(victim)
            await done.answered(len(done.answers) + 20)
            cluster.start(victim)
            status = await cluster.ready()
            await cluster.caught_up(int(status["commit_index"]))
        await done.finished()
        await committed.finished()
        async with Load(client, promised) as executed:  # Resubmit them to wait until all have been executed.
            await executed.finished()
    assert not executed.errors
    await cluster.stop()

    assert not done.errors
    assert not committed.errors
    assert {answer.state for answer in done.answers.values()} == {"succeeded"}
    assert {answer.state for answer in committed.answers.values()} <= {"committed", "dispatched", "succeeded"}
    found = audit(cluster, [*done.answers, *committed.answers])
    assert found.problems == []
    assert unfinished(found.machine) == []
    assert len(found.entries) == submissions


@pytest.mark.scenario("S05", "S13", "S50")
@pytest.mark.requirement(108)
@pytest.mark.endure
async def test_killing_nodes_during_5000_submissions_loses_and_repeats_no_command(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    await _kill_under_load(make_cluster(definitions=LEDGER), seed=1, submissions=5000, kills=6)


async def _highest_term(cluster: LocalCluster) -> int:
    return max([int((await status_of(cluster, node))["term"]) for node in cluster.nodes])


async def _restart_all(cluster: LocalCluster, seed: int, rounds: int) -> None:
    """Kill all nodes at once under load, then restart two, and later the third."""
    randomness = random.Random(seed)
    acknowledged: list[str] = []
    highest_term = 0
    cluster.start()
    for restart in range(rounds):
        status = await cluster.ready()
        assert int(status["term"]) > highest_term, "terms have restarted"
        commands = (credit(f"{restart}-{n}", "paced", lane=f"lane-{n % 7}") for n in range(20_000))
        async with cluster.client(timeout_s=60) as client, Load(client, commands) as load:
            await load.answered(randomness.randint(50, 400))
            highest_term = await _highest_term(cluster)
            cluster.kill_all()
            acknowledged += load.answers
            order = randomness.sample(cluster.nodes, 3)
            cluster.start(*order[:2])
            # The two restarted nodes are a majority, so commands are answered again.
            seen = len(load.answers)
            await load.answered(seen + 50)
            status = await cluster.ready()
            assert int(status["term"]) > highest_term, "terms have restarted"
            cluster.start(order[2])
            await cluster.caught_up(int(status["commit_index"]))
            highest_term = await _highest_term(cluster)
            acknowledged += load.answers
            cluster.kill_all()
        cluster.start()
    status = await cluster.ready()
    await cluster.caught_up(int(status["commit_index"]))
    await cluster.stop()
    found = audit(cluster, acknowledged)
    assert found.problems == []
    assert len(acknowledged) > 100


@pytest.mark.scenario("S03")
@pytest.mark.endure
async def test_no_command_is_lost_if_all_nodes_are_killed_and_one_restarts_late(make_cluster):
    await _restart_all(make_cluster(), seed=4, rounds=6)
