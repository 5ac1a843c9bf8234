"""The list of losses over HTTP."""

import sqlite3
from contextlib import closing

from ...waiting import eventually_async
from .world import problem, single_node, submit

METRIC = 'fencepost_findings{cause="lost-effects",name="ledger",severity="attention",subject="resource"}'


async def test_lost_effects_are_paged_and_filtered(tmp_path):
    async with single_node(tmp_path) as http, http.cluster.client() as client:

        async def page(**query):
            body = (await http.get("/v1/losses", params=query)).json()
            return [each["id"] for each in body["commands"]], body["next_cursor"]

        async def all_found():
            return len((await page())[0]) == 3

        with closing(sqlite3.connect(tmp_path / "ledger.db")) as live, closing(sqlite3.connect(":memory:")) as older:
            live.backup(older)
            for name in "abc":
                await submit(http, name, wait="done")
            older.backup(live)
        await client.call("resource.claim", {"name": "ledger"})
        await eventually_async(all_found, what="the losses")
        first, cursor = await page(limit=2, name="ledger")
        rest, end = await page(cursor=cursor)
        assert (len(first), sorted(first + rest), end) == (2, ["a", "b", "c"], None)
        assert await page(lost="row") == ([], None)
        assert f"{METRIC} 1" in (await http.get("/metrics")).text
        await client.call("cluster.accept", {})
        assert f"{METRIC} 0" in (await http.get("/metrics")).text
        assert [len((await page(accepted=each))[0]) for each in (False, True)] == [0, 3]
        assert problem(await http.get("/v1/losses?name=legder")) == (404, "NOT_FOUND")
        for invalid in ("limit=1001", "lost=null"):
            assert (await http.get(f"/v1/losses?{invalid}")).status_code == 400
