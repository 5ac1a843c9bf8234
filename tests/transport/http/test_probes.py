"""The probes that supervisors and load balancers call."""

import json
from typing import Any

import pytest

from fencepost.api.status import Check
from fencepost.transport.http.probes import LeaderInfo, Probes


class View:
    def __init__(self) -> None:
        self.at = LeaderInfo("n1", 3, "n1", "127.0.0.1:7101", True)
        self.found = {"leader": Check(True, "leads"), "resource.ledger": Check(True, "active")}

    def leader_info(self) -> LeaderInfo:
        return self.at

    def checks(self) -> dict[str, Check]:
        return self.found


class Asked:
    def __init__(self) -> None:
        self.view = View()
        self.probes = Probes(self.view)

    async def __call__(self, path: str) -> tuple[int, Any, dict[str, str]]:
        answer = self.probes.answer(path)
        body = json.loads(answer.body) if answer.content_type.endswith("json") else answer.body
        return answer.status, body, dict(answer.headers)


@pytest.fixture
def ask() -> Asked:
    return Asked()


async def test_readiness_needs_leader_but_liveness_does_not(ask: Asked) -> None:
    ask.view.at = LeaderInfo("n1", 3, "", "", False)
    ask.view.found["leader"] = Check(False, "knows no leader")
    assert (await ask("/livez"))[0] == 200
    status, body, _ = await ask("/readyz")
    assert (status, body["code"], body["ready"]) == (503, "CHECK_FAILED", False)
    assert body["checks"]["leader"] == {"ok": False, "detail": "knows no leader"}
    assert (await ask("/readyz/leader"))[0] == 503
    assert (await ask("/readyz/resource.ledger"))[0] == 200
    assert (await ask("/readyz/nothing"))[0] == 404
    assert (await ask("/leader"))[:2][1]["code"] == "NO_LEADER"


async def test_leader_probe_needs_valid_lease(ask: Asked) -> None:
    assert (await ask("/leader"))[:2] == (200, {"leader": "n1", "term": 3, "address": "127.0.0.1:7101"})
    ask.view.at = ask.view.at._replace(leads=False)
    assert (await ask("/leader"))[:2][0] == 503
    ask.view.at = LeaderInfo("n1", 3, "n2", "127.0.0.1:7102", False)
    status, body, _ = await ask("/leader")
    assert (status, body["code"], body["leader"], body["address"]) == (503, "NOT_LEADER", "n2", "127.0.0.1:7102")
