"""Pauses and health over HTTP."""

from structlog.testing import capture_logs

from .world import problem, single_node, submit


async def ledger(http):
    return (await http.get("/v1/cluster")).json()["nodes"][0]["resources"]["ledger"]


async def test_a_pause_is_shown_and_leaves_the_node_ready(tmp_path):
    async with single_node(tmp_path) as http:
        assert problem(await http.post("/v1/resources/legder/pause")) == (404, "NOT_FOUND")
        paused = (await http.post("/v1/resources/ledger/pause", json={"note": "audit"})).json()
        assert (paused["paused"], paused["changed"]) == (True, True)
        assert (await submit(http, "a", wait="committed")).json()["state"] == "committed"
        shown = await ledger(http)
        assert (shown["health"]["state"], shown["health"]["oldest_id"]) == ("paused", "a")
        assert shown["pause"]["note"] == "audit"
        assert (await http.post("/v1/commands/a/retry")).json()["did"] == "unchanged"
        metrics = (await http.get("/metrics")).text
        assert 'fencepost_resource_health{resource="ledger",state="paused"} 1.0' in metrics
        assert 'fencepost_resource_paused{resource="ledger"} 1.0' in metrics
        assert (await http.get("/readyz")).is_success
        assert not (await http.post("/v1/resources/ledger/resume")).json()["paused"]
        assert (await submit(http, "a", wait="done")).json()["state"] == "succeeded"
        assert (await ledger(http))["health"]["state"] == "ok"


async def test_a_pause_needs_the_right_to_operate_and_names_its_caller(tmp_path):
    async with single_node(tmp_path, tls=True) as http:
        for name, role, status in (("viewer", "read", 403), ("shop", "submit", 403), ("oncall", "operate", 200)):
            async with http.cluster.http("n1", token=await http.cluster.token(name, role)) as caller:
                assert (await caller.post("/v1/resources/ledger/pause")).status_code == status
        async with http.cluster.client() as client:
            assert "oncall" in (await client.status()).resources["ledger"].pause.by


async def test_a_reload_needs_the_right_to_operate_and_is_audited(tmp_path):
    async with single_node(tmp_path, tls=True) as http:
        for name, role, status in (("viewer", "read", 403), ("oncall", "operate", 200)):
            async with http.cluster.http("n1", token=await http.cluster.token(name, role)) as caller:
                with capture_logs() as logs:
                    assert (await caller.post("/v1/node/reload")).status_code == status
        (line,) = [each for each in logs if each["event"] == "audit" and each["outcome"] == "ok"]
        assert (line["method"], line["principal"]) == ("node.reload", "token oncall")
