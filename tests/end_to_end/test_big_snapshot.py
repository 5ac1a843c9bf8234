"""Sending a large snapshot does not make any follower miss the leader."""

import json
from collections.abc import Callable

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command

from ..waiting import eventually_async
from .election_logs import elections, missed
from .support import LEDGER, Load, audit, endless

pytestmark = [pytest.mark.slow, pytest.mark.servers]

LARGE = """
[raft]
election_timeout = "2s"
heartbeat = "200ms"
[snapshots]
payload = "32MiB"
retained = 10
"""
STATE_BYTES = 128 << 20
PAYLOAD_BYTES = 200_000


def heavy(number: int) -> Command:
    payload = json.dumps({"cents": 1, "weight": "x" * PAYLOAD_BYTES}).encode()
    return Command(f"heavy-{number}", "ledger", "credit", "", payload)


@pytest.mark.scenario("S36")
@pytest.mark.requirement(90)
@pytest.mark.endure
async def test_large_snapshot_causes_no_election_timeout(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster(definitions=LARGE + LEDGER)
    cluster.start()
    first = await cluster.ready()
    leader, before = first["node_id"], len(missed(cluster))
    late = next(node for node in cluster.nodes if node != leader)
    await cluster.stop(late)
    async with cluster.client(timeout_s=120) as client:
        async with Load(client, map(heavy, range(STATE_BYTES // PAYLOAD_BYTES)), wait=Wait.DONE, window=16) as load:
            await load.finished(within_s=300)
        assert load.errors == {}

        async def compacted() -> bool:
            status = await cluster.status(leader)
            return status is not None and status["first_index"] > 200

        await eventually_async(compacted, within_s=60, what="compaction after a large snapshot")
        async with Load(client, endless("beside"), window=4) as beside:
            cluster.start(late)
            await cluster.caught_up(int((await cluster.ready())["commit_index"]), late, within_s=120)
            await beside.answered(len(beside.answers) + 20)
        last = await cluster.ready()
    assert (last["node_id"], last["term"]) == (leader, first["term"]), elections(cluster)
    assert len(missed(cluster)) == before
    assert any(line.get("event") == "state restored" for line in cluster.log_lines(late))
    assert sum(path.stat().st_size for path in cluster.data_path(late).glob("snapshots/*")) > STATE_BYTES // 4
    await cluster.caught_up(int(last["commit_index"]))
    await cluster.stop()
    assert beside.errors == {}
    found = audit(cluster, [*load.answers, *beside.answers])
    assert found.problems == []
