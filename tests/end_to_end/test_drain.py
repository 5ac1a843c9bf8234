"""A planned stop transfers leadership, so that no follower waits for an election timeout."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster

from .election_logs import elections, missed
from .support import Load, audit, endless, endpoints, fencepost, steady

pytestmark = [pytest.mark.slow, pytest.mark.servers]


class Watched(NamedTuple):
    """A cluster under load, with its last known leader and term."""

    cluster: LocalCluster
    load: Load
    leader: str
    term: int

    async def after_stopping(self, node: str) -> Watched:
        """Stop and restart one node, and check that leadership changes only if that node was the leader."""
        cluster, load = self.cluster, self.load
        timeouts = missed(cluster)
        assert await cluster.stop(node) == {node: 0}
        now = await cluster.ready(besides=[node])
        # The term rises by one if the leader was stopped, and otherwise stays the same.
        assert now["term"] - self.term == (1 if node == self.leader else 0), elections(cluster)
        assert missed(cluster) == timeouts, f"stopping {node} made an election timeout expire"
        await load.answered(len(load.answers) + 20)
        cluster.start(node)
        await cluster.caught_up(int(now["commit_index"]), node)
        await load.answered(len(load.answers) + 20)
        # The restart causes no election.
        last = await cluster.ready()
        assert (last["node_id"], last["term"]) == (now["node_id"], now["term"])
        return self._replace(leader=now["node_id"], term=now["term"])


@pytest.mark.scenario("S08", "S58")
@pytest.mark.requirement(3, 67, 72, 75, 77, 108)
@pytest.mark.endure
async def test_transfer_and_rolling_restart_cause_no_election_timeout(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster(**steady())
    cluster.start()
    async with cluster.client(timeout_s=60) as client:
        first = await cluster.all_ready()
        before = len(missed(cluster))
        async with Load(client, endless()) as load:
            await load.answered(50)
            target = next(node for node in cluster.nodes if node != first["node_id"])
            ran = await fencepost("cluster", "transfer-leader", target, "-o", "json", "--endpoints", endpoints(cluster))
            assert ran.code == 0, ran.stderr
            body = ran.document()
            assert (body["leader"], body["previous_leader"]) == (target, first["node_id"])
            assert (body["term"], body["drained"]) == (first["term"] + 1, True)
            assert (await cluster.ready())["node_id"] == target
            assert len(missed(cluster)) == before
            await load.answered(len(load.answers) + 50)
            watched = Watched(cluster, load, target, body["term"])
            for node in ("n1", "n2", "n3"):
                watched = await watched.after_stopping(node)
    assert load.errors == {}
    drained = watched.term - body["term"]
    assert drained >= 1, "the leader was among the stopped nodes"
    assert len(elections(cluster)) == 2 + drained
    assert len(missed(cluster)) == before, "an election timeout expired"
    await cluster.stop()
    found = audit(cluster, load.answers)
    assert found.problems == []
