"""``wait --for node=ID:caught-up``."""

from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from fencepost.api.members import Member
from fencepost.api.status import HistoryStatus
from fencepost.cli.commands.health.wait import CaughtUp
from fencepost.outbox.health.facts import Facts
from fencepost.outbox.health.findings import assess
from fencepost.raft.core.messages import Stalled


@dataclass
class Nodes:
    commit: int = 100
    match: int = 100
    applied: int = 100
    heard_at: float = -0.1
    now: float = 0
    stalled: str = ""
    reported: dict = field(default_factory=dict)
    is_in_reach: bool = True

    async def ask(self, request):
        member = Member("n2", "voter", False, "", True, self.match, 0, self.now - self.heard_at)
        stalls = {node: Stalled(reason, 0, True, False) for node, reason in self.reported.items()}
        status = {"history": HistoryStatus(), "findings": assess(Facts(stalled_nodes=stalls))}
        return SimpleNamespace(commit_index=self.commit, members=[member], node_id="n3", confirmed=True, **status)

    async def look(self):
        own = SimpleNamespace(node_id="n2", applied_index=self.applied, stalled=self.stalled)
        return SimpleNamespace(statuses=[own] if self.is_in_reach else [])


@pytest.mark.parametrize(
    ("later", "holds"),
    [
        pytest.param({"commit": 150}, True, id="keeps pace under load"),
        pytest.param({"heard_at": -0.1}, False, id="silent since the wait began"),
        pytest.param({"match": 99}, False, id="lacks an entry"),
        pytest.param({"applied": 99}, False, id="still applying"),
        pytest.param({"stalled": "damaged"}, False, id="has no state"),
        pytest.param({"reported": {"n2": "damaged"}, "is_in_reach": False}, False, id="the leader knows of no state"),
        pytest.param({"reported": {"n1": "damaged"}, "is_in_reach": False}, True, id="another has no state"),
        pytest.param({"commit": 9000, "now": 60, "heard_at": 60}, False, id="reached an outdated target"),
    ],
)
async def test_a_node_is_caught_up_only_if_it_answers_and_reaches_a_recent_commit_index(later, holds):
    nodes = Nodes()
    probe = CaughtUp("n2", lambda: nodes.now)
    assert not (await probe(nodes, nodes.look))[0]
    nodes = Nodes(**{"now": 1, "heard_at": 1, **later})
    assert (await probe(nodes, nodes.look))[0] is holds


@pytest.mark.parametrize(("heard_at", "found"), [(9.9, "n2 is at index 99"), (1, "n2 does not answer the leader")])
async def test_a_new_round_does_not_call_a_node_silent_that_has_just_answered(heard_at, found):
    nodes = Nodes(applied=99, heard_at=heard_at, now=10)
    holds, text = await CaughtUp("n2", lambda: nodes.now)(nodes, nodes.look)
    assert (holds, text.partition(";")[0]) == (False, found)
