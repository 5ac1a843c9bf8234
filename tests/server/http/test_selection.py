"""Finding and deciding many commands over HTTP."""

from collections import Counter

import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from fencepost.api.handlers import queries

from ...waiting import eventually_async
from .world import CREDIT, WAITS, batch, problem, single_node

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]
ROUTES = ("begin-cancel", "cancel", "retry", "redrive", "discard")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def http(tmp_path_factory):
    async with single_node(tmp_path_factory.mktemp("selection")) as client:
        yield client


async def submitted(http, *names, command=WAITS, **query):
    """The log index of each command."""
    lines = await batch(http, [command | {"id": name} for name in names], **query)
    return [line["receipt"]["index"] for line in lines]


async def states(http, **query):
    return {row["id"]: row["state"] for row in (await http.get("/v1/commands", params=query)).json()["commands"]}


def body_for(route, name, index):
    return {"incarnation": 1, "indexes": [index]} if route == "begin-cancel" else {"ids": [name]}


async def test_a_prefix_matches_only_the_start_of_an_id(http):
    await submitted(http, "FEB-1", "REFUND-FEB-1", "FEB-2", " FEB-3")
    assert list(await states(http, prefix="FEB-")) == ["FEB-1", "FEB-2"]
    assert list(await states(http, prefix="FEB-", search="1")) == ["FEB-1"]
    assert list(await states(http, prefix=" FEB")) == [" FEB-3"]


async def test_matches_are_counted_in_bounded_pages(http, monkeypatch):
    await submitted(http, "MAY-1", "MAY-3", "REFUND-MAY-1", command=CREDIT, wait="done")
    await submitted(http, "MAY-2", "MAY-later")
    await http.post("/v1/commands/MAY-2/cancel", json={})
    monkeypatch.setattr(queries, "LIST_SCAN_MAX", 2)
    query, pages = {"prefix": "MAY-", "count": True}, []
    while query.get("cursor", "first"):
        pages.append((await http.get("/v1/commands", params=query)).json())
        query["cursor"] = pages[-1]["next_cursor"]
    assert (len(pages) > 1, [row for page in pages for row in page["commands"]]) == (True, [])
    total = sum((Counter(page["counts"]) for page in pages), Counter())
    assert total == {"succeeded": 2, "committed": 1, "scheduled": 1, "cancelled": 1}


async def test_the_cluster_finishes_a_cancellation_that_was_only_begun(http):
    first, _, third = await submitted(http, "begun-1", "begun-2", "begun-3")
    body = {"incarnation": 1, "indexes": [third, first, first], "note": "wrong file"}
    assert (await http.post("/v1/selection/begin-cancel", json=body)).json() == {}
    await submitted(http, "begun-4")

    async def finished():
        return list((await states(http, prefix="begun-")).values()) == ["cancelled", "committed"] * 2

    await eventually_async(finished, within_s=30, what="the cancellation")
    assert (await http.get("/v1/commands/begun-3")).json()["error"] == "wrong file"


async def test_each_id_gets_its_own_answer(http):
    await submitted(http, "waits")
    await submitted(http, "paid", command=CREDIT, wait="done")
    answer = (await http.post("/v1/selection/cancel", json={"ids": ["paid", "waits", "unknown"]})).json()
    assert [(each["id"], each["did"]) for each in answer["decisions"]] == [("waits", "cancelled")]
    assert {each["id"]: each["code"] for each in answer["errors"]} == {"paid": "WRONG_STATE", "unknown": "NOT_FOUND"}


async def test_a_request_that_is_invalid_outdated_or_from_another_site_cancels_nothing(http):
    (index,) = await submitted(http, "kept")
    for body, expected in (
        ({"incarnation": 2, "indexes": [index]}, 409),
        ({"indexes": [index]}, 400),
        ({"incarnation": 1, "indexes": []}, 400),
        ({"incarnation": 1, "indexes": [index, index + 1000]}, 400),
        ({"incarnation": 1, "indexes": [index, 2**64]}, 400),
        ({"incarnation": 2**64, "indexes": [index]}, 400),
    ):
        assert problem(await http.post("/v1/selection/begin-cancel", json=body))[0] == expected, body
    for route in ROUTES:
        path, body = f"/v1/selection/{route}", body_for(route, "kept", index)
        assert problem(await http.post(path))[0] == 400
        assert problem(await http.post(path, json=body, headers={"Origin": "http://foreign.test"}))[0] == 403
        assert problem(await http.post(path, json=body, headers={"Content-Type": "text/plain"}))[0] == 415
    assert not http.node.machine.cancelling
    assert await states(http, prefix="kept") == {"kept": "committed"}


async def test_a_selection_needs_the_right_to_operate_and_is_audited(tmp_path):
    async with single_node(tmp_path, tls=True) as http:
        cluster = http.cluster
        async with cluster.http("n1", token=await cluster.token("shop", "submit", "read")) as shop:
            (index,) = await submitted(shop, "order-1")
            for route in ROUTES:
                refused = await shop.post(f"/v1/selection/{route}", json=body_for(route, "order-1", index))
                assert problem(refused) == (403, "PERMISSION_DENIED")
        async with cluster.http("n1", token=await cluster.token("oncall", "operate")) as oncall:
            with capture_logs() as logs:
                for route in ROUTES[:2]:
                    await oncall.post(f"/v1/selection/{route}", json=body_for(route, "order-1", index))
    begun, cancelled = [each for each in logs if each["event"] == "audit" and each["principal"] == "token oncall"]
    assert (begun["method"], begun["parameters"]["bounds"]) == ("command.begin_cancel", str([index, index + 1]))
    assert (cancelled["method"], cancelled["outcome"], "order-1" in str(cancelled)) == ("command.cancel", "ok", True)
